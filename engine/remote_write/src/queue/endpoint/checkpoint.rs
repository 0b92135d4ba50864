//! Saves and restores the streams' positions in the WAL, as a cursor and its named *parts*.
//!
//! | Part | Has |
//! |---|---|
//! | `LABEL=?` | the position that the tenants share which keep up |
//! | `LABEL=ID` | the cursor of the first stream of a tenant that is behind |
//! | `backlog end`, `fresh` | where the first stream ends, and the cursor of the second |
//! | `backlog end 2`, `fresh 2` | the same for the second and the third, and so on |
//! | `head` | after a stop without tenants, the cursor of all targets that no lane has |
//! | `lane N KEYS` | the position of the targets with these keys |
//! | `held` | the oldest lane of the first stream, if later records have been in requests |
//! | `deferred N 1 KEY` | the position of a late target in stream `N`, and that of the others |
//! | `inherited …` | see `late` |
//!
//! With tenants, the last three and the parts of later streams begin with `LABEL=ID` and a space.

use super::EndpointQueue;
use super::tenant::{Tenant, tenant_of};
use crate::queue::Now;
use crate::queue::reader::Reader;
use crate::queue::routing_reports::SendOrder;
use crate::queue::stream::Stream;
use crate::read::source::LogSource;
use ringscrape_model::routing::is_tenant_id;
use ringscrape_wal::cursor::Part;
use ringscrape_wal::definition::Target;
use ringscrape_wal::scrape::Position;

/// Stands for all tenants without a position of their own. It is no valid id.
const OTHER_TENANTS: &str = "?";
/// How often the tenants' positions are recomputed, which visits every tenant.
const CHECKPOINT_MS: u64 = 250;

/// The keyword in the part names of late targets. It must stay compatible with release 0.2.0.
pub(super) const LATE_KEYWORD: &str = "deferred ";
const HEAD: &str = "head";
const LANE: &str = "lane ";
/// With more targets in lanes, the next run sends all from the oldest lane on again.
const LANE_TARGETS_MAX: usize = 65_536;
const TARGETS_PER_PART: usize = 256;

type Cursor = (Position, Position);

/// The positions at the latest checkpoint.
#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    cursor: Cursor,
    /// The position of all tenants that have none of their own.
    shared: Position,
    parts: Option<Vec<Part>>,
    due_ms: u64,
    /// Set after the WAL has rewritten records at new positions: the cursor's position before that,
    /// and the end of the old positions. Old and new positions cannot be compared, so the cursor
    /// stays put while both are in use.
    frozen: Option<(Position, Position)>,
    /// The latest parts of the streams, and those of their late targets.
    stream_parts: Vec<Part>,
    late_parts: Vec<Part>,
    has_new_late_parts: bool,
}

impl Checkpoint {
    pub(super) fn has_late(&self) -> bool {
        !self.late_parts.is_empty()
    }

    pub(super) fn set_late(&mut self, parts: Vec<Part>) {
        self.late_parts = parts;
        self.has_new_late_parts = true;
    }
}

pub(super) fn part(name: String, (low_water, highest_sent): Cursor) -> Part {
    Part {
        name: name.into(),
        low_water,
        highest_sent,
    }
}

/// Looks up a part by name. `parts` must be sorted by name.
fn find(parts: &[Part], name: &str) -> Option<Cursor> {
    let found = parts.binary_search_by(|part| (*part.name).cmp(name));
    found
        .ok()
        .map(|at| (parts[at].low_water, parts[at].highest_sent))
}

/// The names of the parts for the stream with this `number`, which is not 0. `owner` is the name of
/// the tenant's own part, if there are tenants.
fn stream_part_names(owner: &str, number: usize) -> [String; 2] {
    ["backlog end", "fresh"].map(|word| match number {
        1 => format!("{owner} {word}").trim_start().to_owned(),
        _ => format!("{owner} {word} {number}").trim_start().to_owned(),
    })
}

fn held_part_name(owner: &str) -> String {
    format!("{owner} held").trim_start().to_owned()
}

/// The part name of a late target. Release 0.2.0 reads the 1 as a label hash that does not match,
/// and so holds the whole target.
pub(super) fn late_part_name(owner: &str, number: usize, target: u64) -> String {
    format!("{owner} {LATE_KEYWORD}{number} 1 {target:x}")
        .trim_start()
        .to_owned()
}

