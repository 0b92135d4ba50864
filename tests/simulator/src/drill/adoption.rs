//! Copies, opens and deletes the files of the WALs that a node's `Custody` adopts.

use super::books::Contents;
use super::open_wal::{self, OpenWal};
use super::{Drill, now};
use crate::network::NodeId;
use ringscrape_config::Destination;
use ringscrape_custody::{REFUSAL_MISSING_ENDPOINT, Reply, SavedFences, WalId};

impl Drill {
    /// Has node `from` offer the WAL `id`. Returns the reply for it if node `to` refuses.
    pub(super) fn offer_wal(
        &mut self,
        from: NodeId,
        to: NodeId,
        id: &str,
        may_keep: bool,
    ) -> Option<Reply> {
        if !self.nodes[to].is_up() || !self.can_store(to) {
            return Some(Reply::Failed);
        }
        let manifest = self.nodes[from].manifests[id].clone();
        match self.on_custody(to, |custody, now| {
            custody.accept_offer(manifest, may_keep, u64::MAX, now)
        }) {
            Ok(_) => None,
            Err(REFUSAL_MISSING_ENDPOINT) => Some(Reply::Unsupported),
            Err(_) => Some(Reply::Failed),
        }
    }

    /// Has node `to` store a WAL of node `from` that it has agreed to take under this `id`.
    pub(super) fn commit_wal(
        &mut self,
        from: NodeId,
        wal: &WalId,
        fences: SavedFences,
        to: NodeId,
        id: String,
    ) -> Reply {
        if !self.nodes[to].is_up() || !self.can_store(to) {
            return Reply::Failed;
        }
        let Ok(manifest) = self.on_custody(to, |custody, now| custody.continue_receiving(&id, now))
        else {
            return Reply::Failed;
        };
        let mut copy = self.nodes[from].volume.folders[wal].copy_to(&self.nodes[to].volume, &id);
        copy.fences = fences;
        copy.manifest = (*manifest).clone();
        let contents = Contents {
            records: copy.records.clone(),
            pushes: copy.pushes.clone(),
        };
        self.books.moving.insert((from, wal.clone()), contents);
        self.nodes[to].volume.folders.insert(Some(id.clone()), copy);
        self.open_adopted(to, &id);
        Reply::Done
    }

    /// Starts to send an adopted WAL that is on a node's disk.
    pub(super) fn open_adopted(&mut self, id: NodeId, wal: &str) {
        let node = &mut self.nodes[id];
        let key = Some(wal.to_owned());
        let folder = &node.volume.folders[&key];
        let manifest = folder.manifest.clone();
        let fences = folder.fences.clone();
        let open = OpenWal::open(folder, &node.commons, self.long.retention_ms, self.now_ms);
        node.wals.insert(key, open);
        self.on_custody(id, |custody, now| custody.adopt(manifest, fences, now));
        self.connect_adopted(id, wal);
        self.on_custody(id, |custody, now| {
            custody.record_adopted_stats(wal, true, 0, now)
        });
    }

    /// Gives an adopted WAL those of the node's endpoints that continue its own.
    pub(super) fn connect_adopted(&mut self, id: NodeId, wal: &str) {
        let node = &mut self.nodes[id];
        let key = Some(wal.to_owned());
        let senders = node.custody.sending_endpoints(wal, now(self.now_ms));
        if let Some(open) = node.wals.get_mut(&key) {
            open.connect(
                &senders,
                self.setup.requests_max,
                &mut self.books,
                self.now_ms,
            );
        }
    }

    /// Deletes the adopted WALs of a node that are sent.
    pub(super) fn finish_adopted(&mut self, id: NodeId) {
        for wal in Vec::from_iter(self.nodes[id].wals.keys().flatten().cloned()) {
            let node = &self.nodes[id];
            let key = Some(wal.clone());
            let has_backlog = !node.wals[&key].unacknowledged(self.now_ms).is_empty();
            if self.on_custody(id, |custody, now| {
                custody.record_adopted_stats(&wal, has_backlog, 0, now)
            }) {
                self.close_wal(id, &key);
                self.nodes[id].volume.folders.remove(&key);
                self.on_custody(id, |custody, _| custody.remove_wal(&wal));
                self.note(id, format_args!("has sent the log {wal}"));
            }
        }
    }

    /// Writes the rest of a WAL, and describes it for the node that may adopt it.
    pub(super) fn close_wal(&mut self, id: NodeId, wal: &WalId) {
        let node = &mut self.nodes[id];
        let (Some(mut open), Some(folder)) =
            (node.wals.remove(wal), node.volume.folders.get_mut(wal))
        else {
            return;
        };
        if wal.is_none() {
            folder.unacknowledged = open.unacknowledged(self.now_ms);
            folder.destinations = Destination::of_all(&node.endpoints);
        }
        open.stop(self.now_ms);
        // The disk may have space again by the time that the process ends.
        if wal.is_none() && open.is_suspended() {
            self.lose_unwritten_results(id, self.now_ms);
        }
        open.end(&mut self.books, self.now_ms);
    }

    /// Gives up a WAL that has moved.
    pub(super) fn discard_wal(&mut self, id: NodeId, wal: &WalId) -> Reply {
        let folders = &mut self.nodes[id].volume.folders;
        let reply = match folders.get_mut(wal).filter(|_| wal.is_none()) {
            Some(own) => {
                own.records.clear();
                own.pushes.clear();
                open_wal::mark_sent(own).map_or(Reply::Failed, Reply::Positions)
            }
            None => {
                folders.remove(wal);
                Reply::Done
            }
        };
        if !matches!(reply, Reply::Failed) {
            self.books.moving.remove(&(id, wal.clone()));
        }
        reply
    }
}
