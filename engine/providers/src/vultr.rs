//! Vultr discovery: a target for each instance.

use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "vultr",
        about: "A target for each instance: its main address. Labels \
                `__meta_vultr_instance_*`.",
        keys: &[&[refresh_interval("1m"), port("80")]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[],
    run: |source| source.poll_api(URL, |source, api| Box::pin(list(source, api))),
};

const URL: &str = "https://api.vultr.com/v2";
const LABELS: &[(&str, &str)] = &[
    ("allowed_bandwidth_gb", "allowed_bandwidth"),
    ("disk_gb", "disk"),
    ("hostname", "hostname"),
    ("id", "id"),
    ("internal_ip", "internal_ip"),
    ("label", "label"),
    ("main_ip", "main_ip"),
    ("main_ipv6", "v6_main_ip"),
    ("os", "os"),
    ("os_id", "os_id"),
    ("plan", "plan"),
    ("ram_mb", "ram"),
    ("region", "region"),
    ("server_status", "server_status"),
    ("vcpu_count", "vcpu_count"),
];

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let query = [("per_page", "100")];
    let next = Next::Token("meta.links.next", "cursor");
    let mut targets = Vec::new();
    for instance in &api.pages("/instances", &query, "instances", next).await? {
        let mut target = Target::new("__meta_vultr_instance_");
        target.address(&instance.text("main_ip"), source.port());
        target.copy(instance, LABELS);
        target.join("features", &instance.texts("features"), ",");
        target.join("tags", &instance.texts("tags"), ",");
        targets.push(target);
    }
    Ok(targets)
}
