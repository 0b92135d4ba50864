//! Azure discovery: a target for each virtual machine that has a primary network interface,
//! including those in scale sets.

use crate::cloud::{column, null_if_gone, optional, send_with_retries, variable};
use ringscrape_discovery::prelude::*;
use ringscrape_model::cloud::{AzureAd, AzureIdentity, AzureProof};
use ringscrape_model::http_client::Auth;
use std::collections::HashMap;
use std::time::Instant;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "azure",
        about: "A target for each virtual machine: the private address of its primary \
                interface. Labels `__meta_azure_*`.",
        keys: &[&[
            key(
                "environment",
                Type::ChoiceAnyCase(ENVIRONMENTS),
                "AzurePublicCloud",
            )
            .doc("The Azure cloud."),
            key(
                "authentication_method",
                Type::Choice(&["OAuth", "ManagedIdentity", "SDK", "WorkloadIdentity"]),
                "OAuth",
            )
            .doc("How tokens are fetched."),
            key("subscription_id", Type::Text, REQUIRED).doc("The subscription."),
            key("tenant_id", Type::Text, "").doc("Required for `OAuth`."),
            key("client_id", Type::Text, "")
                .doc("Required for `OAuth`; selects a managed identity."),
            key("client_secret", Type::Secret, "").doc("Required for `OAuth`."),
            key("resource_group", Type::Text, "").doc("Only this group."),
            refresh_interval("5m"),
            port("80"),
        ]],
        http: Http::All,
        check,
    },
    metrics: &[&FAILURES, &CACHE_HITS],
    run: |source| Box::pin(run(source)),
};

static FAILURES: Metric = Metric::counter(
    "prometheus_sd_azure_failures_total",
    "Failed refreshes of Azure discovery.",
);
static CACHE_HITS: Metric = Metric::counter(
    "prometheus_sd_azure_cache_hit_total",
    "Network interfaces of Azure that were taken from the cache.",
);

const ENVIRONMENTS: &[&str] = &[
    "AzurePublicCloud",
    "AzureCloud",
    "AzureGermanCloud",
    "AzureChinaCloud",
    "AzureUSGovernment",
    "AzureUSGovernmentCloud",
];

const LABELS: &[(&str, &str)] = &[
    ("machine_computer_name", "properties.osProfile.computerName"),
    ("machine_id", "id"),
    ("machine_location", "location"),
    ("machine_name", "name"),
    ("machine_os_type", "properties.storageProfile.osDisk.osType"),
    ("machine_size", "properties.hardwareProfile.vmSize"),
];

const REQUESTS_AT_ONCE: usize = 16;

/// A cached network interface. Fetching one costs a request, and Azure rate-limits requests.
struct Interface {
    /// Whether this is the machine's primary interface. A deallocated machine has none.
    is_primary: bool,
    private_ip: String,
    public_ip: String,
    fetched: Instant,
    lifetime: Duration,
}

type Cache = HashMap<String, Interface>;

fn check(check: &Check<'_>) {
    match check.text("authentication_method") {
        "OAuth" => check.require(&["tenant_id", "client_id", "client_secret"]),
        _ => check.refuse_stored("authentication_method", "use `OAuth`"),
    }
}

async fn run(source: Source) {
    let (authority, url) = match source.text("environment") {
        "AzureChinaCloud" => (
            "https://login.chinacloudapi.cn",
            "https://management.chinacloudapi.cn",
        ),
        "AzureUSGovernment" | "AzureUSGovernmentCloud" => (
            "https://login.microsoftonline.us",
            "https://management.usgovcloudapi.net",
        ),
        _ => (
            "https://login.microsoftonline.com",
            "https://management.azure.com",
        ),
    };
    let api = identity(&source).map(|identity| {
        let mut http = HttpClientConfig::clone(source.http());
        let scope = format!("{url}/.default");
        http.auth = Some(Auth::AzureAd(Box::new(AzureAd {
            authority,
            scope,
            identity,
        })));
        source.api_with(url, http)
    });
    let mut cache = Cache::new();
    loop {
        let refresh = async { list(&source, &api.clone()?, &mut cache).await };
        source.poll(Box::pin(refresh)).await;
    }
}

fn identity(source: &Source) -> Result<AzureIdentity, String> {
    let of_pod = |name, key| {
        let id = variable(source, name).or_else(|| optional(source, key));
        id.ok_or_else(|| format!("`WorkloadIdentity` needs {name} or `{key}`"))
    };
    Ok(match source.text("authentication_method") {
        "ManagedIdentity" => AzureIdentity::Managed(optional(source, "client_id")),
        "SDK" => AzureIdentity::Sdk(optional(source, "tenant_id").as_deref().map(escape)),
        "WorkloadIdentity" => AzureIdentity::Application {
            client_id: of_pod("AZURE_CLIENT_ID", "client_id")?,
            tenant_id: escape(&of_pod("AZURE_TENANT_ID", "tenant_id")?),
            proof: AzureProof::Federated(None),
        },
        _ => AzureIdentity::Application {
            client_id: source.text("client_id").to_owned(),
            tenant_id: escape(source.text("tenant_id")),
            proof: AzureProof::Secret(Secret::new(source.text("client_secret"))),
        },
    })
}

