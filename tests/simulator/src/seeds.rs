//! Runs the simulated drill for a range of seeds on several threads, and prints what went wrong.

use clap::{Args, ValueEnum};
use ringscrape_simulator::drill::{self, Limit, Mode, Outcome, Scenario, Size, Verdict};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::sync::Mutex;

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
    /// Run the scenarios of a large cluster with this many nodes, and check its requests.
    #[arg(long, conflicts_with_all = ["shaped", "long", "week", "pushed", "with"])]
    #[arg(value_parser = clap::value_parser!(u16).range(3..drill::NODES_LIMIT as i64))]
    nodes: Option<u16>,
    /// The number of its targets [default: 20 for each node].
    #[arg(long, requires = "nodes")]
    targets: Option<usize>,
    /// Run only these of its scenarios.
    #[arg(long, requires = "nodes", value_delimiter = ',')]
    scenario: Vec<Scenario>,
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
            self.with
                .iter()
                .all(|word| drill::faults_of(*seed).contains(word.as_str()))
        });
        let scenarios = match (self.nodes, &self.scenario[..]) {
            (None, _) => vec![None],
            (_, []) => Scenario::value_variants()
                .iter()
                .copied()
                .map(Some)
                .collect(),
            (_, chosen) => chosen.iter().copied().map(Some).collect(),
        };
        let runs = seeds.flat_map(|seed| scenarios.iter().map(move |scenario| (seed, *scenario)));
        let runs = &Mutex::new(runs);
        let next = || runs.lock().ok()?.next();
        let run_share = move || {
            let share = std::iter::from_fn(next);
            Vec::from_iter(share.map(|(seed, scenario)| self.run_one(seed, scenario)))
        };
        let mut outcomes: Vec<Outcome> = std::thread::scope(|scope| {
            let running = Vec::from_iter((0..threads).map(|_| scope.spawn(run_share)));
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

    /// Runs one seed, and prints what is wrong with it.
    fn run_one(&self, seed: u64, scenario: Option<Scenario>) -> Outcome {
        let outcome = match self.nodes.map(usize::from).zip(scenario) {
            Some((nodes, scenario)) => {
                let targets = self.targets.unwrap_or(20 * nodes);
                drill::run_large(seed, Size { nodes, targets }, scenario, self.verbose)
            }
            None if self.shaped => drill::run_shaped(seed, self.verbose),
            None if self.pushed => drill::run_pushed(seed, self.verbose),
            None if self.week => drill::run_week(seed, self.verbose),
            None if self.long => drill::run_long(seed, self.verbose),
            None => drill::run(seed, self.verbose),
        };
        let mut out = std::io::stdout().lock();
        if self.verbose || outcome.verdict() != Verdict::Passed {
            let _ = write!(out, "{outcome}");
        }
        if let Some(scenario) = scenario {
            let _ = writeln!(
                out,
                "seed {seed}, {scenario:?}: {}",
                outcome.costs.join("; ")
            );
        }
        outcome
    }

    /// What to print, and whether all is well.
    fn summary(&self, outcomes: &[Outcome]) -> (String, bool) {
        let mut text = String::new();
        let mut limits = BTreeMap::<Limit, Vec<u64>>::new();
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
            // The ceilings are shares of all seeds of five nodes.
            if self.with.is_empty()
                && self.nodes.is_none()
                && seeds.len() > limit.runs_max(mode, outcomes.len())
            {
                is_too_often = true;
                text += "too often: ";
            }
            let first = &seeds[..seeds.len().min(3)];
            let lost = outcomes
                .iter()
                .filter_map(|outcome| outcome.limits.get(&limit));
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
                .filter(|outcome| outcome.verdict() == verdict)
                .count()
        };
        let inexact = count(Verdict::Inexact);
        let failed = count(Verdict::Failed);
        if inexact > drill::inexact_runs_max(outcomes.len()) {
            is_too_often = true;
            text += "too often: late samples or miscounted slots\n";
        }
        let records: usize = outcomes.iter().map(|outcome| outcome.records).sum();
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
