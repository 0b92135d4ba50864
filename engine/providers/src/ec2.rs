//! Amazon EC2 discovery: a target for each instance that has an address.

use crate::aws_api::{self, Aws, Service, add_list};
use crate::cloud::{copy_tags, find};
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "ec2",
        about: "A target for each instance, even a stopped one: its private IPv4 address, else \
                its IPv6 address. Labels `__meta_ec2_*`.",
        keys: &[aws_api::KEYS, &[FILTERS]],
        http: Http::All,
        check: aws_api::check,
    },
    metrics: &[],
    run: |source| Box::pin(aws_api::run(source, &SERVICE)),
};

pub(crate) static SERVICE: Service = Service {
    name: "ec2",
    version: "2016-11-15",
    list: |aws| Box::pin(list(aws)),
};

const LABELS: &[(&str, &str)] = &[
    ("ami", "imageId"),
    ("architecture", "architecture"),
    ("availability_zone", "placement.availabilityZone"),
    ("instance_id", "instanceId"),
    ("instance_lifecycle", "instanceLifecycle"),
    ("instance_state", "instanceState.name"),
    ("instance_type", "instanceType"),
    ("platform", "platform"),
    ("primary_subnet_id", "subnetId"),
    ("private_dns_name", "privateDnsName"),
    ("private_ip", "privateIpAddress"),
    ("vpc_id", "vpcId"),
];

/// The exclusive upper limit on the device index of a network interface. It is far above the number
/// of interfaces that any instance type has.
const DEVICES_MAX: usize = 1024;

async fn list(aws: &Aws) -> Result<Vec<Target>> {
    // The credentials need not permit this call: if it fails, only the label with the availability
    // zone's id is missing.
    let zones = aws.query(
        "DescribeAvailabilityZones",
        json!({}),
        "availabilityZoneInfo.item",
    );
    if aws.zones.get().is_none()
        && let Ok(zones) = zones.await
    {
        aws.zones.get_or_init(|| zones);
    }
    let mut form = json!({"MaxResults": 1000});
    for (number, filter) in (1..).zip(aws.source.list("filters")) {
        form[format!("Filter.{number}.Name")] = filter.text("name").into();
        add_list(
            &mut form,
            &format!("Filter.{number}.Value"),
            filter.texts("values"),
        );
    }
    let mut targets = Vec::new();
    let mut take = |page: &Value| {
        for reservation in page.items("reservationSet.item") {
            for instance in reservation.items("instancesSet.item") {
                targets.extend(target(aws, reservation, instance));
            }
        }
    };
    aws.query_pages("DescribeInstances", form, &mut take)
        .await?;
    Ok(targets)
}

fn target(aws: &Aws, reservation: &Value, instance: &Value) -> Option<Target> {
    let mut target = Target::new("__meta_ec2_");
    target.copy(instance, LABELS);
    target.set("region", &aws.region);
    target.set("owner_id", &reservation.text("ownerId"));
    let zones = aws.zones.get().unwrap_or(&Value::Null);
    let zone = find(zones.items(""), "zoneName", target.get("availability_zone"));
    target.set("availability_zone_id", &zone.text("zoneId"));
    if !instance["ipAddress"].is_null() {
        target.copy(
            instance,
            &[("public_ip", "ipAddress"), ("public_dns_name", "dnsName")],
        );
    }
    if !instance["vpcId"].is_null() {
        copy_interfaces(&mut target, instance.items("networkInterfaceSet.item"));
    }
    copy_tags(&mut target, "tag_", instance.items("tagSet.item"));
    let hosts = [target.get("private_ip"), target.get("default_ipv6_address")];
    let host = hosts.into_iter().find(|host| !host.is_empty())?.to_owned();
    target.address(&host, aws.source.port());
    Some(target)
}

fn copy_interfaces(target: &mut Target, interfaces: &[Value]) {
    let mut subnets = Vec::new();
    let mut all = Vec::new();
    let mut primary = Vec::new();
    for interface in interfaces {
        let Some(subnet) = interface["subnetId"].as_str() else {
            continue;
        };
        if !subnets.contains(&subnet) {
            subnets.push(subnet);
        }
        let device = interface.number("attachment.deviceIndex") as usize;
        for address in interface.items("ipv6AddressesSet.item") {
            all.push(address.text("ipv6Address"));
            if address["isPrimaryIpv6"] == "true" && device < DEVICES_MAX {
                primary.resize(primary.len().max(device + 1), String::new());
                primary[device] = address.text("ipv6Address");
            }
        }
    }
    target.set("subnet_id", &format!(",{},", subnets.join(",")));
    target.join("ipv6_addresses", &all, ",");
    target.join("primary_ipv6_addresses", &primary, ",");
    if let Some(address) = primary
        .iter()
        .chain(&all)
        .find(|candidate| !candidate.is_empty())
    {
        target.set("default_ipv6_address", address);
    }
}
