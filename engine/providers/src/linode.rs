//! Linode discovery: a target for each instance.

use crate::index::Index;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "linode",
        about: "A target for each instance: its public IPv4 address. Labels `__meta_linode_*`.",
        keys: &[&[
            key("region", Type::Text, "").doc("Only this region."),
            key("tag_separator", Type::Text, ",").doc("The separator in labels that hold lists."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[&FAILURES],
    run: |source| source.poll_with(connect(&source), |source, api| Box::pin(list(source, api))),
};

static FAILURES: Metric = Metric::counter(
    "prometheus_sd_linode_failures_total",
    "Failed refreshes of Linode discovery.",
);

const LABELS: &[(&str, &str)] = &[
    ("group", "group"),
    ("hypervisor", "hypervisor"),
    ("image", "image"),
    ("instance_id", "id"),
    ("instance_label", "label"),
    ("region", "region"),
    ("specs_vcpus", "specs.vcpus"),
    ("status", "status"),
    ("type", "type"),
];

fn connect(source: &Source) -> Api {
    let mut api = source.api("https://api.linode.com/v4");
    if source.has("region") {
        let filter = json!({"region": source.text("region")});
        api = api.header("x-filter", &filter.to_string());
    }
    api
}

async fn pages(api: &Api, path: &str) -> Result<Vec<Value>> {
    let next = Next::Page(|response, page, _| page < response.number("pages"));
    api.pages(path, &[("page_size", "500")], "data", next).await
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let instances = pages(api, "/linode/instances").await?;
    let ips = Index::new(pages(api, "/networking/ips").await?, "address");
    let ranges = pages(api, "/networking/ipv6/ranges").await?;
    let separator = source.text("tag_separator");
    let mut targets = Vec::new();
    for instance in instances
        .iter()
        .filter(|instance| !instance.items("ipv4").is_empty())
    {
        let mut target = Target::new("__meta_linode_");
        target.copy(instance, LABELS);
        target.set("gpus", &instance.number("specs.gpus").to_string());
        let has_backups = instance.flag("backups.enabled");
        target.set("backups", if has_backups { "enabled" } else { "disabled" });
        for part in ["disk", "memory", "transfer"] {
            let bytes = instance["specs"].number(part) << 20;
            target.set(&format!("specs_{part}_bytes"), &bytes.to_string());
        }
        let mut extra = Vec::new();
        for address in instance.texts("ipv4") {
            let ip = ips.get(&address);
            let name = match ip["public"].as_bool() {
                Some(true) => "public_ipv4",
                Some(false) => "private_ipv4",
                None => continue,
            };
            match target.get(name) {
                "" => set_ip(&mut target, name, ip),
                _ => extra.push(address),
            }
        }
        if let Some((slaac, _)) = instance.text("ipv6").split_once('/') {
            set_ip(&mut target, "public_ipv6", ips.get(slaac));
            let own = ranges.iter().filter(|range| range["route_target"] == slaac);
            let own = own.map(|value| format!("{}/{}", value.text("range"), value.text("prefix")));
            target.join("ipv6_ranges", &Vec::from_iter(own), separator);
        }
        target.join("extra_ips", &extra, separator);
        target.join("tags", &instance.texts("tags"), separator);
        let host = target.get("public_ipv4").to_owned();
        target.address(&host, source.port());
        targets.push(target);
    }
    Ok(targets)
}

fn set_ip(target: &mut Target, name: &str, ip: &Value) {
    target.set(name, &ip.text("address"));
    if ip["rdns"] != "null" {
        target.set(&format!("{name}_rdns"), &ip.text("rdns"));
    }
}
