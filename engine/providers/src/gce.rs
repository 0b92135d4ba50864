//! Google Compute Engine discovery: a target for each instance in a zone.

use crate::cloud::copy_tags;
use ringscrape_client::Client;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "gce",
        about: "A target for each instance, even a stopped one: the address of its first \
                interface. Labels `__meta_gce_*`.",
        keys: &[&[
            key("project", Type::Text, REQUIRED).doc("The project's id."),
            key("zone", Type::Text, REQUIRED).doc("One zone."),
            key("filter", Type::Text, "").doc("A filter of `instances.list`."),
            key("tag_separator", Type::Text, ",").doc("The separator in the label `tags`."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::None,
        check: |check| check.refuse_stored("project", "put this job into the node's own file"),
    },
    metrics: &[],
    run: |source| source.poll_with(connect(&source), |source, api| Box::pin(list(source, api))),
};

const SCOPE: &str = "https://www.googleapis.com/auth/compute.readonly";

const LABELS: &[(&str, &str)] = &[
    ("instance_id", "id"),
    ("instance_name", "name"),
    ("instance_status", "status"),
    ("machine_type", "machineType"),
    ("network", "networkInterfaces.0.network"),
    ("private_ip", "networkInterfaces.0.networkIP"),
    ("subnetwork", "networkInterfaces.0.subnetwork"),
    ("zone", "zone"),
];

fn connect(source: &Source) -> Api {
    let client = Client::for_google(SCOPE, source.networks());
    source.api_on("https://compute.googleapis.com/compute/v1", client)
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let project = escape(source.text("project"));
    let zone = escape(source.text("zone"));
    let path = format!("/projects/{project}/zones/{zone}/instances");
    let query = [("filter", source.text("filter"))];
    let next = Next::Token("nextPageToken", "pageToken");
    let mut targets = Vec::new();
    for instance in &api.pages(&path, &query, "items", next).await? {
        let interfaces = instance.items("networkInterfaces");
        let Some(first) = interfaces.first() else {
            continue;
        };
        let mut target = Target::new("__meta_gce_");
        target.address(&first.text("networkIP"), source.port());
        target.copy(instance, LABELS);
        target.set("project", source.text("project"));
        for interface in interfaces {
            target.set_keyed(
                "interface_ipv4_",
                &interface.text("name"),
                &interface.text("networkIP"),
            );
        }
        if first.at("accessConfigs.0.type") == "ONE_TO_ONE_NAT" {
            target.set("public_ip", &first.text("accessConfigs.0.natIP"));
        }
        target.join(
            "tags",
            &instance.texts("tags.items"),
            source.text("tag_separator"),
        );
        copy_tags(&mut target, "metadata_", instance.items("metadata.items"));
        target.copy_map("label_", &instance["labels"]);
        targets.push(target);
    }
    Ok(targets)
}
