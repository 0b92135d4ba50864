//! Cuts and judges the runs of lines that a body consists of.

use crate::matcher::{Segment, TextRun};

/// A layout (the cached lines of a body, stored as ranges of shared text blocks) is rebuilt when
/// its number of ranges exceeds half its number of lines plus this slack.
const RUNS_SPARE: usize = 64;
/// A layout (the cached lines of a body) is rebuilt when the shared text blocks that it refers to
/// hold more than twice as many lines as it uses, plus this slack.
const ENTRIES_SPARE: usize = 200;

/// Truncates `segments` so that they cover only the first `len` sample lines.
pub(super) fn truncate(segments: &mut Vec<Segment>, len: u32) {
    segments.retain(|segment| segment.at < len);
    if let Some(last) = segments.last_mut() {
        last.len = last.len.min(len - last.at);
    }
}

/// Whether a layout is split into so many runs of lines, or retains so much unused text, that it
/// should be rebuilt.
pub(super) fn is_fragmented(runs: &[TextRun], len: u32) -> bool {
    if runs.len() > RUNS_SPARE + len as usize / 2 {
        return true;
    }
    let mut blocks: Vec<_> = runs
        .iter()
        .map(|run| (run.block.id, run.block.len()))
        .collect();
    blocks.sort_unstable();
    blocks.dedup();
    let held: usize = blocks.iter().map(|&(_, len)| len as usize).sum();
    held > ENTRIES_SPARE + 2 * len as usize
}
