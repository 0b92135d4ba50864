//! Scaleway discovery: a target for each instance or bare-metal server in a zone that has an
//! address.

use crate::cloud::{check_secret_key, column, find, first_text};
use crate::index::Index;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "scaleway",
        about: "A target for each instance (its private address, else its public one) or \
                bare-metal server. Labels `__meta_scaleway_instance_*` and \
                `__meta_scaleway_baremetal_*`.",
        keys: &[&[
            key("role", Type::Choice(&["instance", "baremetal"]), REQUIRED).doc("What is listed."),
            key("project_id", Type::Text, REQUIRED)
                .doc("As in Prometheus, it does not narrow the list."),
            key("zone", Type::Text, "fr-par-1").doc("One zone."),
            key("api_url", Type::Url, "https://api.scaleway.com").doc("The API's URL."),
            key("access_key", Type::Text, REQUIRED).doc("The id of the API key."),
            key("secret_key", Type::Secret, "").doc("The secret of that key."),
            key("secret_key_file", Type::File, "").doc("A file with the secret."),
            key("name_filter", Type::Text, "").doc("Only servers whose name contains this."),
            key("tags_filter", Type::Texts, "").doc("Only servers with all these tags."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::All,
        check,
    },
    metrics: &[],
    run: |source| {
        source.poll_api(source.text("api_url"), |source, api| {
            Box::pin(list(source, api))
        })
    },
};

const INSTANCE_LABELS: &[(&str, &str)] = &[
    ("boot_type", "boot_type"),
    ("hostname", "hostname"),
    ("id", "id"),
    ("image_arch", "image.arch"),
    ("image_id", "image.id"),
    ("image_name", "image.name"),
    ("location_cluster_id", "location.cluster_id"),
    ("location_hypervisor_id", "location.hypervisor_id"),
    ("location_node_id", "location.node_id"),
    ("name", "name"),
    ("organization_id", "organization"),
    ("private_ipv4", "private_ip"),
    ("project_id", "project"),
    ("public_ipv6", "ipv6.address"),
    ("security_group_id", "security_group.id"),
    ("security_group_name", "security_group.name"),
    ("status", "state"),
    ("type", "commercial_type"),
    ("zone", "zone"),
];

const BAREMETAL_LABELS: &[(&str, &str)] = &[
    ("id", "id"),
    ("name", "name"),
    ("project_id", "project_id"),
    ("status", "status"),
    ("zone", "zone"),
];

/// The JSON paths of an instance's addresses, in order of preference.
const ADDRESSES: &[&str] = &["private_ip", "public_ip.address", "ipv6.address"];

/// Requests more pages until the response's `total_count` items are read. The list of instances has
/// no `total_count`, so it is read until a page is empty.
const NEXT_PAGE: Next = Next::Page(|response, _, count| {
    let total = response["total_count"].as_u64();
    total.is_none_or(|total| (count as u64) < total)
});

fn check(check: &Check<'_>) {
    check_secret_key(check);
    let key = check.text("access_key");
    if !(key.is_empty() || key.starts_with("SCW") && key.len() == 20) {
        check.refuse(
            "access_key",
            "`access_key` must be SCW and 17 more characters",
        );
    }
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let secret = source.secret("secret_key").await?;
    let api = api.clone().header("x-auth-token", &secret);
    let zone = escape(source.text("zone"));
    match source.text("role") {
        "instance" => instances(source, &api, &zone).await,
        _ => baremetal(source, &api, &zone).await,
    }
}

async fn instances(source: &Source, api: &Api, zone: &str) -> Result<Vec<Target>> {
    let tags = source.texts("tags_filter").join(",");
    let query = [("name", source.text("name_filter")), ("tags", &tags)];
    let path = format!("/instance/v1/zones/{zone}/servers");
    let servers = api.pages(&path, &query, "servers", NEXT_PAGE).await?;
    let region = zone.rsplit_once('-').map_or(zone, |(region, _)| region);
    let private_ips = private_ips(api, region, &servers).await?;
    let mut targets = Vec::new();
    for server in &servers {
        let mut target = Target::new("__meta_scaleway_instance_");
        target.copy(server, INSTANCE_LABELS);
        target.set("region", region);
        target.join("tags", &server.texts("tags"), ",");
        if server.at("public_ip.family") != "inet6" {
            target.set("public_ipv4", &server.text("public_ip.address"));
        }
        let public = column(server.items("public_ips"), "address");
        let (v6, v4): (Vec<_>, Vec<_>) = public.into_iter().partition(|ip| ip.contains(':'));
        target.join("public_ipv4_addresses", &v4, ",");
        target.join("public_ipv6_addresses", &v6, ",");
        let host = first_text(server, ADDRESSES).or_else(|| {
            let mut nics = server.items("private_nics").iter();
            let cidr = nics.find_map(|nic| private_ips.get(&nic.text("id"))["address"].as_str())?;
            let ip = cidr.split('/').next()?;
            target.set("private_ipv4", ip);
            Some(ip.to_owned())
        });
        if let Some(host) = host {
            target.address(&host, source.port());
            targets.push(target);
        }
    }
    Ok(targets)
}

/// Fetches the private-network IPv4 addresses of servers that have no other address, indexed by
/// interface id.
async fn private_ips(api: &Api, region: &str, servers: &[Value]) -> Result<Index> {
    let mut nics = Vec::new();
    for server in servers {
        if first_text(server, ADDRESSES).is_none() {
            nics.extend(column(server.items("private_nics"), "id"));
        }
    }
    let path = format!("/ipam/v1/regions/{region}/ips");
    let mut ips = Vec::new();
    for batch in nics.chunks(50) {
        let mut query = vec![("resource_types", "instance_private_nic")];
        query.extend(batch.iter().map(|id| ("resource_ids", id.as_str())));
        ips.extend(api.pages(&path, &query, "ips", NEXT_PAGE).await?);
    }
    ips.retain(|ip| !ip.flag("is_ipv6"));
    Ok(Index::new(ips, "resource.id"))
}

async fn baremetal(source: &Source, api: &Api, zone: &str) -> Result<Vec<Target>> {
    let path = |list| format!("/baremetal/v1/zones/{zone}/{list}");
    let mut query = vec![("name", source.text("name_filter"))];
    for tag in source.texts("tags_filter") {
        query.push(("tags", tag));
    }
    let offers = api.pages(&path("offers"), &[], "offers", NEXT_PAGE).await?;
    let systems = api.pages(&path("os"), &[], "os", NEXT_PAGE).await?;
    let mut targets = Vec::new();
    for server in &api
        .pages(&path("servers"), &query, "servers", NEXT_PAGE)
        .await?
    {
        let address = |version| find(server.items("ips"), "version", version)["address"].as_str();
        let Some(host) = address("IPv4").or(address("IPv6")) else {
            continue;
        };
        let mut target = Target::new("__meta_scaleway_baremetal_");
        target.address(host, source.port());
        target.copy(server, BAREMETAL_LABELS);
        target.set("public_ipv4", address("IPv4").unwrap_or_default());
        target.set("public_ipv6", address("IPv6").unwrap_or_default());
        let offer = find(&offers, "id", &server.text("offer_id"));
        target.set("type", &offer.text("name"));
        let system = find(&systems, "id", &server.text("install.os_id"));
        target.copy(system, &[("os_name", "name"), ("os_version", "version")]);
        target.join("tags", &server.texts("tags"), ",");
        targets.push(target);
    }
    Ok(targets)
}
