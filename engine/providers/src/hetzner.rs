//! Hetzner discovery: a target for each server in Hetzner Cloud or Hetzner Robot.

use crate::cloud::find;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "hetzner",
        about: "A target for each server: its public IPv4 address. Labels `__meta_hetzner_*`.",
        keys: &[&[
            key("role", Type::Choice(&["hcloud", "robot"]), REQUIRED)
                .doc("`hcloud` needs `authorization`, `robot` needs `basic_auth`."),
            key("label_selector", Type::Text, "").doc("Selects cloud servers."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[],
    run: |source| source.poll_api(CLOUD_URL, |source, api| Box::pin(list(source, api))),
};

const CLOUD_LABELS: &[(&str, &str)] = &[
    ("hcloud_cpu_cores", "server_type.cores"),
    ("hcloud_cpu_type", "server_type.cpu_type"),
    ("hcloud_image_description", "image.description"),
    ("hcloud_image_name", "image.name"),
    ("hcloud_image_os_flavor", "image.os_flavor"),
    ("hcloud_image_os_version", "image.os_version"),
    ("hcloud_server_type", "server_type.name"),
    ("server_id", "id"),
    ("server_name", "name"),
    ("server_status", "status"),
];

const LOCATION_LABELS: &[(&str, &str)] = &[
    ("hcloud_datacenter_location", "name"),
    ("hcloud_datacenter_location_network_zone", "network_zone"),
    ("hcloud_location", "name"),
    ("hcloud_location_network_zone", "network_zone"),
];

const ROBOT_LABELS: &[(&str, &str)] = &[
    ("public_ipv4", "server_ip"),
    ("robot_cancelled", "cancelled"),
    ("robot_product", "product"),
    ("server_id", "server_number"),
    ("server_name", "server_name"),
    ("server_status", "status"),
];

const CLOUD_URL: &str = "https://api.hetzner.cloud/v1";
const PREFIX: &str = "__meta_hetzner_";
const NEXT_PAGE: Next = Next::Token("meta.pagination.next_page", "page");

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    match source.text("role") {
        "robot" => robot(source, &api.at("https://robot-ws.your-server.de")).await,
        _ => cloud(source, api).await,
    }
}

async fn cloud(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let size = ("per_page", "50");
    let networks = api
        .pages("/networks", &[size], "networks", NEXT_PAGE)
        .await?;
    let query = [size, ("label_selector", source.text("label_selector"))];
    let mut targets = Vec::new();
    for server in &api.pages("/servers", &query, "servers", NEXT_PAGE).await? {
        // Prometheus writes `<nil>` for a missing address. Do the same, because existing relabel
        // rules may match that text.
        let public = |path| server["public_net"].at(path).as_str().unwrap_or("<nil>");
        let mut target = Target::new(PREFIX);
        target.address(public("ipv4.ip"), source.port());
        target.set("public_ipv4", public("ipv4.ip"));
        target.set("public_ipv6_network", public("ipv6.ip"));
        target.set("role", "hcloud");
        target.copy(server, CLOUD_LABELS);
        target.copy(&server["location"], LOCATION_LABELS);
        for part in ["memory", "disk"] {
            let size = server["server_type"][part].as_f64().unwrap_or(0.0) as u64;
            target.set(&format!("hcloud_{part}_size_gb"), &size.to_string());
        }
        for private in server.items("private_net") {
            if let Some(name) = find(&networks, "id", &private.text("network"))["name"].as_str() {
                target.set_keyed("hcloud_private_ipv4_", name, &private.text("ip"));
            }
        }
        for (key, value) in server.entries("labels") {
            target.set_keyed("hcloud_label_", key, &value.text(""));
            target.set_keyed("hcloud_labelpresent_", key, "true");
        }
        targets.push(target);
    }
    Ok(targets)
}

async fn robot(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let mut targets = Vec::new();
    for entry in api.list("/server", &[]).await? {
        let server = &entry["server"];
        let mut target = Target::new(PREFIX);
        target.address(&server.text("server_ip"), source.port());
        target.set("role", "robot");
        target.copy(server, ROBOT_LABELS);
        for name in ["datacenter", "robot_datacenter"] {
            target.set(name, &server.text("dc").to_lowercase());
        }
        let mut subnets = server.items("subnet").iter();
        if let Some(subnet) = subnets.find(|subnet| subnet.text("ip").contains(':')) {
            let network = format!("{}/{}", subnet.text("ip"), subnet.text("mask"));
            target.set("public_ipv6_network", &network);
        }
        targets.push(target);
    }
    Ok(targets)
}
