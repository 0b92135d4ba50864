//! Combines the log messages about an event that affects many peers at once into a single line.

use crate::task;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long a log line is delayed to collect further peers.
const COLLECT_DELAY: Duration = Duration::from_millis(500);
const NAMES_MAX: usize = 6;

/// The pending log lines: for each topic, the peers that its line will name.
#[derive(Clone, Default)]
pub(super) struct PeerLogBatcher(Arc<Mutex<BTreeMap<&'static str, BTreeSet<String>>>>);

impl PeerLogBatcher {
    /// Adds `node` to the pending line for `topic`. If there was no such line, `write` is called
    /// after `COLLECT_DELAY` with the names of all nodes collected by then.
    pub(super) fn add(
        &self,
        topic: &'static str,
        node: &str,
        write: impl FnOnce(&str) + Send + 'static,
    ) {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let nodes = lines.entry(topic).or_default();
        if nodes.is_empty() {
            let lines = self.0.clone();
            task::spawn(async move {
                tokio::time::sleep(COLLECT_DELAY).await;
                let nodes = lines
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .remove(topic);
                write(&names(&nodes.unwrap_or_default()));
            });
        }
        nodes.insert(node.to_owned());
    }
}

/// Lists the first few `nodes`, and counts the rest.
pub(super) fn names(nodes: &BTreeSet<String>) -> String {
    let first = Vec::from_iter(nodes.iter().take(NAMES_MAX).map(String::as_str)).join(", ");
    match nodes.len().saturating_sub(NAMES_MAX) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lost_zone_is_one_line() {
        let lines = PeerLogBatcher::default();
        let (sender, mut written) = tokio::sync::mpsc::unbounded_channel();
        for number in 10..76 {
            let sender = sender.clone();
            lines.add("dead", &format!("n{number}"), move |names| {
                sender.send(names.to_owned()).unwrap()
            });
        }
        drop(sender);
        assert_eq!(
            written.recv().await.unwrap(),
            "n10, n11, n12, n13, n14, n15 and 60 more"
        );
        assert_eq!(written.recv().await, None);
    }
}
