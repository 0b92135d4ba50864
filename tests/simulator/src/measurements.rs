//! Collects the measurements of a run and prints them as a table.

use crate::judge::{Fault, Tally};
use crate::time::{Micros, SECOND};
use std::fmt::{self, Display};

/// Durations, shown as median and maximum.
#[derive(Debug, Clone, Default)]
pub struct Durations(Vec<Micros>);

/// The measurements of a run.
#[derive(Debug, Clone, Default)]
pub struct Measurements {
    /// The simulated time that passed.
    pub duration: Micros,
    /// The number of simulated events.
    pub events: u64,
    /// The number of initial nodes, without those that may join later.
    pub nodes: usize,
    /// The total number of targets.
    pub targets: usize,
    /// The counts of checked, missed and doubled scrapes.
    pub(crate) tally: Tally,
    /// The number of rounds of faults and changes.
    pub rounds: u32,
    /// The number of faults and changes in all rounds.
    pub actions: u32,
    /// The times from the end of a round's last fault until all nodes agreed.
    pub agreed: Durations,
    /// The times from a change until all nodes had the same membership table again.
    pub spread: Durations,
    /// The times from the proposal of an ownership change until it was agreed.
    pub proposals: Durations,
    /// The times from a kill until no node assigned targets to the dead node any more.
    pub takeovers: Durations,
    /// How many times a running node was declared dead.
    pub false_accusations: u64,
    /// The largest number of targets that one join or leave moved, as a multiple of one node's fair
    /// share.
    pub moved_max: f64,
    /// The number of joins and leaves for which the moved targets were counted.
    pub moves: u32,
    /// Bytes of datagrams.
    pub datagram_bytes: u64,
    /// The bytes sent in state exchanges, which use streams.
    pub stream_bytes: u64,
    /// The number of state exchanges started between nodes.
    pub exchanges: u64,
    /// The total running time of all nodes.
    pub node_time: Micros,
    /// The largest load as a multiple of the mean, by samples and by number of targets.
    pub skew: Option<(f64, f64)>,
    /// The number of cost reports made by nodes.
    pub costs_told: u32,
    /// The datagram bytes, exchange bytes and total node running time until all nodes first agreed.
    pub start: (u64, u64, Micros),
    /// The number of distinct assignments of targets to nodes (`View`s).
    pub views: usize,
    /// A hash of all events, which is equal for identical runs.
    pub trace: u64,
}

impl Measurements {
    /// The number of scheduled scrapes that were checked.
    pub fn slots(&self) -> u64 {
        self.tally.slots
    }

    /// The numbers of missed and of doubled scrapes, all of which are explained by an injected
    /// fault.
    pub fn missed_and_doubled(&self) -> (u64, u64) {
        let count = |wanted: Fault| {
            let faults = self.tally.faults.iter();
            faults
                .filter(|((fault, _), _)| *fault == wanted)
                .map(|(_, count)| count)
                .sum()
        };
        (count(Fault::Missed), count(Fault::Doubled))
    }
}

impl Durations {
    /// Records a duration.
    pub fn add(&mut self, duration: Micros) {
        self.0.push(duration);
    }

    /// The median and the maximum, if there are any durations.
    pub fn middle_and_longest(&self) -> Option<(Micros, Micros)> {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        Some((*sorted.get(sorted.len() / 2)?, *sorted.last()?))
    }
}

impl Display for Durations {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |micros: Micros| micros as f64 / SECOND as f64;
        match self.middle_and_longest() {
            None => write!(formatter, "-"),
            Some((middle, longest)) => write!(
                formatter,
                "p50 {:.2} s, max {:.2} s (of {})",
                seconds(middle),
                seconds(longest),
                self.0.len()
            ),
        }
    }
}

impl Display for Measurements {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node_seconds = (self.node_time as f64 / SECOND as f64).max(1.0);
        let per_node = |bytes: u64| bytes as f64 / node_seconds;
        let minutes = self.duration as f64 / SECOND as f64 / 60.0;
        let mut line = |name: &str, value: &dyn Display| writeln!(to, "{name:<32} {value}");
        line("nodes", &self.nodes)?;
        line("targets", &self.targets)?;
        line("simulated minutes", &format_args!("{minutes:.1}"))?;
        line("events", &self.events)?;
        line(
            "rounds, changes and faults",
            &format_args!("{}, {}", self.rounds, self.actions),
        )?;
        line("slots checked", &self.tally.slots)?;
        line("  scraped late, by a successor", &self.tally.late)?;
        for ((fault, cause), count) in &self.tally.faults {
            let word = match fault {
                Fault::Missed => "missed",
                Fault::Doubled => "doubled",
                Fault::Repeated => "repeated",
            };
            line(&format!("  {word}: {cause}"), count)?;
        }
        line("  unexplained faults", &self.tally.breaches)?;
        line("all agree after faults", &self.agreed)?;
        line("tables equal after a change", &self.spread)?;
        line("change agreed", &self.proposals)?;
        line("taken over after a kill", &self.takeovers)?;
        line("declared dead while alive", &self.false_accusations)?;
        line(
            "moved by a join or leave, at most",
            &format_args!("{:.2} x 1/N (of {})", self.moved_max, self.moves),
        )?;
        line(
            "datagram bytes/s per node",
            &format_args!("{:.0}", per_node(self.datagram_bytes)),
        )?;
        line(
            "exchange bytes/s per node",
            &format_args!("{:.0}", per_node(self.stream_bytes)),
        )?;
        let start_seconds = (self.start.2 as f64 / SECOND as f64).max(1.0);
        line(
            "  the same until all had joined",
            &format_args!(
                "{:.0}, {:.0}",
                self.start.0 as f64 / start_seconds,
                self.start.1 as f64 / start_seconds
            ),
        )?;
        line("exchanges", &self.exchanges)?;
        line("cost reports", &self.costs_told)?;
        match self.skew {
            Some((samples, targets)) => line(
                "largest load / mean",
                &format_args!("{samples:.3} by samples, {targets:.3} by targets"),
            )?,
            None => line("largest load / mean", &"-")?,
        }
        line("distinct views", &self.views)?;
        line("trace", &format_args!("{:016x}", self.trace))
    }
}
