//! Detects whether two nodes use the same store without being in a cluster.
//!
//! A node writes its id to one key, then polls that key. If it finds a later id, it writes its own
//! again. If it finds an earlier one, that node has answered and so is alive. There are no
//! heartbeats, and a node that crashes leaves no lock behind.

use super::protocol::{Failure, Operation, Retry, Server};
use super::unique_id;
use std::cmp::Ordering;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Returns once a node that started earlier is found alive. Until then it makes this node known to
/// later ones.
pub(crate) async fn earlier_node(server: Box<dyn Server>) {
    let id = unique_id().into_bytes();
    // Errors are ignored here because the store's watch reports them.
    while announce(&*server, &id).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok((_, mut found)) = server.get(&[server.keys().unclustered()]).await else {
            continue;
        };
        match found.pop().flatten().map(|found| found.value.cmp(&id)) {
            Some(Ordering::Less) => return,
            Some(Ordering::Greater) => drop(announce(&*server, &id).await),
            Some(Ordering::Equal) | None => {}
        }
    }
}

async fn announce(server: &dyn Server, id: &[u8]) -> Result<(), Failure> {
    let put = [Operation::Put(server.keys().unclustered(), id.to_vec())];
    server.commit(&[], &put, Retry::Always).await.map(drop)
}
