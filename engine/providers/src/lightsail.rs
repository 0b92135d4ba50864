//! Amazon Lightsail discovery: a target for each instance that has an address.

use crate::aws_api::{self, Aws, Service};
use crate::cloud::copy_tags;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "lightsail",
        about: "A target for each instance: its private address. Labels `__meta_lightsail_*`.",
        keys: &[aws_api::KEYS],
        http: Http::All,
        check: aws_api::check,
    },
    metrics: &[],
    run: |source| Box::pin(aws_api::run(source, &SERVICE)),
};

pub(crate) static SERVICE: Service = Service {
    name: "lightsail",
    version: "Lightsail_20161128",
    list: |aws| Box::pin(list(aws)),
};

const LABELS: &[(&str, &str)] = &[
    ("availability_zone", "location.availabilityZone"),
    ("blueprint_id", "blueprintId"),
    ("bundle_id", "bundleId"),
    ("instance_name", "name"),
    ("instance_state", "state.name"),
    ("instance_support_code", "supportCode"),
    ("private_ip", "privateIpAddress"),
    ("public_ip", "publicIpAddress"),
];

async fn list(aws: &Aws) -> Result<Vec<Target>> {
    let instances = aws.json("GetInstances", json!({}), "instances").await?;
    let mut targets = Vec::new();
    for instance in instances.items("") {
        let Some(host) = instance["privateIpAddress"].as_str() else {
            continue;
        };
        let mut target = Target::new("__meta_lightsail_");
        target.address(host, aws.source.port());
        target.copy(instance, LABELS);
        target.set("region", &aws.region);
        target.join("ipv6_addresses", &instance.texts("ipv6Addresses"), ",");
        copy_tags(&mut target, "tag_", instance.items("tags"));
        targets.push(target);
    }
    Ok(targets)
}
