//! Converts the exporters, authenticators and processors that the OpenTelemetry Collector and Alloy
//! have in common.

use super::report::Report;
use super::tree::{Mapping, absolute, as_text, is_boolean, items, rule_matching, text};
use ringscrape_config::yaml::{Entry, Node, Value};

/// Each row has a key of the component, and the path that it gets in `remote_write`.
type KeyMap = &'static [(&'static str, &'static str)];

const EXPORTER_KEYS: KeyMap = &[
    ("timeout", "remote_timeout"),
    ("proxy_url", "proxy_url"),
    ("protobuf_message", "protobuf_message"),
    ("send_metadata", "metadata_config.send"),
];
const TLS_KEYS: KeyMap = &[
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
const BASIC_AUTH_KEYS: KeyMap = &[
    ("username", "basic_auth.username"),
    ("username_file", "basic_auth.username_file"),
    ("password", "basic_auth.password"),
    ("password_file", "basic_auth.password_file"),
];
const BEARER_KEYS: KeyMap = &[
    ("scheme", "authorization.type"),
    ("token", "authorization.credentials"),
    ("filename", "authorization.credentials_file"),
];
const OAUTH2_KEYS: KeyMap = &[
    ("client_id", "oauth2.client_id"),
    ("client_secret", "oauth2.client_secret"),
    ("client_secret_file", "oauth2.client_secret_file"),
    ("token_url", "oauth2.token_url"),
    ("scopes", "oauth2.scopes"),
    ("endpoint_params", "oauth2.endpoint_params"),
];
const SIGV4_KEYS: KeyMap = &[
    ("region", "sigv4.region"),
    ("service", "sigv4.service_name"),
    ("arn", "sigv4.role_arn"),
];
/// Keys that tune queues, connections and the collector itself.
const NOT_NEEDED: &str = "sending_queue retry_on_failure remote_write_queue wal keepalive \
    read_buffer_size write_buffer_size evaluationInterval wait_for_ready max_idle_conns timeout \
    max_idle_conns_per_host max_conns_per_host idle_conn_timeout compression_params encoding \
    max_batch_size_bytes max_batch_request_parallelism reload_interval debug_metrics api_server \
    traces_endpoint logs_endpoint profiles_endpoint";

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
pub(super) fn check_exporter(kind: &str, place: &str, report: &mut Report) -> bool {
    match (protocol(kind), kind) {
        (Some(_), _) => return true,
        (_, "debug" | "logging" | "nop") => report.not_needed(place),
        _ => report.not_converted(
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
        "metricstarttime" => "set `start_time_metrics` for OTLP, or send to a collector",
        "k8sattributes" => "send to a collector that has it, and finds pods by `k8s.pod.uid`",
        "resourcedetection" => "write its results in OTLP's `resource.attributes`, or as labels",
        _ => "send to a collector that has it",
    };
    report.not_converted(place, advice);
}

/// Reports the keys that are left of a component's settings, unless they turn something off.
pub(super) fn report_remaining_keys(place: &str, rest: &Mapping, report: &mut Report) {
    for Entry { key, node, .. } in rest.entries() {
        let what = format!("{place}: `{key}`");
        let is_off = is_boolean(node.child("enabled").or(Some(node)), false);
        if NOT_NEEDED.split_whitespace().any(|known| known == key) {
            report.not_needed(&what);
        } else if !is_off && !key.starts_with("unconverted_") && !matches!(node.value, Value::Null)
        {
            report.not_converted(&what, "there is no equivalent");
        }
    }
}

/// A rule that adds a label to the series that lack it. The value may have variables.
fn default_label(label: &Entry) -> Node {
    let rule = rule_matching(&label.key, "").with("target_label", text(&label.key));
    rule.with("replacement", label.node.clone()).into_node()
}

fn move_keys(keys: KeyMap, from: &mut Mapping, to: &mut Mapping) {
    for (key, path) in keys {
        let Some(node) = from.take(key) else { continue };
        // A path that begins with a variable may be absolute.
        let is_plain = |first: char| first.is_ascii() && first != '$';
        let is_file = path.ends_with("_file")
            && as_text(&node).is_some_and(|file| file.starts_with(is_plain));
        let node = if is_file { absolute(node) } else { node };
        to.set_path(&Vec::from_iter(path.split('.')), node);
    }
}

/// An exporter that `check_exporter` has accepted.
pub(super) struct Exporter<'a> {
    pub(super) kind: &'a str,
    pub(super) place: &'a str,
    pub(super) settings: Mapping,
}

impl Exporter<'_> {
    /// Makes an entry of `remote_write`. `auth` has the type and settings of the authenticator.
    pub(super) fn convert(mut self, auth: Option<(&str, Mapping)>, report: &mut Report) -> Mapping {
        let protocol = protocol(self.kind).expect("BUG: an exporter has no protocol");
        let mut endpoint = Mapping::default();
        let mut tls = self.settings.take_mapping("tls");
        // A configured CA turns TLS on, whatever `insecure` says.
        let has_authority = tls.get("ca_file").or(tls.get("ca_pem")).is_some();
        let insecure = tls.take("insecure").or(self.settings.take("insecure"));
        let insecure = insecure.filter(|_| !has_authority);
        let url = self.url(protocol, insecure.unwrap_or(text("false")), &mut endpoint);
        endpoint.set("url", text(&url));
        if self.settings.take_text("balancer_name").as_deref() == Some("pick_first") {
            endpoint.set("round_robin_dns", text("false"));
        }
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
            // The URL's path may be inside a variable.
            let has_variable = url.contains(|c: char| !c.is_ascii() || c == '$');
            if protocol == "otlp/http" && (has_variable || url.contains("/api/v1/otlp")) {
                let note = "if Prometheus, Cortex or Thanos promotes `service.name` or \
                            `service.instance.id`, give it an out-of-order window, and then set \
                            `resource.separate_timestamped: false`";
                report.note(self.place, note);
            }
            endpoint.set("resource", Mapping::default().into_node());
        }
        endpoint.set("send_exemplars", text("true"));
        move_keys(EXPORTER_KEYS, &mut self.settings, &mut endpoint);
        self.convert_headers(&mut endpoint);
        self.convert_tls(tls, &["tls_config"], &mut endpoint, report);
        if let Some((kind, settings)) = auth {
            self.convert_auth(kind, settings, &mut endpoint, report);
        }
        report_remaining_keys(self.place, &self.settings, report);
        endpoint
    }

    fn url(&mut self, protocol: &str, insecure: Node, endpoint: &mut Mapping) -> String {
        let given = self.settings.take_text("endpoint").unwrap_or_default();
        if protocol == "otlp/http" {
            let usual = || format!("{}/v1/metrics", given.trim_end_matches('/'));
            let own = self.settings.take_text("metrics_endpoint");
            return own.unwrap_or_else(usual);
        }
        if protocol == "remote_write" || given.starts_with("https://") {
            return given;
        }
        let [is_insecure, is_secure] =
            [true, false].map(|value| is_boolean(Some(&insecure), value));
        // The scheme may be inside a variable, or depend on one.
        if !given.starts_with(|c: char| c.is_ascii() && c != '$') || is_insecure == is_secure {
            endpoint.set("plaintext", insecure);
            return given;
        }
        // For gRPC, `http://` alone does not turn TLS off.
        let address = given
            .trim_start_matches("http://")
            .trim_start_matches("dns:///");
        format!("{}://{address}", if is_insecure { "http" } else { "https" })
    }

    /// Converts the changes that the collector's remote-write exporter makes to metric names and
    /// labels.
    fn convert_names(&mut self, endpoint: &mut Mapping, report: &mut Report) {
        let labels = self.settings.take_mapping("external_labels");
        let mut rules = Vec::from_iter(labels.entries().iter().map(default_label));
        if is_boolean(
            self.settings.take_mapping("target_info").get("enabled"),
            false,
        ) {
            let rule = rule_matching("__name__", "target_info").with("action", text("drop"));
            rules.push(rule.into_node());
        } else {
            let advice = "remote write sends it only if a page has it: send OTLP, or give the \
                          exporter `target_info: {enabled: false}` if no query needs it";
            report.not_converted(&format!("{}: `target_info`", self.place), advice);
        }
        let namespace = self.settings.take_text("namespace");
        if let Some(prefix) = namespace.filter(|prefix| !prefix.is_empty()) {
            let rule = rule_matching("__name__", "(.+)").with("target_label", text("__name__"));
            let rule = rule.with("replacement", text(&format!("{prefix}_$1")));
            rules.push(rule.into_node());
        }
        endpoint.append("write_relabel_configs", rules);
        endpoint.set("send_native_histograms", text("true"));
        let usual = match is_boolean(self.settings.take("add_metric_suffixes").as_ref(), false) {
            true => text("UnderscoreEscapingWithoutSuffixes"),
            false => text("UnderscoreEscapingWithSuffixes"),
        };
        let given = self.settings.take("translation_strategy");
        endpoint.set("translation_strategy", given.unwrap_or(usual));
    }

    fn convert_headers(&mut self, endpoint: &mut Mapping) {
        let Some(given) = self.settings.take("headers") else {
            return;
        };
        let mut headers = Vec::new();
        for node in items(given.clone()) {
            match (
                Mapping::of(&node),
                node.child("name").and_then(as_text),
                node.child("value"),
            ) {
                (_, Some(name), Some(value)) => headers.push((name.to_owned(), value.clone())),
                (Some(all), ..) => headers.extend(
                    all.entries()
                        .iter()
                        .map(|entry| (entry.key.clone(), entry.node.clone())),
                ),
                _ => return endpoint.mark_unconverted("headers", given),
            }
        }
        for (name, value) in headers {
            let token = as_text(&value).and_then(|header| header.strip_prefix("Bearer "));
            match (name.eq_ignore_ascii_case("authorization"), token) {
                (true, Some(it)) => endpoint.set_path(&["authorization", "credentials"], text(it)),
                (true, None) => endpoint.set("authorization_header", value),
                _ => endpoint.set_path(&["headers", &name], value),
            }
        }
    }

    fn convert_tls(&self, mut tls: Mapping, path: &[&str], to: &mut Mapping, report: &mut Report) {
        let mut own = Mapping::default();
        move_keys(TLS_KEYS, &mut tls, &mut own);
        for key in ["min_version", "max_version"] {
            if let Some(version) = tls.take_text(key) {
                let digits = version.replace(|character: char| !character.is_ascii_digit(), "");
                own.set(key, text(&format!("TLS{digits}")));
            }
        }
        if !own.entries().is_empty() {
            to.set_path(path, own.into_node());
        }
        report_remaining_keys(self.place, &tls, report);
    }

    fn convert_auth(&self, kind: &str, mut auth: Mapping, to: &mut Mapping, report: &mut Report) {
        let place = format!("{}: authenticator {kind}", self.place);
        let keys = match kind {
            "basicauth" | "basic" => BASIC_AUTH_KEYS,
            "bearertokenauth" | "bearer" => BEARER_KEYS,
            "oauth2client" | "oauth2" => OAUTH2_KEYS,
            "sigv4auth" | "sigv4" => SIGV4_KEYS,
            "googleclientauth" if auth.entries().is_empty() => {
                return to.set("google_iam", auth.into_node());
            }
            _ => {
                report.not_converted(&place, "there is no equivalent");
                return to.mark_unconverted("auth", text(kind));
            }
        };
        if keys == SIGV4_KEYS {
            to.set("sigv4", Mapping::default().into_node());
        }
        auth.flatten("client_auth");
        auth.flatten("assume_role");
        move_keys(keys, &mut auth, to);
        let tls = auth.take_mapping("tls");
        self.convert_tls(tls, &["oauth2", "tls_config"], to, report);
        report_remaining_keys(&place, &auth, report);
    }
}
