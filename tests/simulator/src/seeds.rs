//! Runs the simulated drill for a range of seeds on several threads, and prints what went wrong.

use clap::Args;
use ringscrape_simulator::drill::{self, Limit, Mode, Outcome, Verdict};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::num::NonZeroUsize;
use std::process::ExitCode;

/// Which seeds to run.
#[derive(Debug, Args)]
pub(crate) struct Seeds {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u32,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u32,
    /// The number of threads [default: one for each core].
    #[arg(long)]
    threads: Option<NonZeroUsize>,
    /// Send aggregated and downsampled series, and check those.
    #[arg(long)]
    shaped: bool,
    /// Draw faults that end on either side of the product's time limits.
    #[arg(long, conflicts_with = "shaped")]
    long: bool,
    /// Simulate a week with 100 replaced nodes and an outage of 48 hours.
    #[arg(long, conflicts_with_all = ["shaped", "long"])]
    week: bool,
    /// Let a sender push to each node, and check that all that was acknowledged arrives.
    #[arg(long, conflicts_with_all = ["shaped", "long", "week"])]
    pushed: bool,
    /// Run only the seeds whose faults have all these words, as in `Join,RestartAll`.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["long", "week"])]
    with: Vec<String>,
    /// Print all that the nodes did.
    #[arg(long)]
    verbose: bool,
}

impl Seeds {
    pub(crate) fn run(&self) -> ExitCode {
        let threads = self.threads.or(std::thread::available_parallelism().ok());
        let threads = threads.map_or(1, NonZeroUsize::get);
        let seeds = u64::from(self.seed)..u64::from(self.seed) + u64::from(self.seeds);
        let seeds = seeds.filter(|seed| {
            (self.with.iter()).all(|word| drill::faults_of(*seed).contains(word.as_str()))
        });
        let run = if self.shaped {
            drill::run_shaped
        } else if self.pushed {
            drill::run_pushed
        } else if self.week {
            drill::run_week
        } else if self.long {
            drill::run_long
        } else {
            drill::run
        };
        let run_share = |index| {
            let share = seeds.clone().skip(index).step_by(threads);
            Vec::from_iter(
                share
                    .map(|seed| run(seed, self.verbose))
                    .inspect(|outcome| {
                        if self.verbose || outcome.verdict() != Verdict::Passed {
                            let _ = write!(std::io::stdout().lock(), "{outcome}");
                        }
                    }),
            )
        };
        let mut outcomes: Vec<Outcome> = std::thread::scope(|scope| {
            let running =
                Vec::from_iter((0..threads).map(|index| scope.spawn(move || run_share(index))));
            let ended = running.into_iter().map(|thread| thread.join());
            ended
                .flat_map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        outcomes.sort_by_key(|outcome| outcome.seed);
        let (text, has_passed) = self.summary(&outcomes);
        match std::io::stdout().write_all(text.as_bytes()).is_ok() && has_passed {
            true => ExitCode::SUCCESS,
            false => ExitCode::FAILURE,
        }
    }

    /// What to print, and whether all is well.
    fn summary(&self, outcomes: &[Outcome]) -> (String, bool) {
        let (mut text, mut limits) = (String::new(), BTreeMap::<Limit, Vec<u64>>::new());
        for outcome in outcomes {
            for limit in outcome.limits.keys() {
                limits.entry(*limit).or_default().push(outcome.seed);
            }
        }
        let mode = match self.shaped {
            true => Mode::Shaped,
            false if self.long || self.week => Mode::Long,
            false => Mode::Plain,
        };
        let mut is_too_often = false;
        for (limit, seeds) in limits {
            // The ceilings are shares of all seeds.
            if self.with.is_empty() && seeds.len() > limit.runs_max(mode, outcomes.len()) {
                is_too_often = true;
                text += "too often: ";
            }
            let first = &seeds[..seeds.len().min(3)];
            let lost = outcomes.iter().filter_map(|one| one.limits.get(&limit));
            let lost: usize = lost.sum();
            let _ = writeln!(
                text,
                "known limit {limit:?}: {} seeds, {lost} lost samples, first {first:?}",
                seeds.len()
            );
        }
        let count = |verdict| {
            outcomes
                .iter()
                .filter(|one| one.verdict() == verdict)
                .count()
        };
        let (inexact, failed) = (count(Verdict::Inexact), count(Verdict::Failed));
        if inexact > drill::inexact_runs_max(outcomes.len()) {
            is_too_often = true;
            text += "too often: late samples or miscounted slots\n";
        }
        let records: usize = outcomes.iter().map(|one| one.records).sum();
        let _ = writeln!(
            text,
            "{} seeds, {records} records, {inexact} seeds inexact, {failed} seeds failed",
            outcomes.len()
        );
        if outcomes.is_empty() {
            text += "no seed was run: raise --seeds, or check the words of --with\n";
        }
        (text, failed == 0 && !is_too_often && !outcomes.is_empty())
    }
}
