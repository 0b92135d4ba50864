//! Remembers that a target's series are known, so that any other one is new.
//!
//! That holds only under the settings of the scrape that has shown them. Others may rename or
//! reveal an old counter, whose whole value must not count as an increase.

use ahash::RandomState;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// A target is forgotten this long after its next slot, or after the start.
const KEPT_MS: i64 = 15 * 60_000;

/// A target's last successful scrape. The order is part of the format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Baseline {
    #[default]
    Unknown,
    /// Its settings are not known, as in a backfill or a log of `f3ba5ddf`.
    Unstated,
    /// It had these `Scraped::settings`.
    Under(u64),
}

impl Baseline {
    pub(crate) fn of(settings: Option<u64>) -> Self {
        settings.map_or(Self::Unstated, Self::Under)
    }

    /// Whether the baseline applies to a scrape with these settings, so that any added series is
    /// new.
    pub(crate) fn holds_for(self, settings: Option<u64>) -> bool {
        self == Self::Unstated || self == Self::of(settings)
    }

    /// Keeps the baseline only if its settings are known. Use it when the jobs may have changed.
    pub(crate) fn if_stated(self) -> Self {
        match self {
            Self::Unstated => Self::Unknown,
            _ => self,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Noted {
    settings: u64,
    /// Whether a scrape with these settings has succeeded without any input.
    is_unmatched: bool,
    next_slot_ms: i64,
}

/// The settings of all targets, by key. Only those with inputs have a `Source`, which is large.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TargetSettings(HashMap<u64, Noted, RandomState>);

impl TargetSettings {
    pub(crate) fn set(&mut self, (key, at_ms): (u64, i64), settings: u64) {
        let own = self.0.entry(key).or_default();
        own.is_unmatched &= own.settings == settings;
        (own.settings, own.next_slot_ms) = (settings, at_ms);
    }

    /// Keeps a target until its next slot, and returns its settings.
    pub(crate) fn renew(&mut self, key: u64, next_slot_ms: i64) -> Option<u64> {
        let own = self.0.get_mut(&key)?;
        own.next_slot_ms = next_slot_ms;
        Some(own.settings)
    }

    /// Notes a successful scrape without inputs, or that a `Source` takes over.
    pub(crate) fn set_unmatched(&mut self, key: u64, is_unmatched: bool) {
        self.0
            .entry(key)
            .and_modify(|own| own.is_unmatched = is_unmatched);
    }

    /// The last successful scrape, if it had the present settings and no inputs.
    pub(crate) fn unmatched(&self, key: u64) -> Option<Baseline> {
        let own = self.0.get(&key).filter(|own| own.is_unmatched)?;
        Some(Baseline::Under(own.settings))
    }

    pub(crate) fn sweep(&mut self, started_ms: i64, now_ms: i64) {
        (self.0).retain(|_, own| now_ms - started_ms.max(own.next_slot_ms) <= KEPT_MS);
        self.0.shrink_to(2 * self.0.len());
    }
}
