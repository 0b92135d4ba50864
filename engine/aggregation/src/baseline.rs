//! Tracks each target's *baseline*: its last successful scrape. A series that was not in the
//! baseline is new, so its first value counts as an increase.
//!
//! A baseline is valid only under the settings with which it was scraped. Other settings may rename
//! or expose an old counter, whose whole value must not count as an increase.

use ahash::RandomState;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// A target is forgotten this long after its next slot or the start of the process, whichever is
/// later.
const RETENTION_MS: i64 = 15 * 60_000;

/// What is known of a target's last successful scrape. The order of the variants is part of the
/// stored format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Baseline {
    /// No successful scrape is known.
    #[default]
    Unknown,
    /// A scrape succeeded under unknown settings, as in a backfill or in a WAL of the old release
    /// `f3ba5ddf`.
    Unstated,
    /// A scrape succeeded under this `Scraped::settings` hash.
    Under(u64),
}

impl Baseline {
    pub(crate) fn of(settings: Option<u64>) -> Self {
        settings.map_or(Self::Unstated, Self::Under)
    }

    /// Whether the baseline applies to a scrape with these settings, so that any added series is
    /// new.
    pub(crate) fn applies_to(self, settings: Option<u64>) -> bool {
        self == Self::Unstated || self == Self::of(settings)
    }

    /// Keeps the baseline only if its settings are known. Use it when the jobs may have changed.
    pub(crate) fn if_settings_known(self) -> Self {
        match self {
            Self::Unstated => Self::Unknown,
            _ => self,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct SettingsEntry {
    settings: u64,
    /// Whether a scrape with these settings has succeeded without any input.
    is_unmatched: bool,
    next_slot_ms: i64,
}

/// The settings hash of every target, by key. This is separate from `Source`, which is large and so
/// exists only for targets with inputs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TargetSettings(HashMap<u64, SettingsEntry, RandomState>);

impl TargetSettings {
    pub(crate) fn set(&mut self, key: u64, at_ms: i64, settings: u64) {
        let entry = self.0.entry(key).or_default();
        entry.is_unmatched &= entry.settings == settings;
        entry.settings = settings;
        entry.next_slot_ms = at_ms;
    }

    /// Extends the life of a target's entry to its next slot, and returns its settings hash.
    pub(crate) fn renew(&mut self, key: u64, next_slot_ms: i64) -> Option<u64> {
        let entry = self.0.get_mut(&key)?;
        entry.next_slot_ms = next_slot_ms;
        Some(entry.settings)
    }

    /// Sets the flag after a successful scrape without inputs, or clears it when the target gets a
    /// `Source`.
    pub(crate) fn set_unmatched(&mut self, key: u64, is_unmatched: bool) {
        self.0
            .entry(key)
            .and_modify(|noted| noted.is_unmatched = is_unmatched);
    }

    /// The target's baseline, if its last successful scrape had the current settings and no inputs.
    pub(crate) fn unmatched_baseline(&self, key: u64) -> Option<Baseline> {
        let entry = self.0.get(&key).filter(|noted| noted.is_unmatched)?;
        Some(Baseline::Under(entry.settings))
    }

    pub(crate) fn sweep(&mut self, started_ms: i64, now_ms: i64) {
        self.0
            .retain(|_, noted| now_ms - started_ms.max(noted.next_slot_ms) <= RETENTION_MS);
        self.0.shrink_to(2 * self.0.len());
    }
}
