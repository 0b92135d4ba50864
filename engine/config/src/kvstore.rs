//! Parses `scraping_service.kvstore`: the kind of store and its connection settings.
//!
//! The key names come from Grafana Agent's documentation of static mode, "kvstore_config".

use super::section::{Fields, Section, key, unused};
use crate::scraping_service::{ConsulSettings, EtcdSettings, EtcdTls, StoreKind, StoreSettings};
use ringscrape_model::http_client::Secret;
use std::path::Path;

pub(crate) const KVSTORE: Section = Section::new(
    "scraping_service.kvstore",
    &[
        key("store", "`etcd`, `consul`, `local` or `gossip`", "required").doc(
            "`etcd`, `consul`: a server. `local`: a file in this node's storage folder, for one \
             node. `gossip`: kept by the nodes of the cluster themselves.",
        ),
        key("prefix", "text", "`configurations/`").doc("What the keys in the store begin with."),
        key("etcd", "mapping", "none").doc("How etcd is reached."),
        key("consul", "mapping", "none").doc("How Consul is reached."),
    ],
)
.hints(STORE_HINTS);

const ANY_STORE: &str = "give etcd, consul, local or gossip";

/// The kinds of store that Grafana Agent supports and ringscrape does not, each with what to use
/// instead.
const STORE_HINTS: &[(&str, &str)] = &[
    ("memberlist", "give `store: gossip`"),
    ("inmemory", "give `store: local`"),
    ("multi", "give one store"),
];

pub(crate) const ETCD: Section = Section::new(
    "scraping_service.kvstore.etcd",
    &[
        key("endpoints", "list of `host:port` or URLs", "required").doc("Members of etcd."),
        key("dial_timeout", "duration", "10s").doc("How long a connection may take."),
        key("max_retries", "count", "10").doc("How many times a request is attempted."),
        key("username", "text", "none").doc("User of etcd."),
        key("password", "text", "none").doc("The user's password."),
    ],
)
.sharing(&[&TLS])
.hints(TLS_HINTS);

pub(crate) const CONSUL: Section = Section::new(
    "scraping_service.kvstore.consul",
    &[
        key("host", "`host:port` or URL", "`localhost:8500`").doc("An agent of Consul."),
        key("acl_token", "text", "none").doc("A token that may write below `prefix`."),
        key("http_client_timeout", "duration", "20s").doc("How long a request may take."),
        key("consistent_reads", "true or false", "none")
            .doc("No effect: reads are always consistent."),
        unused("watch_rate_limit", "number"),
        unused("watch_burst_size", "count"),
        unused("cas_retry_delay", "duration"),
    ],
)
.sharing(&[&TLS])
.hints(TLS_HINTS);

/// The keys that `etcd` and `consul` share.
pub(crate) const TLS: Section = Section::new(
    "scraping_service.kvstore.*",
    &[
        key("tls_enabled", "true or false", "false").doc("Whether TLS is used."),
        key("tls_ca_path", "path", "the system's").doc("Certificates that are trusted."),
        key("tls_cert_path", "path", "none").doc("This node's certificate."),
        key("tls_key_path", "path", "none").doc("The certificate's private key."),
        key("tls_server_name", "text", "the endpoint's host")
            .doc("The name in the server's certificate."),
        key("tls_insecure_skip_verify", "true or false", "false")
            .doc("Whether any certificate is accepted."),
    ],
);

const TLS_HINTS: &[(&str, &str)] = &[
    (
        "tls_cipher_suites",
        "secure suites are built in; leave it out",
    ),
    ("tls_min_version", "it is TLS 1.2; leave it out"),
];

pub(crate) fn read(service: &Fields<'_>, folder: &Path, is_enabled: bool) -> StoreSettings {
    let fields = service.subsection("kvstore", &KVSTORE);
    let etcd = etcd(&fields.subsection("etcd", &ETCD), folder);
    let consul = consul(&fields.subsection("consul", &CONSUL), folder);
    let kind = match fields.non_empty("store") {
        Some("etcd") => {
            if etcd.endpoints.is_empty() {
                fields.refuse("store", "`etcd.endpoints` is missing or empty");
            }
            StoreKind::Etcd(etcd)
        }
        Some("consul") => StoreKind::Consul(consul),
        Some("gossip") => StoreKind::Gossip,
        Some("local") => StoreKind::Local,
        Some(other) => {
            let hint = STORE_HINTS.iter().find(|(name, _)| *name == other);
            let hint = hint.map_or(ANY_STORE, |(_, hint)| hint);
            fields.refuse(
                "store",
                format!("`store: {other}` is not supported: {hint}"),
            );
            StoreKind::Local
        }
        None => {
            if is_enabled {
                service.refuse(
                    "kvstore",
                    format!("`kvstore.store` is missing; {ANY_STORE}"),
                );
            }
            StoreKind::Local
        }
    };
    let prefix = fields
        .non_empty("prefix")
        .unwrap_or("configurations/")
        .to_owned();
    StoreSettings { prefix, kind }
}

fn etcd(fields: &Fields<'_>, folder: &Path) -> EtcdSettings {
    let text = |name| fields.text(name).unwrap_or_default().to_owned();
    let max_retries = fields.count("max_retries").unwrap_or(10);
    EtcdSettings {
        endpoints: fields.texts("endpoints").unwrap_or_default(),
        dial_timeout_ms: fields.positive_ms("dial_timeout").unwrap_or(10_000),
        max_retries: u32::try_from(max_retries).unwrap_or(u32::MAX),
        tls: tls(fields, folder),
        username: text("username"),
        password: text("password"),
    }
}

fn consul(fields: &Fields<'_>, folder: &Path) -> ConsulSettings {
    fields.flag("consistent_reads");
    fields.number("watch_rate_limit");
    fields.count("watch_burst_size");
    fields.duration_ms("cas_retry_delay");
    ConsulSettings {
        host: fields
            .non_empty("host")
            .unwrap_or("localhost:8500")
            .to_owned(),
        acl_token: fields.non_empty("acl_token").map(Secret::new),
        timeout_ms: fields.positive_ms("http_client_timeout").unwrap_or(20_000),
        tls: tls(fields, folder),
    }
}

fn tls(fields: &Fields<'_>, folder: &Path) -> Option<EtcdTls> {
    let path = |name| fields.non_empty(name).map(|text| folder.join(text));
    let tls = EtcdTls {
        ca_path: path("tls_ca_path"),
        cert_path: path("tls_cert_path"),
        key_path: path("tls_key_path"),
        server_name: fields
            .text("tls_server_name")
            .unwrap_or_default()
            .to_owned(),
        insecure_skip_verify: fields.flag("tls_insecure_skip_verify").unwrap_or(false),
    };
    if tls.cert_path.is_some() != tls.key_path.is_some() {
        fields.refuse(
            "tls_cert_path",
            "`tls_cert_path` and `tls_key_path` must be set together",
        );
    }
    fields.flag("tls_enabled").unwrap_or(false).then_some(tls)
}
