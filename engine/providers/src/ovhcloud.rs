//! OVHcloud discovery: a target for each virtual or dedicated server that has an address.

use ringscrape_client::signatures::sign_for_ovhcloud;
use ringscrape_discovery::prelude::*;
use std::net::IpAddr;
use std::time::Instant;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "ovhcloud",
        about: "A target for each server: its IPv4 address, else its IPv6 address, without a \
                port. `instance` is its name. Labels `__meta_ovhcloud_vps_*` and \
                `__meta_ovhcloud_dedicated_server_*`.",
        keys: &[&[
            key(
                "service",
                Type::Choice(&["vps", "dedicated_server"]),
                REQUIRED,
            )
            .doc("What is listed."),
            key("endpoint", Type::Text, "ovh-eu").doc("The API's name or URL."),
            key("application_key", Type::Text, REQUIRED).doc("The application's key."),
            key("application_secret", Type::Secret, REQUIRED).doc("Signs the requests."),
            key("consumer_key", Type::Secret, REQUIRED).doc("The account's token."),
            refresh_interval("1m"),
        ]],
        http: Http::None,
        check,
    },
    metrics: &[],
    run: |source| source.poll_with(connect(&source), |source, api| Box::pin(list(source, api))),
};

const VPS_LABELS: &[(&str, &str)] = &[
    ("cluster", "cluster"),
    ("display_name", "displayName"),
    ("model_name", "model.name"),
    ("name", "name"),
    ("netboot_mode", "netbootMode"),
    ("offer", "model.offer"),
    ("offer_type", "offerType"),
    ("state", "state"),
    ("version", "model.version"),
    ("zone", "zone"),
];

const VPS_NUMBERS: &[(&str, &str)] = &[
    ("disk", "model.disk"),
    ("maximum_additional_ip", "model.maximumAdditionnalIp"),
    ("memory", "model.memory"),
    ("memory_limit", "memoryLimit"),
    ("model_vcore", "model.vcore"),
    ("vcore", "vcore"),
];

const DEDICATED_LABELS: &[(&str, &str)] = &[
    ("commercial_range", "commercialRange"),
    ("datacenter", "datacenter"),
    ("name", "name"),
    ("no_intervention", "noIntervention"),
    ("os", "os"),
    ("rack", "rack"),
    ("reverse", "reverse"),
    ("state", "state"),
    ("support_level", "supportLevel"),
];

const DEDICATED_NUMBERS: &[(&str, &str)] =
    &[("link_speed", "linkSpeed"), ("server_id", "serverId")];

fn url(settings: &Settings) -> &str {
    match settings.text("endpoint") {
        "ovh-eu" => "https://eu.api.ovh.com/1.0",
        "ovh-ca" => "https://ca.api.ovh.com/1.0",
        "ovh-us" => "https://api.us.ovhcloud.com/1.0",
        "kimsufi-eu" => "https://eu.api.kimsufi.com/1.0",
        "kimsufi-ca" => "https://ca.api.kimsufi.com/1.0",
        "soyoustart-eu" => "https://eu.api.soyoustart.com/1.0",
        "soyoustart-ca" => "https://ca.api.soyoustart.com/1.0",
        url => url,
    }
}

fn check(check: &Check<'_>) {
    if !url(check).contains("://") {
        check.refuse(
            "endpoint",
            "`endpoint` must be a URL or a name such as `ovh-eu`",
        );
    }
}

fn connect(source: &Source) -> Api {
    let mut http = HttpClientConfig::default();
    http.proxy.from_environment = !source.is_stored();
    source.api_with(url(source), http)
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let server_s = api.get("/auth/time", &[]).await?.number("");
    let began = Instant::now();
    let keys =
        ["application_key", "application_secret", "consumer_key"].map(|key| source.text(key));
    let get = |path: String| -> BoxFuture<'_, Result<Value>> {
        Box::pin(async move {
            let mut request = api.request(&path, &[])?;
            let now_s = server_s.saturating_add(began.elapsed().as_secs());
            sign_for_ovhcloud(&mut request, keys, now_s)?;
            api.send(request).await?.json()
        })
    };
    let is_vps = source.text("service") == "vps";
    let root = if is_vps { "/vps" } else { "/dedicated/server" };
    let mut targets = Vec::new();
    for name in get(root.to_owned()).await?.texts("") {
        let path = format!("{root}/{}", escape(&name));
        match concurrently(2, vec![get(path.clone()), get(path + "/ips")]).await {
            Ok(responses) => targets.extend(target(is_vps, &responses[0], &responses[1])),
            // The credentials do not cover this server, or it has been deleted or has expired.
            Err(error) if matches!(error.status, Some(403 | 404 | 460)) => {
                // Do not log the error's text, which may contain the consumer key.
                tracing::warn!(
                    server = name,
                    status = error.status,
                    "OVHcloud discovery skips a server whose details cannot be read"
                );
            }
            Err(error) => return Err(error),
        }
    }
    Ok(targets)
}

fn target(is_vps: bool, server: &Value, ips: &Value) -> Option<Target> {
    let (prefix, texts, numbers) = match is_vps {
        true => ("__meta_ovhcloud_vps_", VPS_LABELS, VPS_NUMBERS),
        false => (
            "__meta_ovhcloud_dedicated_server_",
            DEDICATED_LABELS,
            DEDICATED_NUMBERS,
        ),
    };
    let mut target = Target::new(prefix);
    target.copy(server, texts);
    for (name, path) in numbers {
        target.set(name, &server.number(path).to_string());
    }
    if is_vps {
        let datacenters = server.texts("model.datacenter").join(" ");
        target.set("datacenter", &format!("[{datacenters}]"));
    }
    for ip in ips.texts("") {
        // The list of IPs also contains whole networks, which are skipped because they do not parse
        // as addresses.
        if let Ok(ip) = ip.trim_end_matches("/32").parse::<IpAddr>()
            && !ip.is_unspecified()
        {
            target.set(if ip.is_ipv4() { "ipv4" } else { "ipv6" }, &ip.to_string());
        }
    }
    let hosts = [target.get("ipv4"), target.get("ipv6")];
    let host = hosts.into_iter().find(|host| !host.is_empty())?.to_owned();
    target.set_plain("__address__", &host);
    target.set_plain("instance", &server.text("name"));
    Some(target)
}
