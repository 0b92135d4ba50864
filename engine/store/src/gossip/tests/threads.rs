//! Tests the stores of three nodes over real gossip threads on loopback.

use super::*;
use crate::{StorePlace, start_in_cluster};
use ringscrape_cluster::state::DesiredState;
use ringscrape_config::scraping_service::{StoreKind, StoreSettings};
use ringscrape_gossip::{
    ClusterOptions, FromGossip, GOSSIP_MESSAGES_MAX, GossipThread, Place, ToGossip,
};
use std::net::SocketAddr;
use std::time::Duration;

struct Member {
    thread: GossipThread,
    store: StoreHandle,
    _folder: tempfile::TempDir,
}

impl Drop for Member {
    fn drop(&mut self) {
        // If the gossip thread's queue is full, the thread ends with the test's runtime instead.
        let _ = self.thread.mailbox.try_send(ToGossip::Stop);
    }
}

impl Member {
    fn start(name: &str, join: Option<SocketAddr>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = ClusterOptions {
            cluster_name: "test".to_owned(),
            node_name: Some(name.to_owned()),
            listen_address: Some(([127, 0, 0, 1], 0).into()),
            join_addresses: join.iter().map(ToString::to_string).collect(),
            detection_time_ms: 2_000,
            ..ClusterOptions::default()
        };
        let place = Place {
            storage_path: folder.path().to_owned(),
            api_address: ([127, 0, 0, 1], 9_090).into(),
        };
        let (control, mut from) = mpsc::channel(GOSSIP_MESSAGES_MAX);
        let thread = GossipThread::start(options, &place, control).unwrap();
        let desired = DesiredState {
            is_active: true,
            weight: 1,
            jobs: [].into(),
            heavy: None,
        };
        thread
            .mailbox
            .try_send(ToGossip::DesiredState(desired))
            .unwrap();
        tokio::spawn(async move {
            while let Some(message) = from.recv().await {
                // Store requests must not arrive on this channel.
                let is_wrong =
                    matches!(message, FromGossip::Question { .. } | FromGossip::Failed(_));
                assert!(!is_wrong, "{message:?}");
            }
        });
        let settings = StoreSettings {
            prefix: String::new(),
            kind: StoreKind::Gossip,
        };
        let place = StorePlace {
            storage_path: folder.path().to_owned(),
        };
        let links = GossipLinks::new(&thread);
        let store = start_in_cluster(&settings, &place, Some(links.clone())).unwrap();
        assert!(
            start_in_cluster(&settings, &place, Some(links)).is_err(),
            "one is enough"
        );
        assert!(
            start_in_cluster(&settings, &place, None).is_err(),
            "no cluster"
        );
        Self {
            thread,
            store,
            _folder: folder,
        }
    }

    /// Stores a configuration, retrying until a majority of the nodes is available.
    async fn put(&self, name: &str, text: &str) {
        let time_limit = std::time::Instant::now() + Duration::from_secs(60);
        while let Err(error) = self.store.put(name, text).await {
            assert!(std::time::Instant::now() < time_limit, "{error}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test]
async fn nodes_of_a_cluster_keep_configurations_without_a_server() {
    let a = Member::start("a", None);
    a.put("x", "1").await;
    let b = Member::start("b", Some(a.thread.gossip_address));
    let c = Member::start("c", Some(a.thread.gossip_address));
    b.store.until("a new node", has("x", "1")).await;
    c.store.until("a new node", has("x", "1")).await;
    for node in [&b, &c] {
        node.store
            .until("connected", |state| state.is_connected)
            .await;
    }
    c.put("x", "2").await;
    let large = "x".repeat(3 << 20);
    b.put("large", &large).await;
    for node in [&a, &b, &c] {
        node.store.until("an update", has("x", "2")).await;
        node.store.until("a large one", has("large", &large)).await;
    }
    // Two of three nodes are a majority, but one of the remaining two is not.
    drop(c);
    a.put("x", "3").await;
    b.store.until("an update", has("x", "3")).await;
    drop(b);
    a.store.until("alone", |state| !state.is_connected).await;
    let refused = a.store.put("x", "4").await;
    assert_fails(refused, StoreError::NotConnected);
    assert!(has("x", "3")(&a.store.state.borrow()));
}
