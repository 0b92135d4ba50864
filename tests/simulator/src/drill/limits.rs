//! Names the known limits of the product. A run that meets one passes, and is counted.

/// A case in which a rule is known not to hold. `README.md` says what each may excuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// A node stops while no peer can take its WAL, and its disk is thrown away.
    NoAdopter,
    /// All nodes restart at once, so none counts the missed slots or hands a last scrape over.
    AllStopped,
    /// A series ends around a kill or a pause.
    MarkersAfterCrash,
    /// A crash is dated back to the last contact, so the count of missed slots is inexact.
    SlotsAfterCrash,
    /// A process ends while its disk is full, with records that are only in memory.
    MemoryOnFullDisk,
    /// A process is killed before it has saved its cursor, so the next counts duplicates as lost.
    CursorUnwritten,
    /// A full disk keeps a node from giving up a WAL that it has moved, so both nodes send it.
    KeptOnFullDisk,
    /// A kill of either node just after the adoption does the same.
    KilledInMove,
    /// A node with unsent samples cannot be told from a dead one for over 30 s, or is unknown to
    /// all that run, and the receiver works before it is back. Without an out-of-order window, that
    /// refuses what the node has.
    Overtaken,
    /// Each of several URLs counts an even share of what retention has deleted unread.
    ShareEstimated,
    /// A process ends while its disk is full, so the next does not learn when or how.
    KillOnFullDisk,
    /// During a rollout, a target that goes on is handed to a node that has not found it.
    UnclaimedInRollout,
    /// The only peers that can tell whether a target exists have faulty discovery.
    BlindWitness,
    /// A node with faulty discovery takes over from a crashed one, or is restarted.
    TakeoverWithoutDiscovery,
    /// A new target's owner has not found it, so no node counts its missed slots.
    NewTargetUnseen,
    /// Late discovery or former labels bring back a removed target that had another owner.
    RemovedTargetRevived,
    /// A target is new at a restart of all nodes, and one that may have had it does not return.
    NewTargetSummedLate,
    /// A sick node is restarted, and takes targets until it has noticed again.
    SicknessForgotten,
    /// During a rollout, too few peers have targets or a sick node's settings to compare with.
    SickInRollout,
    /// A node steps back before it has heard of all others that have.
    StepOnPartialView,
    /// Three nodes are sick or gone, so a sick one may not step back.
    TooFewWell,
    /// A node has too few targets to tell that it is the one that cannot reach them.
    FewTargets,
    /// A node that could not reach its targets takes them back to try again.
    TargetsTriedAgain,
    /// After a restart, what was sent past a held-back record comes again, and is slow to refuse.
    SlowDuplicates,
    /// Records are held back for a node that keeps crashing before it has sent its own.
    CrashLoopAwaited,
    /// Results are inexact for a while, because a kill, a pause or a disk has cost a node's inputs.
    ResultsAfterCrash,
    /// A new node bootstraps the cluster while all others are down, or two nodes bootstrap one each
    /// and scrape the same slot, so aggregation begins anew.
    BootstrappedAgain,
    /// A node loses its inputs at a stop, while `dedup_interval` holds back a target's last scrape.
    HeldValueLost,
    /// Results go unsent, or get no markers, with a lost or a full disk.
    ResultsLost,
    /// A dead node's result stays, because no target that was taken over shows its group again,
    /// or because the node is back with an empty disk before its peers write the marker. Peers that
    /// are killed with a node that was giving its targets up do not learn of its death.
    ResultsLinger,
}

/// A kind of run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Mode {
    Plain,
    Shaped,
    Long,
}

impl Limit {
    /// In how many of so many runs it may be met. More would mean that it hides a new fault.
    pub fn runs_max(self, mode: Mode, runs: usize) -> usize {
        let share = match (mode, self) {
            (_, Self::KilledInMove | Self::BootstrappedAgain | Self::NewTargetSummedLate) => 0.002,
            (_, Self::HeldValueLost) => 0.002,
            (Mode::Plain, Self::SlotsAfterCrash) => 0.45,
            (Mode::Plain, Self::MarkersAfterCrash) => 0.36,
            (Mode::Plain, Self::NewTargetUnseen) => 0.14,
            (Mode::Plain, Self::AllStopped) => 0.08,
            (Mode::Plain, Self::NoAdopter | Self::MemoryOnFullDisk) => 0.012,
            (Mode::Plain, _) => 0.035,
            (Mode::Shaped, Self::ResultsAfterCrash) => 0.5,
            (Mode::Shaped, _) => 0.2,
            (Mode::Long, Self::SlotsAfterCrash | Self::MarkersAfterCrash) => 0.7,
            (Mode::Long, Self::NoAdopter | Self::MemoryOnFullDisk) => 0.0,
            (Mode::Long, Self::Overtaken) => 0.3,
            (Mode::Long, _) => 0.035,
        };
        runs_with(share, runs)
    }
}

/// How many of so many runs may be [inexact](super::Verdict::Inexact).
pub fn inexact_runs_max(runs: usize) -> usize {
    runs_with(0.005, runs)
}

/// The most of `runs` in which something happens that has this probability. Three standard
/// deviations allow for chance.
fn runs_with(share: f64, runs: usize) -> usize {
    let expected = share * runs as f64;
    (expected + 3.0 * (expected * (1.0 - share)).sqrt()).ceil() as usize
}
