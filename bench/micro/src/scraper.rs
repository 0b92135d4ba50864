//! Runs successive bodies of one target through the matcher, which compares each line with cached
//! text to avoid parsing it again.

use std::hint::black_box;
use std::sync::Arc;

use ringscrape_engine::config::model::ScrapeRules;
use ringscrape_engine::matcher::Tables;
use ringscrape_engine::parse::Dialect;
use ringscrape_engine::scrape::{BodyReader, Report, TargetState};
use ringscrape_wal::definition::{Target, next_id};

use crate::logged::target_labels;

/// The time of the first scrape of a target, in Unix milliseconds.
pub const START_MS: i64 = 1_700_000_000_000;
const INTERVAL_MS: i64 = 15_000;

/// A target, scraped again and again.
#[derive(Debug)]
pub struct Scraper {
    /// The cached line text that targets with the same series share.
    pub tables: Tables,
    /// What the matcher remembers about the target's series. A benchmark may swap in the state of
    /// another target.
    pub state: TargetState,
    timestamp_ms: i64,
}

impl Default for Scraper {
    fn default() -> Self {
        Self {
            tables: Tables::new(),
            state: unknown_target(),
            timestamp_ms: START_MS,
        }
    }
}

impl Scraper {
    /// Processes one scrape of `body` and returns how many lines matched the cached text.
    ///
    /// # Panics
    /// `BUG:` if `body` does not parse.
    pub fn scrape(&mut self, body: &str) -> u32 {
        self.timestamp_ms += INTERVAL_MS;
        let report = Report {
            timestamp_ms: self.timestamp_ms,
            now_ms: self.timestamp_ms,
            duration_s: 0.01,
            timeout_s: 10.0,
            body_bytes: body.len() as u64,
        };
        let mut reader = BodyReader::begin(&mut self.tables, &self.state, Dialect::Text);
        reader
            .feed(body.as_bytes(), true)
            .expect("BUG: the body does not parse");
        let outcome = reader.finish(&mut self.tables, &mut self.state, &report);
        black_box(&outcome.values);
        outcome.stats.matched
    }
}

/// The line matcher's state for a target that has never been scraped.
pub fn unknown_target() -> TargetState {
    let target = Target {
        id: next_id(),
        key: 1,
        labels: target_labels(),
    };
    TargetState::new(Arc::new(target), Arc::new(ScrapeRules::default()))
}

/// `body` with every 20th sample's first label value changed, from line `first` on.
pub fn churned(body: &str, first: usize) -> String {
    let mut samples = 0;
    let mut out = String::with_capacity(body.len() * 2);
    for line in body.lines() {
        samples += usize::from(!line.starts_with('#'));
        if !line.starts_with('#') && samples % 20 == first {
            out += &line.replacen("=\"", "=\"churned-", 1);
        } else {
            out += line;
        }
        out.push('\n');
    }
    out
}