/// If this is the part of a late target, the prefix of its tenant's part names.
pub fn late_part_prefix(part: &Part) -> Option<&str> {
    Some(part.name.split_once(LATE_KEYWORD)?.0)
}

/// For each stream after the first: the end of the one before it, and its cursor.
fn later_streams(parts: &[Part], owner: &str) -> impl Iterator<Item = (Position, Cursor)> {
    (1..).map_while(move |number| {
        let [end, fresh] = stream_part_names(owner, number);
        Some((find(parts, &end)?.0, find(parts, &fresh)?))
    })
}

/// Whether the record of `target` at `position` has never been in a request, or waits with a
/// late target, by the `parts` of an endpoint's cursor. These are sorted by name. `by_cursor` is
/// what the cursor itself says.
pub fn is_unsent(parts: &[Part], target: &Target, position: Position, by_cursor: bool) -> bool {
    let Some(first) = parts.first() else {
        return by_cursor;
    };
    let mut owner = String::new();
    let mut is_unsent = by_cursor;
    if let Some((label, _)) = first.name.split_once('=') {
        owner = format!("{label}={}", tenant_of(label, target));
        let own = find(parts, &owner).or_else(|| find(parts, &format!("{label}={OTHER_TENANTS}")));
        is_unsent = own.map_or(by_cursor, |(low, highest)| position >= low.max(highest));
    }
    let ends = later_streams(parts, &owner).map(|(end, _)| end);
    let number = ends.filter(|end| *end <= position).count();
    let late = find(parts, &late_part_name(&owner, number, target.key));
    let mut later = later_streams(parts, &owner);
    let is_sent_later =
        later.any(|(end, (low, highest))| (end..low.max(highest)).contains(&position));
    (is_unsent && !is_sent_later) || late.is_some_and(|(from, _)| from <= position)
}

/// Whether the record of `target` at `position` may be waiting in a lane, although later records
/// have been sent.
pub fn may_be_held(parts: &[Part], target: &Target, position: Position) -> bool {
    let label = parts.first().and_then(|first| first.name.split_once('='));
    let owner = label.map(|(label, _)| format!("{label}={}", tenant_of(label, target)));
    let held = find(parts, &held_part_name(&owner.unwrap_or_default()));
    held.is_some_and(|(from, until)| (from..until).contains(&position))
}

impl EndpointQueue {
    /// The WAL position before which everything is acknowledged, and the end of the latest record
    /// that was put in a request, not counting the later streams of `fresh_first`.
    pub fn cursor(&self) -> Cursor {
        let (low_water, highest_sent) = match self.has_tenants() {
            true => self.checkpoint.cursor,
            false => self.tenants[0].streams[0].cursor(self.dispatcher.head),
        };
        (
            self.checkpoint
                .frozen
                .map_or(low_water, |(before, _)| before),
            highest_sent,
        )
    }

    /// Freezes the cursor, because the WAL has rewritten the records before `head` at new
    /// positions.
    pub(super) fn freeze_cursor(&mut self, head: Position) {
        self.checkpoint.frozen = Some((self.cursor().0, head));
    }

    /// Unfreezes the cursor once no unacknowledged record is known by an old position.
    pub(super) fn unfreeze_cursor(&mut self, source: &impl LogSource) {
        let Some((before, end)) = self.checkpoint.frozen.take() else {
            return;
        };
        // A record that has kept its position is older than all that have moved.
        let oldest = self.cursor().0;
        let has_stayed = oldest <= end && source.place_of(oldest) == oldest;
        let is_old = |stream: &Stream| {
            stream.oldest().is_some() && stream.cursor(self.dispatcher.head).0 <= end
        };
        if self.streams().any(is_old) {
            self.checkpoint.frozen = Some((if has_stayed { oldest } else { before }, end));
        } else if self.has_tenants() {
            self.checkpoint();
        }
    }

    /// Whether this kind of queue keeps parts with its cursor.
    pub fn has_cursor_parts(&self) -> bool {
        self.has_tenants() || self.out_of_order_window_ms().is_some()
    }

    /// The parts to save with the cursor, if they may have changed.
    pub fn take_parts(&mut self) -> Option<Vec<Part>> {
        if self.checkpoint.frozen.is_some() {
            return None;
        }
        let has_new_late_parts = std::mem::take(&mut self.checkpoint.has_new_late_parts);
        match self.take_parts_of_streams() {
            Some(parts) => self.checkpoint.stream_parts = parts,
            None if has_new_late_parts => {}
            None => return None,
        }
        Some(
            [
                &self.checkpoint.stream_parts[..],
                &self.checkpoint.late_parts,
            ]
            .concat(),
        )
    }

