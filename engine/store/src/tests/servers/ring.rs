//! Lets nodes meet in the ring's store on a real server.

use super::server::Server;
use crate::tests::settings;
use crate::{Ring, StorePlace};
use std::net::SocketAddr;

pub(super) async fn nodes_that_start_together_agree_on_a_key(server: Server) {
    let store = settings(server.store());
    let folder = tempfile::tempdir().unwrap();
    let mut links = Vec::new();
    for port in 1..=4 {
        let storage_path = folder.path().join(port.to_string());
        let ring = Ring::open(&store, "blue/", &StorePlace { storage_path }).unwrap();
        links.push(ring.link(true));
        tokio::spawn(ring.run(format!("n{port}"), SocketAddr::from(([127, 0, 0, 1], port))));
    }
    let mut found = Vec::new();
    for link in &mut links {
        let directory = link.directory.wait_for(Option::is_some).await.unwrap();
        found.extend(directory.clone());
    }
    assert!(found.iter().all(|directory| directory.key == found[0].key));
    // A node that sees no other bootstraps the cluster at once, so only one may.
    let alone = found
        .iter()
        .filter(|directory| directory.addresses.is_empty());
    assert!(alone.count() <= 1);
    let listed = super::client(&server).list().await.unwrap();
    assert!(listed.configs.by_name.is_empty());
}
