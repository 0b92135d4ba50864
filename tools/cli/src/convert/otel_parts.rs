//! Converts the exporters, authenticators and processors that the OpenTelemetry Collector and Alloy
//! have in common.

use super::report::Report;
use super::tree::{Mapping, absolute, as_text, matching, text};
use ringscrape_config::yaml::{Entry, Node, Value};

/// Each row has a key of the component, and the path that it gets in `remote_write`.
type Keys = &'static [(&'static str, &'static str)];

const EXPORTER: Keys = &[
    ("timeout", "remote_timeout"),
    ("proxy_url", "proxy_url"),
    ("protobuf_message", "protobuf_message"),
    ("send_metadata", "metadata_config.send"),
];
const TLS: Keys = &[
    ("ca_file", "ca_file"),
    ("cert_file", "cert_file"),
    ("key_file", "key_file"),
    ("ca_pem", "ca"),
    ("cert_pem", "cert"),
    ("key_pem", "key"),
    ("ca", "ca"),
    ("cert", "cert"),
    ("key", "key"),
    ("insecure_skip_verify", "insecure_skip_verify"),
    ("server_name_override", "server_name"),
    ("server_name", "server_name"),
];
const BASIC: Keys = &[
    ("username", "basic_auth.username"),
    ("username_file", "basic_auth.username_file"),
    ("password", "basic_auth.password"),
    ("password_file", "basic_auth.password_file"),
];
const BEARER: Keys = &[
    ("scheme", "authorization.type"),
    ("token", "authorization.credentials"),
    ("filename", "authorization.credentials_file"),
];
const OAUTH2: Keys = &[
    ("client_id", "oauth2.client_id"),
    ("client_secret", "oauth2.client_secret"),
    ("client_secret_file", "oauth2.client_secret_file"),
    ("token_url", "oauth2.token_url"),
    ("scopes", "oauth2.scopes"),
    ("endpoint_params", "oauth2.endpoint_params"),
];
const SIGV4: Keys = &[
    ("region", "sigv4.region"),
    ("service", "sigv4.service_name"),
    ("arn", "sigv4.role_arn"),
];
/// Keys that tune queues, connections and the collector itself.
const NOT_NEEDED: &str = "sending_queue retry_on_failure remote_write_queue wal keepalive \
    read_buffer_size write_buffer_size balancer_name wait_for_ready max_idle_conns timeout \
    max_idle_conns_per_host max_conns_per_host idle_conn_timeout compression_params encoding \
    max_batch_size_bytes max_batch_request_parallelism reload_interval debug_metrics api_server \
    traces_endpoint logs_endpoint profiles_endpoint target_info";

/// The value of `protocol` for a type of exporter.
fn protocol(kind: &str) -> Option<&'static str> {
    match kind.replace('_', "").as_str() {
        "otlp" | "otlpgrpc" => Some("otlp/grpc"),
        "otlphttp" => Some("otlp/http"),
        "prometheusremotewrite" => Some("remote_write"),
        _ => None,
    }
}

/// Whether a type of exporter can be converted. If not, that is reported.
pub(super) fn takes_exporter(kind: &str, place: &str, report: &mut Report) -> bool {
    match (protocol(kind), kind) {
        (Some(_), _) => return true,
        (_, "debug" | "logging" | "nop") => report.not_needed(place),
        _ => report.lost(
            place,
            "only OTLP and remote write are sent: send to a collector that has it",
        ),
    }
    false
}

pub(super) fn report_processor(kind: &str, place: &str, report: &mut Report) {
    let advice = match kind.replace('_', "").as_str() {
        "batch" | "memorylimiter" => return report.not_needed(place),
        "cumulativetodelta" => "deltas are not sent: send to a collector that has this processor",
        "k8sattributes" => "add the labels of discovery with `relabel_configs`",
        _ => "write it as `write_relabel_configs`, or send to a collector that has it",
    };
    report.lost(place, advice);
}

