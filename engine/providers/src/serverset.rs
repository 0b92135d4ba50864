//! Serverset discovery: a target for each member of a Finagle or Aurora serverset in ZooKeeper.

use crate::zookeeper;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "serverset",
        about: "A target for each member in ZooKeeper, in JSON. Labels `__meta_serverset_`: \
                `path`, `endpoint_host`, `endpoint_port`, `endpoint_host_KEY`, \
                `endpoint_port_KEY`, `status`, `shard`.",
        keys: &[zookeeper::KEYS],
        http: Http::None,
        check: zookeeper::check,
    },
    metrics: &[&zookeeper::FAILURES],
    run: |source| Box::pin(zookeeper::run(source, target)),
};

fn target(member: &Value) -> Target {
    let main = member.at("serviceEndpoint");
    let mut target = Target::new("__meta_serverset_");
    target.address(&main.text("host"), main.number("port"));
    target.copy(
        main,
        &[("endpoint_host", "host"), ("endpoint_port", "port")],
    );
    for (name, endpoint) in member.entries("additionalEndpoints") {
        target.set_keyed("endpoint_host_", name, &endpoint.text("host"));
        target.set_keyed("endpoint_port_", name, &endpoint.text("port"));
    }
    target.set("status", &member.text("status"));
    target.set("shard", &member.number("shard").to_string());
    target
}
