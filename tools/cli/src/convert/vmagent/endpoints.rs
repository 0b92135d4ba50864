//! Converts vmagent's `-remoteWrite.*` flags to `remote_write` entries.

use super::flags::{Flags, duration, is_true, size};
use super::{files, relabel, routing};
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, absolute, items, list, set_label, text};
use ringscrape_config::yaml::{self, Node};
use std::path::Path;

/// Turns the value of a flag into the value of a key; `None` leaves the key out.
type ToValue = fn(&str) -> Option<Node>;

const TEXT: ToValue = |value| Some(text(value));
const DURATION: ToValue = |value| Some(text(&duration(value)));
const PATH: ToValue = |value| Some(absolute(text(value)));

/// The `-remoteWrite.*` flags without their prefix, each with its configuration key and value
/// conversion.
#[rustfmt::skip]
const KEYS: &[(&str, &str, ToValue)] = &[
    ("basicAuth.username", "basic_auth.username", TEXT),
    ("basicAuth.usernameFile", "basic_auth.username_file", PATH),
    ("basicAuth.password", "basic_auth.password", TEXT),
    ("basicAuth.passwordFile", "basic_auth.password_file", PATH),
    ("bearerToken", "authorization.credentials", TEXT),
    ("bearerTokenFile", "authorization.credentials_file", PATH),
    ("oauth2.clientID", "oauth2.client_id", TEXT),
    ("oauth2.clientSecret", "oauth2.client_secret", TEXT),
    ("oauth2.clientSecretFile", "oauth2.client_secret_file", PATH),
    ("oauth2.tokenUrl", "oauth2.token_url", TEXT),
    ("oauth2.scopes", "oauth2.scopes", |all| Some(list(all.split(';').map(text).collect()))),
    ("oauth2.endpointParams", "oauth2.endpoint_params", |json| yaml::parse(json).ok().or(TEXT(json))),
    ("aws.region", "sigv4.region", TEXT),
    ("aws.accessKey", "sigv4.access_key", TEXT),
    ("aws.secretKey", "sigv4.secret_key", TEXT),
    ("aws.roleARN", "sigv4.role_arn", TEXT),
    ("aws.service", "sigv4.service_name", TEXT),
    ("tlsCAFile", "tls_config.ca_file", PATH),
    ("tlsCertFile", "tls_config.cert_file", PATH),
    ("tlsKeyFile", "tls_config.key_file", PATH),
    ("tlsServerName", "tls_config.server_name", TEXT),
    ("tlsInsecureSkipVerify", "tls_config.insecure_skip_verify", |on| is_true(on).then(|| text("true"))),
    ("proxyURL", "proxy_url", TEXT),
    ("sendTimeout", "remote_timeout", DURATION),
    ("forcePromProto", "compression", |on| is_true(on).then(|| text("snappy"))),
    ("forceVMProto", "compression", |on| is_true(on).then(|| text("zstd"))),
    ("disableMetadata", "metadata_config.send", |on| is_true(on).then(|| text("false"))),
    ("queues", "queue_config.max_shards", TEXT),
    ("maxRowsPerBlock", "queue_config.max_samples_per_send", TEXT),
    ("flushInterval", "queue_config.batch_send_deadline", DURATION),
    ("retryMinInterval", "queue_config.min_backoff", DURATION),
    ("retryMaxTime", "queue_config.max_backoff", DURATION),
    ("retryMaxInterval", "queue_config.max_backoff", DURATION),
    ("maxDiskUsagePerURL", "queue_config.max_disk_usage", |value| TEXT(&size(value))),
];

/// Converts the flags to one endpoint per URL. `config` holds the converted jobs and `global`.
pub(super) fn convert(
    flags: &mut Flags,
    config: &Mapping,
    report: &mut Report,
) -> Result<Vec<Node>, String> {
    let urls = flags.take_array("remoteWrite.url");
    if urls.is_empty() {
        return Err("-remoteWrite.url is missing: pass all of vmagent's flags".to_owned());
    }
    let endpoint = |url: &String| Mapping::default().with("url", text(url));
    let mut endpoints: Vec<Mapping> = urls.iter().map(endpoint).collect();
    for (flag, key, to_value) in KEYS {
        for (index, value) in flags.take_per_url(flag, urls.len()) {
            if let Some(node) = to_value(&value) {
                endpoints[index].set_path(&key.split('.').collect::<Vec<_>>(), node);
            }
        }
    }
    let signed = flags.take_per_url("aws.useSigv4", urls.len());
    let metadata = flags.take("enableMetadata");
    for (index, endpoint) in endpoints.iter_mut().enumerate() {
        if metadata.as_deref().is_some_and(|on| !is_true(on)) {
            endpoint.set_path(&["metadata_config", "send"], text("false"));
        }
        let settings = endpoint
            .take("sigv4")
            .unwrap_or(Mapping::default().into_node());
        if signed.iter().any(|(url, on)| *url == index && is_true(on)) {
            endpoint.set("sigv4", settings);
        }
    }
    for (index, headers) in flags.take_per_url("headers", urls.len()) {
        for header in headers.split("^^") {
            add_header(&mut endpoints[index], header)?;
        }
    }
    super::aggregation::convert(&mut endpoints, flags, report)?;
    super::results::preserve_results(&mut endpoints, config, report);
    add_rules(&mut endpoints, flags, report)?;
    let endpoints = routing::convert(endpoints, flags, report)?;
    Ok(endpoints.into_iter().map(Mapping::into_node).collect())
}

fn add_header(endpoint: &mut Mapping, header: &str) -> Result<(), String> {
    let (name, value) = header
        .split_once(':')
        .ok_or("-remoteWrite.headers: expected `Name:value`")?;
    let name = name.trim();
    let value = value.trim();
    match value.split_once(' ') {
        Some((kind, credentials)) if name.eq_ignore_ascii_case("authorization") => {
            endpoint.set_path(&["authorization", "type"], text(kind));
            endpoint.set_path(&["authorization", "credentials"], text(credentials));
        }
        _ => endpoint.set_path(&["headers", name], text(value)),
    }
    Ok(())
}

/// Adds relabelling rules in vmagent's order: the common rules, the URL's own, then
/// `-remoteWrite.label`.
fn add_rules(
    endpoints: &mut [Mapping],
    flags: &mut Flags,
    report: &mut Report,
) -> Result<(), String> {
    let common = flags.take("remoteWrite.relabelConfig");
    // If `-remoteWrite.urlRelabelConfig` has a single value, it applies only to the first URL. For
    // the other `-remoteWrite.*` flags, a single value applies to all URLs.
    let own = flags.take_array("remoteWrite.urlRelabelConfig");
    let mut last = match flags.take_switch("usePromCompatibleNaming") {
        true => relabel::compatible_naming(),
        false => Vec::new(),
    };
    for label in flags
        .take_array("remoteWrite.label")
        .iter()
        .filter(|label| !label.is_empty())
    {
        let (name, value) = label
            .split_once('=')
            .ok_or("-remoteWrite.label: expected `name=value`")?;
        last.push(set_label(Mapping::default(), name, value));
    }
    for (index, endpoint) in endpoints.iter_mut().enumerate() {
        for path in common
            .iter()
            .chain(own.get(index))
            .filter(|path| !path.is_empty())
        {
            let rules = items(files::read(Path::new(path), report)?);
            endpoint.append("write_relabel_configs", relabel::convert_for_sending(rules));
        }
        endpoint.append("write_relabel_configs", last.clone());
    }
    Ok(())
}