/// Reports the keys that are left of a component's settings, unless they turn something off.
pub(super) fn report_rest(place: &str, rest: &Mapping, report: &mut Report) {
    for Entry { key, node, .. } in rest.entries() {
        let what = format!("{place}: `{key}`");
        let is_off = as_text(node.child("enabled").unwrap_or(node)) == Some("false");
        if NOT_NEEDED.split_whitespace().any(|known| known == key) {
            report.not_needed(&what);
        } else if !is_off && !key.starts_with("unconverted_") && !matches!(node.value, Value::Null)
        {
            report.lost(&what, "there is no equivalent");
        }
    }
}

/// A rule that adds a label to the series that lack it. The value may have variables.
pub(super) fn default_label(label: &Entry) -> Node {
    let rule = matching(&label.key, "").with("target_label", text(&label.key));
    rule.with("replacement", label.node.clone()).into_node()
}

fn move_keys(keys: Keys, from: &mut Mapping, to: &mut Mapping) {
    for (key, path) in keys {
        let Some(node) = from.take(key) else { continue };
        // A path that begins with a variable may be absolute.
        let is_plain = |first: char| first.is_ascii() && first != '$';
        let is_file =
            path.ends_with("_file") && as_text(&node).is_some_and(|it| it.starts_with(is_plain));
        let node = if is_file { absolute(node) } else { node };
        to.set_path(&Vec::from_iter(path.split('.')), node);
    }
}

/// An exporter that `takes_exporter` has accepted.
pub(super) struct Exporter<'a> {
    pub(super) kind: &'a str,
    pub(super) place: &'a str,
    pub(super) settings: Mapping,
}

