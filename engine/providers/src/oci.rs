//! Oracle Cloud discovery: a target for each instance whose primary interface has an address.

use crate::cloud::{Pages, first_text, null_if_gone, send_with_retries};
use crate::index::Index;
use ringscrape_client::signatures::OracleKey;
use ringscrape_discovery::prelude::*;
use tokio::time::Instant;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "oci",
        about: "A target for each instance: the private, else public, else IPv6 address of its \
                primary interface. Labels `__meta_oci_*`.",
        keys: &[&[
            key("region", Type::Text, REQUIRED).doc("A region's full name."),
            key(
                "auth",
                Type::Choice(&["api_key", "instance_principal"]),
                "api_key",
            )
            .doc("`instance_principal` is not supported."),
            key("tenancy", Type::Text, "").doc("The tenancy's OCID; required."),
            key("user", Type::Text, "").doc("The user's OCID; required."),
            key("fingerprint", Type::Text, "").doc("Names the API key; required."),
            key("key_file", Type::File, "").doc("The RSA key in PEM; required."),
            key("key_passphrase", Type::Secret, "").doc("Not supported."),
            key("key_passphrase_file", Type::File, "").doc("Not supported."),
            key("compartments", Type::Texts, "").doc("Only these compartments, by OCID."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::All,
        check,
    },
    metrics: &[],
    run: |source| source.poll_with(connect(&source), |source, api| Box::pin(list(source, api))),
};

const INSTANCE_LABELS: &[(&str, &str)] = &[
    ("availability_domain", "availabilityDomain"),
    ("compartment_id", "compartmentId"),
    ("fault_domain", "faultDomain"),
    ("image_id", "imageId"),
    ("instance_id", "id"),
    ("instance_name", "displayName"),
    ("instance_shape", "shape"),
    ("instance_state", "lifecycleState"),
    ("region", "region"),
];

const VNIC_LABELS: &[(&str, &str)] = &[
    ("hostname_label", "hostnameLabel"),
    ("private_ip", "privateIp"),
    ("public_ip", "publicIp"),
    ("vnic_id", "id"),
];

/// How many requests a refresh may send without a pause. After that it sends one per `REQUEST_GAP`.
const BURST: u32 = 50;
const REQUEST_GAP: Duration = Duration::from_millis(100);

fn check(check: &Check<'_>) {
    match check.text("auth") {
        "instance_principal" => check.refuse(
            "auth",
            "`instance_principal` is not supported: use `api_key`",
        ),
        _ => check.require(&["tenancy", "user", "fingerprint", "key_file"]),
    }
    for key in ["key_passphrase", "key_passphrase_file"] {
        if check.has(key) {
            let message = format!("`{key}` is not supported: decrypt the key with `openssl pkey`");
            check.refuse(key, &message);
        }
    }
    if check.texts("compartments").iter().any(String::is_empty) {
        check.refuse("compartments", "a compartment must not be empty");
    }
}

fn connect(source: &Source) -> Api {
    let mut http = HttpClientConfig::clone(source.http());
    // The request signature goes into `Authorization`, so other authentication is turned off.
    http.auth = None;
    source.api_with("", http)
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let id = ["tenancy", "user", "fingerprint"].map(|key| source.text(key));
    let path = source.text("key_file");
    let pem = source.read_file("key_file", path).await?;
    let region = escape(source.text("region"));
    let mut session = Session {
        api: api.at(&format!(
            "https://identity.{region}.oci.oraclecloud.com/20160918"
        )),
        key: OracleKey::new(id.join("/"), &pem, &format!("`key_file` {path}"))?,
        began: Instant::now(),
        requests: 0,
    };
    let compartments = match source.texts("compartments") {
        [] => session.compartments(source.text("tenancy")).await?,
        given => given.to_vec(),
    };
    session.api = api.at(&format!("https://iaas.{region}.oraclecloud.com/20160918"));
    let mut targets = Vec::new();
    for compartment in &compartments {
        let query = [("compartmentId", compartment.as_str())];
        let instances = session.pages("/instances", &query).await?;
        if instances.is_empty() {
            continue;
        }
        let instances = Index::new(instances, "id");
        for attachment in session.pages("/vnicAttachments", &query).await? {
            let instance = instances.get(&attachment.text("instanceId"));
            if attachment["lifecycleState"] == "ATTACHED" && !instance.is_null() {
                let path = format!("/vnics/{}", escape(&attachment.text("vnicId")));
                let request = session.request(&path, &[]).await?;
                let vnic = null_if_gone(send_with_retries(api, request).await)?;
                if vnic.flag("isPrimary") {
                    targets.extend(target(source, instance, &vnic));
                }
            }
        }
    }
    Ok(targets)
}

/// Signs and paces the requests of one refresh.
struct Session {
    api: Api,
    key: OracleKey,
    began: Instant,
    requests: u32,
}

impl Session {
    async fn request(&mut self, path: &str, query: &[(&str, &str)]) -> Result<Request> {
        self.requests += 1;
        let turn = self.began + REQUEST_GAP * self.requests.saturating_sub(BURST);
        tokio::time::sleep_until(turn).await;
        let mut request = self.api.request(path, query)?;
        self.key.sign(&mut request)?;
        Ok(request)
    }

    async fn pages(&mut self, path: &str, query: &[(&str, &str)]) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        let mut page = String::new();
        let mut pages = Pages::default();
        loop {
            let query = [query, &[("limit", "100"), ("page", &page)]].concat();
            let request = self.request(path, &query).await?;
            let response = pages.send(&self.api, request).await?;
            all.extend(response.list()?);
            page = response.header("opc-next-page").to_owned();
            if page.is_empty() {
                return Ok(all);
            }
        }
    }

    /// The tenancy and all active compartments below it that the user may list.
    async fn compartments(&mut self, tenancy: &str) -> Result<Vec<String>> {
        let mut all = vec![tenancy.to_owned()];
        let mut next = 0;
        while let Some(parent) = all.get(next) {
            let query = [
                ("compartmentId", parent.as_str()),
                ("accessLevel", "ACCESSIBLE"),
            ];
            let children = match self.pages("/compartments", &query).await {
                Err(error) if matches!(error.status, Some(403 | 404)) => Vec::new(),
                children => children?,
            };
            for child in children {
                if child["lifecycleState"] == "ACTIVE" && !all.contains(&child.text("id")) {
                    all.push(child.text("id"));
                }
            }
            next += 1;
        }
        Ok(all)
    }
}

fn target(source: &Source, instance: &Value, vnic: &Value) -> Option<Target> {
    let mut ipv6 = vnic.texts("ipv6Addresses");
    ipv6.sort_unstable();
    let host = first_text(vnic, &["privateIp", "publicIp"]).or(ipv6.first().cloned())?;
    let mut target = Target::new("__meta_oci_");
    target.address(&host, source.port());
    target.copy(instance, INSTANCE_LABELS);
    target.copy(vnic, VNIC_LABELS);
    target.set("tenancy_id", source.text("tenancy"));
    target.join("ipv6_addresses", &ipv6, ",");
    target.copy_map("tag_", &instance["freeformTags"]);
    for (namespace, tags) in instance.entries("definedTags") {
        target.copy_map(&format!("defined_tag_{}_", sanitize(namespace)), tags);
    }
    Some(target)
}
