//! Copies, opens and deletes the files of the logs that a node's `Custody` adopts.

use super::books::Contents;
use super::open_log::{self, OpenLog};
use super::{Drill, now};
use crate::network::NodeId;
use ringscrape_config::Destination;
use ringscrape_custody::{LACKS_ENDPOINT, LogId, Reply, SavedFences};

impl Drill {
    /// Has node `from` offer the log `id`. Returns the reply for it if node `to` refuses.
    pub(super) fn offer_log(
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
        match self.on_custody(to, |it, now| it.consider(manifest, may_keep, u64::MAX, now)) {
            Ok(_) => None,
            Err(LACKS_ENDPOINT) => Some(Reply::Unsupported),
            Err(_) => Some(Reply::Failed),
        }
    }

    /// Has node `to` store a log of node `from` that it has agreed to take under this `id`.
    pub(super) fn commit_log(
        &mut self,
        (from, log, fences): (NodeId, &LogId, SavedFences),
        (to, id): (NodeId, String),
    ) -> Reply {
        if !self.nodes[to].is_up() || !self.can_store(to) {
            return Reply::Failed;
        }
        let Ok(manifest) = self.on_custody(to, |it, now| it.receiving(&id, now)) else {
            return Reply::Failed;
        };
        let mut copy = self.nodes[from].volume.folders[log].copy_to(&self.nodes[to].volume, &id);
        (copy.fences, copy.manifest) = (fences, (*manifest).clone());
        let contents = Contents {
            records: copy.records.clone(),
            pushes: copy.pushes.clone(),
        };
        self.books.moving.insert((from, log.clone()), contents);
        (self.nodes[to].volume.folders).insert(Some(id.clone()), copy);
        self.open_adopted(to, &id);
        Reply::Done
    }

    /// Starts to send an adopted log that is on a node's disk.
    pub(super) fn open_adopted(&mut self, id: NodeId, log: &str) {
        let (node, key) = (&mut self.nodes[id], Some(log.to_owned()));
        let folder = &node.volume.folders[&key];
        let (manifest, fences) = (folder.manifest.clone(), folder.fences.clone());
        let open = OpenLog::open(folder, &node.commons, self.long.retention_ms, self.now_ms);
        node.logs.insert(key, open);
        self.on_custody(id, |custody, now| custody.adopt(manifest, fences, now));
        self.connect_adopted(id, log);
        self.on_custody(id, |custody, now| custody.note_sending(log, true, 0, now));
    }

    /// Gives an adopted log those of the node's endpoints that continue its own.
    pub(super) fn connect_adopted(&mut self, id: NodeId, log: &str) {
        let (node, key) = (&mut self.nodes[id], Some(log.to_owned()));
        let senders = node.custody.senders(log, now(self.now_ms));
        if let Some(open) = node.logs.get_mut(&key) {
            open.connect(
                (&senders, self.setup.requests_max),
                &mut self.books,
                self.now_ms,
            );
        }
    }

    /// Deletes the adopted logs of a node that are sent.
    pub(super) fn finish_adopted(&mut self, id: NodeId) {
        for log in Vec::from_iter(self.nodes[id].logs.keys().flatten().cloned()) {
            let (node, key) = (&self.nodes[id], Some(log.clone()));
            let has_backlog = !node.logs[&key].lacking(self.now_ms).is_empty();
            if self.on_custody(id, |it, now| it.note_sending(&log, has_backlog, 0, now)) {
                self.close_log(id, &key);
                self.nodes[id].volume.folders.remove(&key);
                self.on_custody(id, |custody, _| custody.remove_log(&log));
                self.note(id, format_args!("has sent the log {log}"));
            }
        }
    }

    /// Writes the rest of a log, and describes it for the node that may adopt it.
    pub(super) fn close_log(&mut self, id: NodeId, log: &LogId) {
        let node = &mut self.nodes[id];
        let (Some(mut open), Some(folder)) =
            (node.logs.remove(log), node.volume.folders.get_mut(log))
        else {
            return;
        };
        if log.is_none() {
            folder.lacking = open.lacking(self.now_ms);
            folder.destinations = Destination::of_all(&node.endpoints);
        }
        open.stop(self.now_ms);
        open.end(&mut self.books, self.now_ms);
    }

    /// Gives up a log that has moved.
    pub(super) fn discard_log(&mut self, id: NodeId, log: &LogId) -> Reply {
        let folders = &mut self.nodes[id].volume.folders;
        let reply = match folders.get_mut(log).filter(|_| log.is_none()) {
            Some(own) => {
                own.records.clear();
                own.pushes.clear();
                open_log::mark_sent(own).map_or(Reply::Failed, Reply::Positions)
            }
            None => {
                folders.remove(log);
                Reply::Done
            }
        };
        if !matches!(reply, Reply::Failed) {
            self.books.moving.remove(&(id, log.clone()));
        }
        reply
    }
}