async fn list(source: &Source, api: &Api, cache: &mut Cache) -> Result<Vec<Target>> {
    cache.retain(|_, interface| interface.fetched.elapsed() < interface.lifetime);
    let group = source.text("resource_group");
    let mut machines = Vec::new();
    for machine in &resources(source, api, group, "virtualMachines").await? {
        machines.push(read_machine(source, machine, ""));
    }
    for set in &resources(source, api, group, "virtualMachineScaleSets").await? {
        // The machines of a flexible scale set are already in the `virtualMachines` list.
        if set.at("properties.orchestrationMode") != "Flexible" {
            let name = set.text("name");
            let path = format!("virtualMachineScaleSets/{}/virtualMachines", escape(&name));
            for machine in &resources(source, api, resource_group(set), &path).await? {
                machines.push(read_machine(source, machine, &name));
            }
        }
    }
    let mut missing = Vec::new();
    for (_, ids) in &machines {
        for id in ids {
            match cache.contains_key(id) {
                true => source.add(&CACHE_HITS),
                false => missing.push(id.as_str()),
            }
        }
    }
    // Cache each batch of interfaces as soon as it is fetched, so that the refresh after a failed
    // one need not fetch it again.
    for batch in missing.chunks(REQUESTS_AT_ONCE) {
        fetch_interfaces(source, api, batch, cache).await?;
    }
    let mut targets = Vec::new();
    for (mut target, ids) in machines {
        let mut interfaces = ids.iter().filter_map(|id| cache.get(id));
        let primary = interfaces.find(|interface| interface.is_primary);
        if let Some(primary) = primary.filter(|interface| !interface.private_ip.is_empty()) {
            target.address(&primary.private_ip, source.port());
            target.set("machine_private_ip", &primary.private_ip);
            target.set("machine_public_ip", &primary.public_ip);
            targets.push(target);
        }
    }
    Ok(targets)
}

/// Lists compute resources of a group, or of the subscription if `group` is empty.
async fn resources(source: &Source, api: &Api, group: &str, kind: &str) -> Result<Vec<Value>> {
    let mut path = format!("/subscriptions/{}", escape(source.text("subscription_id")));
    if !group.is_empty() {
        path += &format!("/resourceGroups/{}", escape(group));
    }
    path += &format!("/providers/Microsoft.Compute/{kind}");
    let query = [("api-version", "2024-03-01")];
    api.pages(&path, &query, "value", Next::Link("nextLink"))
        .await
}

/// Extracts the resource group `G` from an id that begins `/subscriptions/S/resourceGroups/G`.
fn resource_group(resource: &Value) -> &str {
    let id = resource["id"].as_str().unwrap_or_default();
    id.split('/').nth(4).unwrap_or_default()
}

/// The labels of a machine, and the ids of its interfaces.
fn read_machine(source: &Source, machine: &Value, scale_set: &str) -> (Target, Vec<String>) {
    let mut target = Target::new("__meta_azure_");
    target.copy(machine, LABELS);
    target.copy_map("machine_tag_", &machine["tags"]);
    target.set("machine_resource_group", resource_group(machine));
    target.set("machine_scale_set", scale_set);
    target.set("subscription_id", source.text("subscription_id"));
    target.set("tenant_id", source.text("tenant_id"));
    let interfaces = machine.items("properties.networkProfile.networkInterfaces");
    (target, column(interfaces, "id"))
}

async fn fetch_interfaces(
    source: &Source,
    api: &Api,
    ids: &[&str],
    cache: &mut Cache,
) -> Result<()> {
    let mut calls: Vec<BoxFuture<'_, _>> = Vec::new();
    for id in ids {
        let version = match id.to_lowercase().contains("/virtualmachinescalesets/") {
            true => "2018-10-01",
            false => "2023-09-01",
        };
        let query = [
            ("api-version", version),
            ("$expand", "IPConfigurations/PublicIPAddress"),
        ];
        let request = api.request(&format!("/{}", id.trim_start_matches('/')), &query)?;
        calls.push(Box::pin(async {
            null_if_gone(send_with_retries(api, request).await)
        }));
    }
    for (response, id) in concurrently(REQUESTS_AT_ONCE, calls).await?.iter().zip(ids) {
        let addresses = response.at("properties.ipConfigurations.0.properties");
        // Vary the number of refreshes for which an interface is cached, so that the interfaces do
        // not all expire in the same refresh.
        let refreshes = 10 + cache.len() as u32 % 4;
        let interface = Interface {
            is_primary: response.flag("properties.primary"),
            private_ip: addresses.text("privateIPAddress"),
            public_ip: addresses.text("publicIPAddress.properties.ipAddress"),
            fetched: Instant::now(),
            lifetime: source
                .duration("refresh_interval")
                .saturating_mul(refreshes),
        };
        if !response.is_null() {
            cache.insert((*id).to_owned(), interface);
        }
    }
    Ok(())
}
