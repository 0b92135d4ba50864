//! Draws the endpoints and the shard counts of a run, and writes them as a configuration file.

use super::plan::{Change, Fault};
use crate::random::Random;
use ringscrape_config::{Config, EndpointConfig};
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

/// The `batch_send_deadline` of an entry that sets one.
pub(super) const DEADLINE_MS: super::Ms = 4_000;

/// The number of URLs of an entry with `urls`.
pub(super) const URLS: usize = 2;

/// The features of one entry of `remote_write`. Each entry has a store of its own.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Entry {
    pub(super) has_tenants: bool,
    pub(super) has_urls: bool,
    pub(super) is_fresh_first: bool,
    pub(super) has_rate_limit: bool,
    /// Whether it sets `batch_send_deadline`, which makes requests fewer and a run quicker.
    pub(super) has_deadline: bool,
    is_named: bool,
    is_snappy: bool,
    is_otlp: bool,
    samples_per_send: u64,
}

/// What all nodes of a run are started with.
#[derive(Debug, Clone)]
pub(super) struct Setup {
    pub(super) entries: Vec<Entry>,
    /// More keys of the first entry.
    pub(super) shaping: Vec<String>,
    /// Whether the restart replaces a relabelling rule of each entry.
    pub(super) changes_rules: bool,
    pub(super) is_long: bool,
    pub(super) shard_count: usize,
    /// How many requests a shard may have under way to one endpoint.
    pub(super) requests_max: u32,
}

impl Setup {
    pub(super) fn draw(random: &mut Random) -> Self {
        let count = 1 + usize::from(random.chance(0.2));
        let entry = |_| {
            let has_tenants = random.chance(0.3);
            let has_urls = random.chance(0.2);
            Entry {
                has_tenants,
                has_urls,
                is_fresh_first: random.chance(0.2),
                has_rate_limit: random.chance(0.2),
                is_named: random.chance(0.5) || has_urls,
                is_snappy: random.chance(0.9),
                is_otlp: false,
                has_deadline: true,
                // The small ones make a backlog take many requests.
                samples_per_send: [60, 200, 2_000][random.below(3) as usize],
            }
        };
        Self {
            entries: (0..count).map(entry).collect(),
            shaping: Vec::new(),
            changes_rules: false,
            is_long: false,
            shard_count: [1, 1, 2, 3][random.below(4) as usize],
            requests_max: random.between(1, 3) as u32,
        }
    }

    /// Has some entries send OTLP. With numbers of its own, this leaves the rest of a seed alone.
    pub(super) fn with_protocols(mut self, random: &mut Random) -> Self {
        for entry in &mut self.entries {
            entry.is_otlp = random.chance(0.25);
        }
        self.entries[0].has_deadline = random.chance(0.85);
        self
    }

    /// The number of shards of a process that starts after the `restart`, or before any.
    pub(super) fn shard_count(&self, restart: Option<Fault>) -> usize {
        (self.shard_count - 1 + restart.map_or(0, |fault| fault.more_shards())) % 3 + 1
    }

    /// The endpoints of such a process. The restart changes the first entry.
    pub(super) fn endpoints(&self, restart: Option<Fault>) -> Vec<Arc<EndpointConfig>> {
        let mut text = "remote_write:\n".to_owned();
        for (store, entry) in self.entries.iter().enumerate() {
            let change = restart
                .filter(|_| store == 0)
                .and_then(|fault| fault.change());
            // New URLs would share the series anew, which one store for all cannot tell apart.
            let change = change.filter(|change| *change != Change::Url || !entry.has_urls);
            entry.write(store, change, &mut text);
            if self.changes_rules {
                let label = restart.map_or("old", |_| "new");
                text +=
                    &format!("  write_relabel_configs: [{{action: labeldrop, regex: {label}}}]\n");
            }
            text.extend(self.shaping.iter().flat_map(|line| ["  ", line, "\n"]));
        }
        let config = Config::parse(Path::new("drill.yml"), &text, &|_| None);
        config.expect("the configuration is invalid").endpoints()
    }
}

impl Entry {
    fn write(&self, store: usize, change: Option<Change>, text: &mut String) {
        let age = |what| if change == Some(what) { "new" } else { "old" };
        let url = |index| format!("http://{}.example/{store}/{index}", age(Change::Url));
        let _ = match self.has_urls {
            true => writeln!(text, "- urls: {:?}", Vec::from_iter((0..URLS).map(url))),
            false => writeln!(text, "- url: {}", url(0)),
        };
        let mut key = |is_set: bool, line: &str| {
            if is_set {
                let _ = writeln!(text, "  {line}");
            }
        };
        let name = format!("name: {}-{store}", age(Change::Name));
        key(self.is_named || change == Some(Change::Name), &name);
        key(true, &format!("bearer_token: {}", age(Change::Token)));
        let count = self.samples_per_send + 40 * u64::from(change == Some(Change::Tuning));
        let deadline = format!(", batch_send_deadline: {DEADLINE_MS}ms");
        let deadline = if self.has_deadline { &deadline } else { "" };
        key(
            true,
            &format!("queue_config: {{max_samples_per_send: {count}{deadline}}}"),
        );
        key(true, "metadata_config: {send: false}");
        key(self.is_otlp, "protocol: otlp/http");
        key(self.is_snappy && !self.is_otlp, "compression: snappy");
        key(self.has_tenants, "tenant: {label: team}");
        key(self.has_rate_limit, "rate_limit: {samples_per_second: 300}");
        key(
            self.is_fresh_first,
            "fresh_first: {out_of_order_time_window: 1h}",
        );
    }
}

/// The store of an endpoint, and which of the store's URLs it is.
pub(super) fn address_of(url: &str) -> (usize, usize) {
    let digit = |from_end: usize| usize::from(url.as_bytes()[url.len() - from_end] - b'0');
    (digit(3), digit(1))
}
