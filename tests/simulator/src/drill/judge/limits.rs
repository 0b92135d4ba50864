//! Names the known limits of the product. A run that meets one passes, and is counted.

/// A case in which a rule is known not to hold. `README.md` describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// Staleness markers are missing around a kill or a pause.
    MarkersAfterCrash,
    /// The count of missed slots is off by a slot per kill or pause.
    SlotsAfterCrash,
    /// What was in memory because the disk was full is lost uncounted when the process ends.
    MemoryOnFullDisk,
    /// A node has too few targets to tell that it is the one at fault.
    FewTargets,
    /// A node that could not reach its targets takes them back to try again.
    TargetsTriedAgain,
}
