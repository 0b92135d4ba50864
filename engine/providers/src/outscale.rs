//! Outscale discovery: a target for each virtual machine that has an address.

use crate::cloud::{check_secret_key, copy_tags, first_text, optional, post_pages};
use ringscrape_discovery::prelude::*;
use ringscrape_model::cloud::SigV4;
use ringscrape_model::http_client::Auth;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "outscale",
        about: "A target for each virtual machine: its private address, else its public one. \
                Labels `__meta_outscale_vm_*`.",
        keys: &[&[
            key("region", Type::Text, "eu-west-2").doc("One region."),
            key("endpoint", Type::Url, "").doc("Replaces the region's URL."),
            key("access_key", Type::Text, REQUIRED).doc("The id of the key."),
            key("secret_key", Type::Secret, "").doc("The secret of that key."),
            key("secret_key_file", Type::File, "").doc("A file with the secret."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::All,
        check: |entry| {
            entry.require(&["region"]);
            check_secret_key(entry);
        },
    },
    metrics: &[],
    run: |source| Box::pin(run(source)),
};

const LABELS: &[(&str, &str)] = &[
    ("instance_id", "VmId"),
    ("private_ip", "PrivateIp"),
    ("public_ip", "PublicIp"),
    ("state", "State"),
    ("subregion", "Placement.SubregionName"),
];

async fn run(source: Source) {
    loop {
        source.poll(Box::pin(list(&source))).await;
    }
}

/// Builds a client with the current secret key, which may come from `secret_key_file`.
async fn api(source: &Source) -> Result<Api> {
    let secret = Secret::new(source.secret("secret_key").await?);
    let mut http = HttpClientConfig::clone(source.http());
    http.auth = Some(Auth::SigV4(Box::new(SigV4 {
        // Outscale's Go client always signs with this region, whichever region it queries.
        region: Some("eu-west-2".to_owned()),
        keys: Some((Secret::new(source.text("access_key")), secret)),
        profile: None,
        role_arn: None,
        external_id: None,
        service_name: "oapi".to_owned(),
        use_fips_sts_endpoint: false,
    })));
    let region = escape(source.text("region"));
    let url = optional(source, "endpoint")
        .unwrap_or_else(|| format!("https://api.{region}.outscale.com/api/v1"));
    Ok(source.api_with(&url, http))
}

async fn list(source: &Source) -> Result<Vec<Target>> {
    let api = api(source).await?;
    let mut targets = Vec::new();
    for machine in &post_pages(&api, "/ReadVms", json!({}), "Vms").await? {
        let Some(host) = first_text(machine, &["PrivateIp", "PublicIp"]) else {
            continue;
        };
        let mut target = Target::new("__meta_outscale_vm_");
        target.address(&host, source.port());
        target.copy(machine, LABELS);
        target.set("region", source.text("region"));
        copy_tags(&mut target, "tag_", machine.items("Tags"));
        targets.push(target);
    }
    Ok(targets)
}
