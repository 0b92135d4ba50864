//! Gathers the tests of the replicated state.

mod aims;
mod changes;
mod chaos;
mod clocks;
mod faults;
mod forged;
mod forgetting;
mod network;
mod rejections;
mod returns;
mod starts;
mod tables;

use crate::state::{Cluster, Own};

const CLUSTER: Cluster = Cluster {
    founder: crate::fixtures::FOUNDER,
    size_class: 0,
};

/// Default settings for a node with this name.
fn own(name: &str) -> Own {
    Own {
        name: name.into(),
        gossip_address: ([10, 0, 0, 1], 1).into(),
        http_address: "".into(),
        zone: "".into(),
        software: "".into(),
        incarnation: 1,
        detection_ms: network::DETECTION_MS,
        seed: 1,
        wait_for_size: 0,
        wait_timeout_ms: 0,
    }
}
