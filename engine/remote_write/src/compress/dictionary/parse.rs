//! Stores the parses of the dictionary's series.
//!
//! Offsets and lengths in a body depend on how long the target's labels are. So a parse names a
//! place by its series, the bytes of the series' own labels before it, and the target labels before
//! it.

use crate::compress::sink::PART_LEN;

/// The number of a series in the dictionary.
pub(in crate::compress) type SeriesId = u16;
/// No series: one that is not in the dictionary.
pub(super) const UNKNOWN: SeriesId = 0;
/// As the source of a step: the series that is being written.
pub(super) const ITSELF: SeriesId = UNKNOWN;
/// A symbol below this is a byte. From here on they stand for the target's labels, one for each.
pub(super) const LABEL: u16 = 1 << 8;
/// A longer series gets no number.
pub(super) const SERIES_SYMBOLS_MAX: usize = 2 << 10;
/// The most `LabelLists`.
pub(super) const LISTS_MAX: usize = 1 << u8::BITS;
/// The most steps in a parse.
pub(super) const STEPS_MAX: usize = 64;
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

/// Some literals, or none, and then a match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) literal_len: u16,
    /// The `Place` where the match ends. It begins after the literals.
    pub(super) text: u16,
    pub(super) list: u8,
    /// The series that the match copies from, and the `Place` in it where the copy ends.
    pub(super) source: SeriesId,
    pub(super) source_text: u16,
    pub(super) source_list: u8,
    /// Whether the source is the same series in an earlier scrape.
    pub(super) is_far: bool,
}

/// A parse as the parser returns it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct NewParse {
    pub(super) steps: Vec<Step>,
    /// The literals of the steps, and then those that follow them.
    pub(super) literals: Vec<u8>,
    pub(super) sample_source: SeriesId,
    pub(super) end: Place,
    pub(super) like: SeriesId,
}

/// One way to write a series: steps, some literals or none, and a match that includes the sample.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Parse {
    /// The series that the last match copies: the end of its labels, and its sample as far as the
    /// values are equal. `UNKNOWN` stands for the previous series, and for its sample only.
    pub(super) sample_source: SeriesId,
    /// The end of the labels.
    pub(super) end: Place,
    /// The series whose start its first match copies, or `UNKNOWN`.
    pub(super) like: SeriesId,
    pub(super) literal_len: u16,
    steps_len: u8,
    steps: u32,
    literals: u32,
    /// The index of the parse to try if this one is not usable, or `NONE`.
    next: u32,
}

/// In place of the index of a parse. `Parses::first` may add 1 to it, which must not overflow.
const NONE: u32 = u32::MAX - 1;

/// Parses come in pairs: one for a series' first time in a body, and one for the later times.
#[derive(Debug, Default)]
pub(super) struct Parses {
    /// For each series, the index in `all` of its oldest pair, or `NONE`.
    firsts: Vec<u32>,
    all: Vec<Parse>,
    /// The number of times that each series has been parsed.
    counts: Vec<u8>,
    steps: Vec<Step>,
    /// The literals of all parses, and then `PART_LEN` bytes of padding.
    literals: Vec<u8>,
}

impl Parses {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<u32>() * self.firsts.capacity()
            + size_of::<Parse>() * self.all.capacity()
            + size_of::<Step>() * self.steps.capacity()
            + self.literals.capacity()
    }

    /// Makes room for the series with numbers below `len`.
    pub(super) fn grow(&mut self, len: usize) {
        self.firsts.resize(len, NONE);
        self.counts.resize(len, 0);
    }

    /// The oldest parse of a series. With `is_repeated` it may copy from the series in an earlier
    /// scrape.
    #[inline(always)]
    pub(super) fn first(&self, id: SeriesId, is_repeated: bool) -> Option<&Parse> {
        let pair = self.firsts.get(usize::from(id))?;
        self.all.get((pair + u32::from(is_repeated)) as usize)
    }

    #[inline(always)]
    pub(super) fn after(&self, parse: &Parse) -> Option<&Parse> {
        self.all.get(parse.next as usize)
    }

    /// The steps of a parse, and a slice that begins with its literals.
    #[inline(always)]
    pub(super) fn parts(&self, parse: &Parse) -> (&[Step], &[u8]) {
        let first = parse.steps as usize;
        let steps = &self.steps[first..first + usize::from(parse.steps_len)];
        (steps, &self.literals[parse.literals as usize..])
    }

    pub(super) fn has_room(&self, id: SeriesId) -> bool {
        usize::from(self.counts[usize::from(id)]) < PARSES_PER_SERIES
            && self.memory_bytes() < BYTES_MAX
    }

    /// Adds a pair of parses after the series' others. Returns false if there is none, or one
    /// has too many steps.
    pub(super) fn add(&mut self, id: SeriesId, new: Option<[NewParse; 2]>) -> bool {
        self.counts[usize::from(id)] += 1;
        let is_short = |new: &[NewParse; 2]| new.iter().all(|new| new.steps.len() <= STEPS_MAX);
        let Some([first, later]) = new.filter(is_short) else {
            return false;
        };
        let (index, oldest) = (self.all.len() as u32, self.firsts[usize::from(id)]);
        let some = |at: u32| Some(at as usize).filter(|_| at != NONE);
        match std::iter::successors(some(oldest), |at| some(self.all[*at].next)).last() {
            Some(last) => (self.all[last].next, self.all[last + 1].next) = (index, index + 1),
            None => self.firsts[usize::from(id)] = index,
        }
        let parse = self.store(&first);
        let pair = match first == later {
            true => [parse; 2],
            false => [parse, self.store(&later)],
        };
        self.all.extend(pair);
        true
    }

    fn store(&mut self, new: &NewParse) -> Parse {
        self.literals
            .truncate(self.literals.len().saturating_sub(PART_LEN));
        let parse = Parse {
            sample_source: new.sample_source,
            end: new.end,
            like: new.like,
            literal_len: new.literals.len() as u16,
            steps_len: new.steps.len() as u8,
            steps: self.steps.len() as u32,
            literals: self.literals.len() as u32,
            next: NONE,
        };
        self.steps.extend(&new.steps);
        self.literals.extend(&new.literals);
        self.literals.extend([0; PART_LEN]);
        parse
    }
}