    fn take_parts_of_streams(&mut self) -> Option<Vec<Part>> {
        if self.is_flushing && !self.has_tenants() && !self.is_split {
            return Some(self.lane_parts());
        } else if self.has_tenants() || !self.is_split {
            return self.checkpoint.parts.take();
        }
        // Once the backlog is sent, this empty list removes the saved parts.
        self.checkpoint.parts = Some(Vec::new());
        Some(self.later_stream_parts(&self.tenants[0], "").collect())
    }

    /// The cursor parts that tell the next run which records have overtaken the lanes, so that it
    /// does not resend them.
    fn lane_parts(&self) -> Vec<Part> {
        let stream = &self.tenants[0].streams[0];
        let mut parts = Vec::new();
        let mut head = stream
            .oldest_taken()
            .into_iter()
            .fold(stream.head(self.dispatcher.head), Position::min);
        for (next, targets) in stream.lanes.each() {
            head = if targets.is_none() {
                head.min(next)
            } else {
                head
            };
            for keys in targets.iter().flat_map(|all| all.chunks(TARGETS_PER_PART)) {
                let keys = String::from_iter(keys.iter().map(|key| format!(" {key:x}")));
                parts.push(part(format!("{LANE}{}{keys}", parts.len()), (next, next)));
            }
        }
        // An older release would take `head` for the cursor of late targets too.
        if parts.is_empty()
            || self.has_late_targets()
            || stream.lanes.targets().count() > LANE_TARGETS_MAX
        {
            return Vec::new();
        }
        parts.push(part(HEAD.to_owned(), (head, head)));
        parts
    }

    fn restore_lanes(&mut self, parts: &[Part], low_water: Position) {
        let Some((head, _)) = find(parts, HEAD).filter(|(head, _)| *head > low_water) else {
            return;
        };
        let stream = &mut self.tenants[0].streams[0];
        stream.reader = Some(Box::new(Reader::new(head)));
        for lane in parts.iter().filter(|part| part.low_water < head) {
            if let Some(words) = lane.name.strip_prefix(LANE) {
                let keys = words
                    .split(' ')
                    .skip(1)
                    .flat_map(|key| u64::from_str_radix(key, 16));
                let from = lane.low_water.max(low_water);
                stream
                    .lanes
                    .split_targets(keys.map(|key| (key, from)).collect());
            }
        }
    }

    fn later_stream_parts(&self, tenant: &Tenant, owner: &str) -> impl Iterator<Item = Part> {
        let first = &tenant.streams[0];
        let highest = first.flow().highest_sent();
        let held = first.lanes.oldest().filter(|at| *at < highest);
        let held = held.map(|at| part(held_part_name(owner), (at, highest)));
        let later = tenant
            .streams
            .windows(2)
            .zip(1..)
            .flat_map(move |(pair, number)| {
                let [end_name, name] = stream_part_names(owner, number);
                let end = pair[0].range.end;
                let cursor = pair[1].cursor(self.dispatcher.head);
                [part(end_name, (end, end)), part(name, cursor)]
            });
        later.chain(held)
    }

    pub(super) fn checkpoint_if_due(&mut self, has_sent: bool, now: Now) {
        // A sealed WAL is left as soon as it is sent, and a stop may come at any poll.
        let is_urgent = self.is_flushing || self.fences.is_suspended;
        // A backlog limit counts as lost every record that the saved positions do not show as sent.
        let caps = &self.options.endpoint.queue;
        let is_capped = caps.disk_usage_bytes_max > 0 || caps.sample_age_limit_ms > 0;
        if is_urgent || (is_capped && has_sent) || now.monotonic_ms >= self.checkpoint.due_ms {
            self.checkpoint.due_ms = now.monotonic_ms + CHECKPOINT_MS;
            self.checkpoint();
            self.remove_idle_tenants(now);
        }
    }

    /// Brings the cursor and the parts up to date, which with tenants lag a little.
    pub fn update_cursor(&mut self) {
        if self.has_tenants() {
            self.checkpoint();
        }
    }

