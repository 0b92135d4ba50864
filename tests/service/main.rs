//! Stores configurations through the API, and checks what the nodes scrape and where they send it.

mod agent;
mod cluster;
mod gossip;
mod limits;
mod one_node;
mod passwords;
mod ring;

use std::net::SocketAddr;
use std::time::Duration;

use ringscrape_tests::engine::Running;
use ringscrape_tests::http;
use serde_json::Value;

/// The default timeout for waits in these tests.
const LIMIT: Duration = Duration::from_secs(30);

fn delete(node: &Running, name: &str) -> http::Response {
    node.send("DELETE", &format!("/agent/api/v1/config/{name}"), "")
}

/// The cluster-wide status of a configuration, as reported by the node at `address`.
fn status(address: SocketAddr, name: &str) -> Option<Value> {
    let path = format!("/api/v1/cluster/configs?name={name}");
    let response = http::get(address, &path).ok()?;
    let mut view = response.json();
    view["data"]["configs"].as_array_mut()?.pop()
}
