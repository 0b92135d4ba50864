//! Stores the parses of the dictionary's series.
//!
//! Offsets and lengths in a body depend on how long the target's labels are. So a parse names a
//! place by its series, the bytes of the series' own labels before it, and the target labels before
//! it.

use crate::compress::sink::PART_LEN;

/// The number of a series in the dictionary.
pub(in crate::compress) type SeriesId = u16;
/// No series: one that is not in the dictionary, or the source of a step without one.
pub(super) const UNKNOWN: SeriesId = 0;
/// A symbol below this is a byte. From here on they stand for the target's labels, one for each.
pub(super) const LABEL: u16 = 1 << 8;
/// The most other series that one parse copies from.
const SOURCES_MAX: usize = 8;
const PARSES_PER_SERIES: usize = 8;
const BYTES_MAX: usize = 8 << 20;

/// Lists of target labels, each as an earlier list and one more label. The first is empty.
pub(super) type LabelLists = [(u8, u16)];

/// A position in a series' encoded labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Place {
    /// The number of bytes of the series' own labels before it.
    pub(super) text: u16,
    /// The target labels before it, as an index of the `LabelLists`.
    pub(super) list: u8,
}

/// Some literals and then a match, either of which may be empty.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Step {
    pub(super) literal_len: u16,
    /// Where the match ends. It begins after the literals.
    pub(super) end: Place,
    /// The series that the match copies from. With `UNKNOWN` it is empty, or one target label.
    pub(super) source: SeriesId,
    pub(super) source_place: Place,
    pub(super) shortcut: Shortcut,
}

/// A match against the same series in an earlier scrape of the request, if there is one. It
/// replaces all from its step's literals up to the match of the step that is `steps` further on.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Shortcut {
    /// The estimated bits of what it replaces, or 0 if there is no such match.
    pub(super) bits: u8,
    pub(super) steps: u8,
    pub(super) len: u16,
    pub(super) literal_len: u16,
}

/// A parse as the parser returns it.
#[derive(Debug, Default)]
pub(super) struct NewParse {
    pub(super) steps: Vec<Step>,
    pub(super) literals: Vec<u8>,
    pub(super) sample_source: SeriesId,
}

/// One way to write a series.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Parse {
    /// The other series that it copies from, and then `UNKNOWN`.
    pub(super) sources: [SeriesId; SOURCES_MAX],
    /// The series whose sample it copies, as far as the values are equal. `UNKNOWN` stands for the
    /// previous one.
    pub(super) sample_source: SeriesId,
    /// The end of the labels.
    pub(super) end: Place,
    steps_len: u16,
    steps: u32,
    literals: u32,
    /// The index in `Parses::others` of the series' next parse, or `u32::MAX`.
    next: u32,
}

#[derive(Debug, Default)]
pub(super) struct Parses {
    /// Each series' first parse, which has no steps until there is one.
    firsts: Vec<Parse>,
    others: Vec<Parse>,
    /// The number of times that each series has been parsed.
    counts: Vec<u8>,
    steps: Vec<Step>,
    /// The literals of all parses, and then `PART_LEN` bytes of padding.
    literals: Vec<u8>,
}

impl Parses {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Parse>() * (self.firsts.capacity() + self.others.capacity())
            + size_of::<Step>() * self.steps.capacity()
            + self.literals.capacity()
    }

    /// Makes room for the series with numbers below `len`.
    pub(super) fn grow(&mut self, len: usize) {
        self.firsts.resize(len, Parse::default());
        self.counts.resize(len, 0);
    }

    /// The first of a series' parses that `is_usable`.
    #[inline(always)]
    pub(super) fn find(&self, id: SeriesId, is_usable: impl Fn(&Parse) -> bool) -> Option<&Parse> {
        let mut parse = self
            .firsts
            .get(usize::from(id))
            .filter(|it| it.steps_len > 0)?;
        while !is_usable(parse) {
            parse = self.others.get(parse.next as usize)?;
        }
        Some(parse)
    }

    /// The steps of a parse, and a slice that begins with its literals.
    #[inline(always)]
    pub(super) fn parts(&self, parse: &Parse) -> (&[Step], &[u8]) {
        let steps = &self.steps[parse.steps as usize..][..parse.steps_len.into()];
        (steps, &self.literals[parse.literals as usize..])
    }

    pub(super) fn has_room(&self, id: SeriesId) -> bool {
        usize::from(self.counts[usize::from(id)]) < PARSES_PER_SERIES
            && self.memory_bytes() < BYTES_MAX
    }

    /// Adds a parse after the series' others. Returns false if it has too many sources.
    pub(super) fn add(&mut self, id: SeriesId, new: NewParse) -> bool {
        self.counts[usize::from(id)] += 1;
        let sources = new.steps.iter().map(|step| step.source);
        let mut sources = Vec::from_iter(sources.chain([new.sample_source]));
        sources.retain(|source| ![UNKNOWN, id].contains(source));
        sources.sort_unstable();
        sources.dedup();
        let Some(last) = new.steps.last().filter(|_| sources.len() <= SOURCES_MAX) else {
            return false;
        };
        self.literals
            .truncate(self.literals.len().saturating_sub(PART_LEN));
        let mut parse = Parse {
            sources: [UNKNOWN; SOURCES_MAX],
            sample_source: new.sample_source,
            end: last.end,
            steps_len: new.steps.len() as u16,
            steps: self.steps.len() as u32,
            literals: self.literals.len() as u32,
            next: u32::MAX,
        };
        parse.sources[..sources.len()].copy_from_slice(&sources);
        self.steps.extend(new.steps);
        self.literals
            .extend(new.literals.into_iter().chain([0; PART_LEN]));
        let (first, index) = (&mut self.firsts[usize::from(id)], self.others.len() as u32);
        if first.steps_len == 0 {
            *first = parse;
            return true;
        }
        let mut next = &mut first.next;
        let mut at = *next as usize;
        while at < index as usize {
            next = &mut self.others[at].next;
            at = *next as usize;
        }
        *next = index;
        self.others.push(parse);
        true
    }
}
