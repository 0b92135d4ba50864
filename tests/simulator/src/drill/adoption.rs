//! Copies a log to a peer's disk and has it sent from there, like the engine's
//! `clustering/{log_move,adopted}.rs`.

use super::Drill;
use super::open_log::{self, OpenLog};
use crate::network::NodeId;
use ringscrape_config::{Destination, Endpoint};
use ringscrape_custody::{LogId, Reply, SavedFences};
use std::sync::Arc;

/// The endpoints of `own` that continue the `lacking` ones of a log with these `destinations`.
fn senders(
    (destinations, lacking): (&[Destination], &[String]),
    own: &[Arc<Endpoint>],
) -> Vec<Arc<Endpoint>> {
    let mut own = own.to_vec();
    Destination::pass_on(destinations, &mut own);
    own.retain(|one| {
        let mut identities = one.former_identities.iter().chain([&one.identity]);
        identities.any(|identity| lacking.contains(identity))
    });
    own
}

impl Drill {
    /// Returns whether node `to` has adopted a log of node `from`, under this `id`.
    pub(super) fn offer_log(
        &mut self,
        (from, log, fences): (NodeId, &LogId, SavedFences),
        (to, id): (NodeId, String),
    ) -> bool {
        let (folder, peer) = (&self.nodes[from].volume.folders[log], &self.nodes[to]);
        let senders = senders((&folder.destinations, &folder.lacking), &peer.endpoints);
        let is_sent_alike = |one: &Destination| senders.iter().any(|it| one.is_sent_alike_by(it));
        let mut lacking = folder.destinations.clone();
        lacking.retain(|one| folder.lacking.iter().any(|it| it == one.identity()));
        let can_send = senders.len() == lacking.len() && lacking.iter().all(is_sent_alike);
        let is_known = peer.volume.folders.contains_key(&Some(id.clone()));
        if !can_send || is_known || !peer.is_serving() || self.is_disk_full(to) {
            return false;
        }
        let mut copy = folder.copy_to(&peer.volume, &id);
        copy.fences = fences;
        (self.nodes[to].volume.folders).insert(Some(id.clone()), copy);
        self.open_adopted(to, &id);
        true
    }

    /// Starts to send an adopted log that is on a node's disk.
    pub(super) fn open_adopted(&mut self, id: NodeId, log: &str) {
        let (node, key) = (&mut self.nodes[id], Some(log.to_owned()));
        let folder = &node.volume.folders[&key];
        let fences = folder.fences.clone();
        let open = OpenLog::open(folder, &node.commons, self.now_ms);
        node.logs.insert(key, open);
        self.on_custody(id, |custody, now| custody.adopt(log, fences, now));
        self.connect_adopted(id, log);
        self.nodes[id].custody.set_sending(log);
    }

    /// Gives an adopted log those of the node's endpoints that continue its own.
    pub(super) fn connect_adopted(&mut self, id: NodeId, log: &str) {
        let (node, key) = (&mut self.nodes[id], Some(log.to_owned()));
        let folder = &node.volume.folders[&key];
        let senders = senders((&folder.destinations, &folder.lacking), &node.endpoints);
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
            if !node.custody.is_fenced(&log) && node.logs[&key].lacking(self.now_ms).is_empty() {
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
        let Some(own) = folders.get_mut(log).filter(|_| log.is_none()) else {
            folders.remove(log);
            return Reply::Done;
        };
        own.records.clear();
        open_log::mark_sent(own).map_or(Reply::Failed, Reply::Positions)
    }
}
