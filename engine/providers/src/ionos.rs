//! IONOS Cloud discovery: a target for each server in a data centre that has an address.

use crate::cloud::Pages;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "ionos",
        about: "A target for each server: the first address of its last interface. Labels \
                `__meta_ionos_server_*`.",
        keys: &[&[
            key("datacenter_id", Type::Text, REQUIRED).doc("The data center."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[],
    run: |source| source.poll_api(URL, |source, api| Box::pin(list(source, api))),
};

const URL: &str = "https://api.ionos.com/cloudapi/v6";
const LABELS: &[(&str, &str)] = &[
    ("availability_zone", "properties.availabilityZone"),
    ("boot_cdrom_id", "properties.bootCdrom.id"),
    ("boot_image_id", "entities.volumes.items.0.properties.image"),
    ("boot_volume_id", "properties.bootVolume.id"),
    ("cpu_family", "properties.cpuFamily"),
    ("id", "id"),
    ("lifecycle", "metadata.state"),
    ("name", "properties.name"),
    ("state", "properties.vmState"),
    ("type", "properties.type"),
];

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let datacenter = escape(source.text("datacenter_id"));
    let path = format!("/datacenters/{datacenter}/servers");
    let mut targets = Vec::new();
    let mut offset = 0;
    let mut pages = Pages::default();
    loop {
        let query = [("depth", "3"), ("offset", &offset.to_string())];
        let page = pages.send(api, api.request(&path, &query)?).await?.json()?;
        for server in page.items("items") {
            targets.extend(target(server, &page.text("id"), source.port()));
            offset += 1;
        }
        if page.items("items").is_empty() || page.text("_links.next").is_empty() {
            return Ok(targets);
        }
    }
}

fn target(server: &Value, list_id: &str, port: u64) -> Option<Target> {
    let mut target = Target::new("__meta_ionos_server_");
    target.copy(server, LABELS);
    target.set("servers_id", list_id);
    let mut all = Vec::new();
    for nic in server.items("entities.nics.items").iter().rev() {
        let name = nic.at("properties.name").as_str().unwrap_or("unnamed");
        let label = format!("nic_ip_{}", sanitize(name));
        let ips = nic.texts("properties.ips");
        // Network interfaces with the same name share one label, so append to its value.
        let joined = format!("{}{}", target.get(&label), ips.join(","));
        target.set(&label, &format!(",{},", joined.trim_matches(',')));
        all.extend(ips);
    }
    target.address(all.first()?, port);
    target.join("ip", &all, ",");
    Some(target)
}
