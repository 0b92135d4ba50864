//! Searches series with a placeholder for each sample, and turns the matches into steps.

use super::recording::{
    BACK_MAX, DISTANCE_MAX, LITERAL_LEN_MAX, MATCH_LEN_MAX, Recording, SAMPLE_LEN, Step,
};
use crate::compress::search::{Match, Search, common_len, common_suffix};
use crate::compress::sink::{COPY_LEN_MIN, WIDE_COPY_LEN};
use crate::encode::labels::SeriesLabels;
use crate::encode::{TargetLabels, put_series};
use ringscrape_wal::definition::Block;
use std::ops::Range;

/// No text has these bytes, so a sample matches hardly anything but another sample.
const PLACEHOLDER: [u8; SAMPLE_LEN] =
    *b"\xf8\xf9\xfa\xfb\xfc\xfd\xfe\xff\xf7\xf6\xf5\xc0\xc1\xff\xfd\xfb\xf9\xf7";

/// Makes recordings, and keeps its buffers for the next one.
#[derive(Debug, Default)]
pub(in crate::compress) struct Recorder {
    search: Search,
    /// The offset of each sample.
    samples: Vec<usize>,
    omitted: Vec<u16>,
    matches: Vec<Match>,
    out: Steps,
}

impl Recorder {
    /// Records these series of these blocks, except those that relabelling has dropped and those
    /// whose number `is_skipped`. Returns `None` if they are too many, too large or damaged.
    pub(in crate::compress) fn record<'a>(
        &mut self,
        parts: impl Iterator<Item = (&'a Block, Range<u32>)>,
        target: &TargetLabels,
        is_skipped: &dyn Fn(u32) -> bool,
    ) -> Option<Recording> {
        self.search.clear();
        self.samples.clear();
        self.omitted.clear();
        for (block, entries) in parts {
            if let Some(table) = block.labels.table() {
                self.add(table, entries, target, is_skipped)?;
            } else {
                let plain = block.labels.get_for(entries.len() as u32);
                self.add(&*plain, entries, target, is_skipped)?;
            }
        }
        let text = self.search.list_matches(&mut self.matches);
        self.out.convert(text, &self.samples, &self.matches);
        Some(Recording {
            steps: self.out.steps.as_slice().into(),
            literals: self.out.literals.as_slice().into(),
            omitted: self.omitted.as_slice().into(),
            len: text.len(),
        })
    }

    fn add(
        &mut self,
        labels: &impl SeriesLabels,
        entries: Range<u32>,
        target: &TargetLabels,
        is_skipped: &dyn Fn(u32) -> bool,
    ) -> Option<()> {
        let text = self.search.input();
        (entries.end <= labels.count()).then_some(())?;
        for entry in entries {
            let number = u16::try_from(self.samples.len() + self.omitted.len()).ok()?;
            if labels.is_dropped(entry) || is_skipped(number.into()) {
                self.omitted.push(number);
                continue;
            }
            put_series(text, labels, entry, target, &PLACEHOLDER);
            self.samples.push(text.len() - SAMPLE_LEN);
            (text.len() <= DISTANCE_MAX).then_some(())?;
        }
        Some(())
    }
}

#[derive(Debug, Default)]
struct Steps {
    steps: Vec<Step>,
    literals: Vec<u8>,
    /// The text up to here has steps.
    done: usize,
}

impl Steps {
    fn convert(&mut self, text: &[u8], samples: &[usize], mut matches: &[Match]) {
        self.steps.clear();
        self.literals.clear();
        self.done = 0;
        for (series, &sample) in samples.iter().enumerate() {
            while matches.first().is_some_and(|hit| hit.end <= self.done) {
                matches = &matches[1..];
            }
            let begun = || matches.iter().take_while(|hit| hit.start <= sample);
            let found = begun().last().filter(|hit| hit.end > sample);
            let found = found.and_then(|hit| samples.binary_search(&(sample - hit.distance)).ok());
            let source = found.filter(|source| series - source <= BACK_MAX);
            let source = source.unwrap_or(series.saturating_sub(1));
            let (before, after) = self.equal_around(text, samples, [source, series]);
            for hit in begun() {
                let own = hit.start.max(self.done)..hit.end.min(sample - before);
                if own.len() >= COPY_LEN_MIN && copies_no_sample(&own, hit.distance, samples) {
                    self.put_match(text, own, hit.distance);
                }
            }
            let literal_len = self.put_literals(text, sample - before);
            self.steps
                .push(Step::sample(literal_len, before, series - source, after));
            self.done = sample + SAMPLE_LEN + after;
        }
        self.literals.extend([0; WIDE_COPY_LEN]);
    }

    /// How many bytes before and after the sample of `series` can be copied with that of `source`.
    fn equal_around(
        &self,
        text: &[u8],
        samples: &[usize],
        [source, series]: [usize; 2],
    ) -> (usize, usize) {
        if series == 0 {
            return (0, 0);
        }
        let labels = |series: usize| {
            let start = series.checked_sub(1).map_or(0, |n| samples[n] + SAMPLE_LEN);
            &text[start..samples.get(series).copied().unwrap_or(start)]
        };
        let before = common_suffix(labels(source), &text[self.done..samples[series]]);
        let after = match common_len(labels(source + 1), labels(series + 1)) {
            short @ ..COPY_LEN_MIN => short.min(1),
            long => long,
        };
        (before.min(MATCH_LEN_MAX), after.min(MATCH_LEN_MAX))
    }

    fn put_match(&mut self, text: &[u8], mut own: Range<usize>, distance: usize) {
        while own.len() >= COPY_LEN_MIN {
            let literal_len = self.put_literals(text, own.start);
            let len = own.len();
            let len = len.min(MATCH_LEN_MAX);
            self.steps.push(Step::text(literal_len, len, distance));
            own.start += len;
            self.done = own.start;
        }
    }

    /// Makes literals of the text up to `end`. Returns how many of them are left for the next step.
    fn put_literals(&mut self, text: &[u8], end: usize) -> usize {
        self.literals.extend_from_slice(&text[self.done..end]);
        let mut left = end - self.done;
        while left > LITERAL_LEN_MAX {
            self.steps.push(Step::text(LITERAL_LEN_MAX, 0, 0));
            left -= LITERAL_LEN_MAX;
        }
        left
    }
}

/// Whether the source of a match contains no sample, so that the match is the same in every scrape.
fn copies_no_sample(own: &Range<usize>, distance: usize, samples: &[usize]) -> bool {
    let next = samples.partition_point(|sample| sample + SAMPLE_LEN <= own.start - distance);
    own.end - distance <= samples[next]
}
