//! Detects whether two nodes use the same store without being in a cluster.
//!
//! Each node writes its id, which sorts by start time, to a shared key and then polls that key. If
//! it finds the id of a node that started later, it writes its own again. If it finds the id of a
//! node that started earlier, that node has rewritten the key and so is alive. There are no
//! heartbeats, and a node that crashes leaves no lock behind.

use super::protocol::{Failure, Operation, Retry, Server};
use super::unique_id;
use std::cmp::Ordering;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Returns once another live node is found that uses this store and started earlier. Until then,
/// announces this node to nodes that start later.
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
