//! Nerve discovery: a target for each service that Nerve has registered in ZooKeeper.

use crate::zookeeper;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "nerve",
        about: "A target for each registration in ZooKeeper. Labels `__meta_nerve_`: `path`, \
                `endpoint_host`, `endpoint_port`, `endpoint_name`.",
        keys: &[zookeeper::KEYS],
        http: Http::None,
        check: zookeeper::check,
    },
    metrics: &[&zookeeper::FAILURES],
    run: |source| Box::pin(zookeeper::run(source, target)),
};

fn target(member: &Value) -> Target {
    let mut target = Target::new("__meta_nerve_");
    target.address(&member.text("host"), member.number("port"));
    for field in ["host", "port", "name"] {
        target.set_keyed("endpoint_", field, &member.text(field));
    }
    target
}
