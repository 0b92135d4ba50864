//! Saves and restores the tenants' positions in the log.
//!
//! The tenants that keep up share one position. Only one that is behind it has its own.

use super::{TenantQueues, tenant_of};
use crate::queue::Now;
use ringscrape_model::routing::is_tenant_id;
use ringscrape_wal::cursor::Part;
use ringscrape_wal::definition::Target;
use ringscrape_wal::scrape::Position;

/// Stands for all tenants without a position of their own. It is no valid id.
const OTHERS: &str = "?";

impl TenantQueues {
    /// Works out the cursor and its parts.
    pub(super) fn checkpoint(&mut self) {
        let oldest = Vec::from_iter(self.tenants.iter().map(|one| one.oldest()));
        let all = || self.tenants.iter().zip(&oldest);
        let keeping_up = all().filter(|(one, _)| !one.is_stalled() && one.inbox.behind().is_none());
        let pending = keeping_up.filter_map(|(_, oldest)| *oldest);
        let shared = pending.filter(|oldest| *oldest >= self.shared).min();
        let shared = shared.unwrap_or(self.head).max(self.shared);
        let part = |id: &str, low_water, highest_sent| Part {
            name: format!("{}={id}", self.settings.label).into(),
            low_water,
            highest_sent,
        };
        let mut parts = Vec::new();
        for (tenant, oldest) in all() {
            let sent = tenant.lane.sending.highest_sent();
            self.cursor.1 = self.cursor.1.max(sent);
            let own = oldest.filter(|oldest| *oldest < shared);
            parts.extend(own.map(|oldest| part(&tenant.seat.id, oldest, sent)));
        }
        let low_waters = parts.iter().map(|part| part.low_water);
        self.cursor.0 = low_waters.fold(shared, Position::min);
        if !parts.is_empty() {
            parts.push(part(OTHERS, shared, shared));
        }
        (self.shared, self.unsaved) = (shared, Some(parts));
    }

    /// Continues in a log at its saved positions. No samples may be pending.
    pub(in crate::queue) fn resume(
        &mut self,
        cursor: (Position, Position),
        parts: &[Part],
        run_start: Position,
        now: Now,
    ) {
        self.tenants.clear();
        self.indexes.clear();
        self.in_flight.clear();
        (self.options.highest_sent, self.options.run_start) = (cursor.1, run_start);
        let prefix = format!("{}=", self.settings.label);
        let own =
            || (parts.iter()).filter_map(|part| Some((part.name.strip_prefix(&prefix)?, part)));
        let others = own().find(|(id, _)| *id == OTHERS);
        let shared = others.map_or(cursor.0, |(_, part)| part.low_water.max(cursor.0));
        (self.head, self.shared, self.cursor, self.unsaved) = (shared, shared, cursor, None);
        for (id, part) in own().filter(|(id, _)| id.is_empty() || is_tenant_id(id)) {
            let from = part.low_water.max(cursor.0);
            // A tenant with a backlog is not subject to the limit, which may have been lowered.
            if let Some(seat) = self.seats.take(id, u32::MAX).filter(|_| from < shared) {
                let index = self.add_tenant(seat, part.highest_sent, now);
                self.tenants[index].inbox.go_back(from, None, from);
            }
        }
    }
}

/// Whether, by the `parts` of an endpoint's cursor, the record of `target` at `position` has never
/// been in a request. `None` if the parts are not those of tenants.
pub(in crate::queue) fn is_unsent(
    parts: &[Part],
    target: &Target,
    position: Position,
) -> Option<bool> {
    let (label, _) = parts.first()?.name.split_once('=')?;
    let find = |id: &str| {
        let name = format!("{label}={id}");
        let found = parts.binary_search_by(|part| (*part.name).cmp(&name));
        found.ok().map(|index| &parts[index])
    };
    let part = find(tenant_of(label, target)).or_else(|| find(OTHERS))?;
    Some(position >= part.low_water.max(part.highest_sent))
}
