//! DigitalOcean discovery: a target for each droplet or database cluster.

use crate::cloud::{find, first_text};
use ringscrape_discovery::prelude::*;
use std::collections::HashSet;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "digitalocean",
        about: "A target for each droplet (its public IPv4 address) or database cluster (its \
                private host, else its public one). Labels `__meta_digitalocean_*`.",
        keys: &[&[
            key("role", Type::Choice(&["droplets", "databases"]), "droplets")
                .doc("What is listed."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[],
    run: |source| source.poll_api(URL, |source, api| Box::pin(list(source, api))),
};

const DROPLET_LABELS: &[(&str, &str)] = &[
    ("droplet_id", "id"),
    ("droplet_name", "name"),
    ("image", "image.slug"),
    ("image_name", "image.name"),
    ("region", "region.slug"),
    ("size", "size_slug"),
    ("status", "status"),
    ("vpc", "vpc_uuid"),
];

const DATABASE_LABELS: &[(&str, &str)] = &[
    ("db_engine", "engine"),
    ("db_id", "id"),
    ("db_name", "name"),
    ("db_num_nodes", "num_nodes"),
    ("db_region", "region"),
    ("db_size", "size"),
    ("db_status", "status"),
    ("db_version", "version"),
    ("db_host", "connection.host"),
    ("db_private_host", "private_connection.host"),
];

const URL: &str = "https://api.digitalocean.com/v2";
const PREFIX: &str = "__meta_digitalocean_";
const QUERY: &[(&str, &str)] = &[("per_page", "100")];

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    match source.text("role") {
        "databases" => databases(source, api).await,
        _ => droplets(source, api).await,
    }
}

async fn droplets(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let next = Next::Page(|response, _, _| response.at("links.pages.next").is_string());
    let mut targets = Vec::new();
    for droplet in &api.pages("/droplets", QUERY, "droplets", next).await? {
        let v4 = droplet.items("networks.v4");
        let v6 = droplet.items("networks.v6");
        if v4.is_empty() {
            continue;
        }
        let address = |networks, kind| find(networks, "type", kind).text("ip_address");
        let mut target = Target::new(PREFIX);
        target.address(&address(v4, "public"), source.port());
        target.copy(droplet, DROPLET_LABELS);
        target.set("private_ipv4", &address(v4, "private"));
        target.set("public_ipv4", &address(v4, "public"));
        target.set("public_ipv6", &address(v6, "public"));
        target.join("features", &droplet.texts("features"), ",");
        target.join("tags", &droplet.texts("tags"), ",");
        targets.push(target);
    }
    Ok(targets)
}

async fn databases(source: &Source, api: &Api) -> Result<Vec<Target>> {
    // The API documents no pages for this list and has no links to them. So read until a page has
    // nothing new, which also ends at once if the page's number is ignored.
    let mut clusters = Vec::new();
    let mut seen = HashSet::new();
    for page in 1..=PAGES_MAX {
        let page = page.to_string();
        let response = api.get("/databases", &[QUERY[0], ("page", &page)]).await?;
        let found = response.items("databases").iter();
        let known = clusters.len();
        clusters.extend(found.filter(|value| seen.insert(value.text("id"))).cloned());
        if clusters.len() == known {
            break;
        }
    }
    let mut targets = Vec::new();
    for cluster in &clusters {
        let Some(host) = first_text(cluster, &["private_connection.host", "connection.host"])
        else {
            continue;
        };
        let mut target = Target::new(PREFIX);
        target.address(&host, source.port());
        target.copy(cluster, DATABASE_LABELS);
        for tag in cluster.texts("tags") {
            // Prometheus does not sanitise tag names in these labels, so they are used unchanged.
            target.set(&format!("db_tag_{tag}"), "true");
        }
        targets.push(target);
    }
    Ok(targets)
}