impl Exporter<'_> {
    /// Makes an entry of `remote_write`. `auth` has the type and settings of the authenticator.
    pub(super) fn convert(mut self, auth: Option<(&str, Mapping)>, report: &mut Report) -> Mapping {
        let protocol = protocol(self.kind).expect("BUG: an exporter has no protocol");
        let (mut endpoint, mut tls) = (Mapping::default(), self.settings.take_mapping("tls"));
        let is_insecure = tls.take_text("insecure").is_some_and(|flag| flag == "true");
        endpoint.set("url", text(&self.url(protocol, is_insecure, report)));
        let compression = self.settings.take_text("compression");
        if protocol == "remote_write" {
            self.convert_names(&mut endpoint, report);
        } else {
            endpoint.set("protocol", text(protocol));
            match compression.as_deref() {
                None | Some("gzip") => {}
                Some("" | "none") => endpoint.set("compression", text("none")),
                Some("zstd") => endpoint.set("compression", text("zstd")),
                Some(_) => report.note(self.place, "gzip replaces its `compression`"),
            }
            let note = "a resource gets no `server.*`, `url.scheme` or `k8s.*` attributes";
            report.note("OTLP", note);
        }
        endpoint.set("send_exemplars", text("true"));
        move_keys(EXPORTER, &mut self.settings, &mut endpoint);
        self.convert_headers(&mut endpoint, report);
        self.convert_tls(tls, &["tls_config"], &mut endpoint, report);
        if let Some((kind, settings)) = auth {
            self.convert_auth(kind, settings, &mut endpoint, report);
        }
        report_rest(self.place, &self.settings, report);
        endpoint
    }

    fn url(&mut self, protocol: &str, is_insecure: bool, report: &mut Report) -> String {
        let given = self.settings.take_text("endpoint").unwrap_or_default();
        if protocol == "otlp/http" {
            let usual = || format!("{}/v1/metrics", given.trim_end_matches('/'));
            let own = self.settings.take_text("metrics_endpoint");
            return own.unwrap_or_else(usual);
        }
        if protocol == "remote_write" || given.starts_with("https://") {
            return given;
        }
        if !given.ends_with(|last: char| last.is_ascii_digit()) {
            let note = "`url` takes its `endpoint` for a host and port, without a scheme";
            report.note(self.place, note);
        }
        // For gRPC, `http://` alone does not turn TLS off.
        let address = given
            .trim_start_matches("http://")
            .trim_start_matches("dns:///");
        format!("{}://{address}", if is_insecure { "http" } else { "https" })
    }

    /// Converts what the exporter of remote write does to names and labels.
    fn convert_names(&mut self, endpoint: &mut Mapping, report: &mut Report) {
        let labels = self.settings.take_mapping("external_labels");
        let mut rules = Vec::from_iter(labels.entries().iter().map(default_label));
        let namespace = self.settings.take_text("namespace");
        if let Some(prefix) = namespace.filter(|it| !it.is_empty()) {
            let rule = matching("__name__", "(.+)").with("target_label", text("__name__"));
            let rule = rule.with("replacement", text(&format!("{prefix}_$1")));
            rules.push(rule.into_node());
        }
        endpoint.append("write_relabel_configs", rules);
        endpoint.set("send_native_histograms", text("true"));
        self.settings.take("add_metric_suffixes");
        let note = "names get no suffixes, and no `target_info` is added";
        report.note(self.place, note);
    }

    fn convert_headers(&mut self, endpoint: &mut Mapping, report: &mut Report) {
        let Some(given) = self.settings.take("headers") else {
            return;
        };
        let of_list = || {
            super::tree::items(given.clone())
                .iter()
                .try_fold(Mapping::default(), |all, pair| {
                    Some(all.with(as_text(pair.child("name")?)?, pair.child("value")?.clone()))
                })
        };
        let Some(headers) = Mapping::of(&given).or_else(of_list) else {
            return endpoint.mark_unconverted("headers", given);
        };
        for Entry { key, node, .. } in headers.entries() {
            let words = as_text(node).and_then(|it| it.split_once(' '));
            match (key.to_ascii_lowercase().as_str(), words) {
                ("authorization", Some((scheme, secret)))
                    if !scheme.eq_ignore_ascii_case("basic") =>
                {
                    endpoint.set_path(&["authorization", "type"], text(scheme));
                    endpoint.set_path(&["authorization", "credentials"], text(secret));
                }
                ("authorization", _) => {
                    let advice =
                        "write the header `Authorization` as `basic_auth` or `authorization`";
                    report.lost(self.place, advice);
                    endpoint.mark_unconverted("authorization", node.clone());
                }
                _ => endpoint.set_path(&["headers", key], node.clone()),
            }
        }
    }

    fn convert_tls(&self, mut tls: Mapping, path: &[&str], to: &mut Mapping, report: &mut Report) {
        let mut own = Mapping::default();
        move_keys(TLS, &mut tls, &mut own);
        for key in ["min_version", "max_version"] {
            if let Some(version) = tls.take_text(key) {
                let digits = version.replace(|one: char| !one.is_ascii_digit(), "");
                own.set(key, text(&format!("TLS{digits}")));
            }
        }
        if !own.entries().is_empty() {
            to.set_path(path, own.into_node());
        }
        report_rest(self.place, &tls, report);
    }

    fn convert_auth(&self, kind: &str, mut auth: Mapping, to: &mut Mapping, report: &mut Report) {
        let place = format!("{}: authenticator {kind}", self.place);
        let keys = match kind {
            "basicauth" | "basic" => BASIC,
            "bearertokenauth" | "bearer" => BEARER,
            "oauth2client" | "oauth2" => OAUTH2,
            "sigv4auth" | "sigv4" => SIGV4,
            _ => {
                report.lost(&place, "there is no equivalent");
                return to.mark_unconverted("auth", text(kind));
            }
        };
        if keys == SIGV4 {
            to.set("sigv4", Mapping::default().into_node());
        }
        auth.flatten("client_auth");
        auth.flatten("assume_role");
        move_keys(keys, &mut auth, to);
        let tls = auth.take_mapping("tls");
        self.convert_tls(tls, &["oauth2", "tls_config"], to, report);
        report_rest(&place, &auth, report);
    }
}