    /// Works out the cursor and the parts of an endpoint with tenants.
    pub(super) fn checkpoint(&mut self) {
        let head = self.dispatcher.head;
        let before = self.checkpoint.shared;
        let cursors = Vec::from_iter(
            self.tenants
                .iter()
                .map(|tenant| tenant.streams[0].cursor(head)),
        );
        let all = || self.tenants.iter().zip(cursors.iter().copied());
        let keeping_up = all().filter(|(tenant, (low, _))| !tenant.is_late() && *low >= before);
        let shared = keeping_up
            .map(|(_, (low, _))| low)
            .fold(head, Position::min);
        let shared = shared.max(before);
        let name = |id: &str| format!("{}={id}", self.tenant_settings().label);
        let mut parts = Vec::new();
        let mut cursor = (shared, self.checkpoint.cursor.1);
        for (tenant, own) in all() {
            cursor = (cursor.0.min(own.0), cursor.1.max(own.1));
            if own.0 < shared || tenant.is_split() {
                let owner = name(&tenant.id);
                parts.extend(self.later_stream_parts(tenant, &owner));
                parts.push(part(owner, own));
            }
        }
        if !parts.is_empty() {
            parts.push(part(name(OTHER_TENANTS), (shared, shared)));
        }
        self.checkpoint.cursor = cursor;
        self.checkpoint.shared = shared;
        self.checkpoint.parts = Some(parts);
    }

    /// Continues in a WAL at its saved positions. No samples may be pending, and no earlier process
    /// can have sent the records after `run_start`.
    pub fn resume_in_wal(&mut self, cursor: Cursor, parts: &[Part], run_start: Position, now: Now) {
        self.restore(cursor, parts, run_start, now);
        self.restore_late(parts);
        self.refresh_late_targets(now);
        if self.has_late_targets() && self.has_tenants() {
            self.checkpoint();
        }
    }

    fn restore(&mut self, cursor: Cursor, parts: &[Part], run_start: Position, now: Now) {
        let mut parts = parts.to_vec();
        parts.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let mut before = std::mem::take(&mut self.tenants);
        self.dispatcher.tenant_indexes.clear();
        self.turns.in_flight.clear();
        self.options.highest_sent = cursor.1;
        self.options.run_start = run_start;
        self.is_split = false;
        self.dispatcher.is_fenced = false;
        let Some(prefix) = self
            .routing
            .tenants
            .as_ref()
            .map(|tenants| format!("{}=", tenants.label))
        else {
            self.checkpoint.parts = (self.has_cursor_parts() || !parts.is_empty()).then(Vec::new);
            self.add_tenant(None, cursor, now);
            // What is known of the receiver still holds.
            if let Some(mut known) = before.pop().and_then(|mut tenant| tenant.streams.pop()) {
                known.batches.flow.resume_in_wal(cursor.1, run_start);
                self.tenants[0].streams[0].batches = known.batches;
            }
            self.restore_lanes(&parts, cursor.0);
            return self.restore_streams(0, later_streams(&parts, ""), cursor.0, now);
        };
        let others = find(&parts, &format!("{prefix}{OTHER_TENANTS}"));
        let shared = others.map_or(cursor.0, |(low, _)| low.max(cursor.0));
        self.dispatcher.head = shared;
        self.checkpoint.cursor = cursor;
        self.checkpoint.shared = shared;
        self.checkpoint.parts = None;
        for own in &parts {
            let id = own.name.strip_prefix(&prefix);
            let id = id.filter(|id| id.is_empty() || is_tenant_id(id));
            // A tenant with a backlog is not subject to the limit, which may have been lowered.
            if let Some(permit) = id.and_then(|id| self.dispatcher.tenant_permits.acquire(id, None))
            {
                let from = (own.low_water.max(cursor.0), own.highest_sent);
                let index = self.add_tenant(Some(permit), from, now);
                self.restore_streams(index, later_streams(&parts, &own.name), cursor.0, now);
            }
        }
    }

    /// Recreates a tenant's `later` streams. The WAL has no unsent records before `low_water`.
    fn restore_streams(
        &mut self,
        index: usize,
        later: impl Iterator<Item = (Position, Cursor)>,
        low_water: Position,
        now: Now,
    ) {
        for (end, (low, highest_sent)) in later {
            if self.out_of_order_window_ms().is_some() {
                self.split_stream(index, end, (low.max(low_water), highest_sent), now);
                // Nothing new is sent until the backlog's age is known.
                self.set_order(index, SendOrder::Unknown);
            }
        }
    }
}
