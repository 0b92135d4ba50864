//! Stable hashes of job and endpoint settings. Nodes compare a job's hash to check that they would
//! scrape its targets in the same way.
//!
//! The hash is XXH3-64 with seed 0; strings and lists are preceded by their length. It covers
//! everything that determines the job's targets, requests and samples, secrets included. It omits
//! settings that may differ between nodes: paths, refresh intervals, allowed networks, the minimum
//! interval and `keep_dropped_targets`. It must never change, since nodes of different releases
//! compare it.
//!
//! The settings are destructured without `..`, so a new one does not compile until it is hashed or
//! left out on purpose. Hash it only when it is set, so that other configurations keep their hash.

use super::sd::{Setting, Settings};
use super::{
    CompressionChoice, EndpointConfig, KeyLabels, ProtobufMessage, QueueConfig, ScrapeConfig,
    ScrapeProtocol, ScrapeRules, StaticConfig,
};
use ringscrape_model::http_client::HttpClientConfig;
use ringscrape_model::job_options::{JobOptions, SeriesOptions};
use ringscrape_model::job_settings::JobSettings;
use ringscrape_model::labels::Labels;
use ringscrape_model::names::{Escaping, Validation};
use ringscrape_model::otlp::{Conversion, Otlp, Resource};
use ringscrape_model::relabel::shaping::Shaping;
use ringscrape_model::relabel::{Extension, RuleConfig, Rules};
use ringscrape_model::routing::{RateLimit, Routing, Spread, Tenants};
use ringscrape_model::series_limits::SeriesLimits;
use xxhash_rust::xxh3::Xxh3;

/// Hashes the settings on which nodes must agree in order to share a job's targets.
pub fn settings_hash(job: &ScrapeConfig) -> u64 {
    let ScrapeConfig {
        job_name,
        scrape_interval_ms,
        scrape_timeout_ms,
        metrics_path,
        scheme,
        params,
        rules,
        http_client,
        target_limit,
        keep_dropped_targets: _,
        failure_log_file: _,
        is_clustered,
        key_labels,
        replication_factor,
        replica_label,
        relabel_configs,
        static_configs,
        file_sd_configs,
        http_sd_configs,
        sd_configs,
        unit,
        unit_version,
        interval_min_ms: _,
    } = job;
    let mut hash = StableHasher(Xxh3::new());
    hash.text(job_name);
    hash.number(*scrape_interval_ms);
    hash.number(*scrape_timeout_ms);
    hash.text(metrics_path);
    hash.text(scheme);
    hash.list(params, |hash, (name, values)| {
        hash.text(name);
        hash.texts(values);
    });
    hash.rules(rules);
    hash.number(*target_limit);
    hash.flag(*is_clustered);
    hash.relabel(relabel_configs);
    hash.list(static_configs, StableHasher::statics);
    hash.number(file_sd_configs.len() as u64);
    hash.list(http_sd_configs, |hash, source| hash.text(&source.url));
    if let Some(unit) = unit {
        hash.number(unit.0);
        hash.number(*unit_version);
    }
    match key_labels {
        KeyLabels::All => {}
        KeyLabels::Only(names) => hash.names("key_labels", names),
        KeyLabels::Without(names) => hash.names("exclude_labels", names),
    }
    if !replica_label.is_empty() {
        hash.text("replica_label");
        hash.text(replica_label);
        hash.number(u64::from(*replication_factor));
    }
    hash.client("http_client", http_client);
    for source in http_sd_configs {
        hash.client(&source.url, &source.http_client);
    }
    for source in sd_configs {
        hash.text(source.schema.name);
        hash.settings(&source.settings);
        hash.client("http_client", &source.http_client);
    }
    hash.0.digest()
}

/// Hashes the settings that decide which targets a job has, and their keys. Nodes that differ only
/// in the others can still divide the targets among themselves.
pub fn targets_hash(job: &ScrapeConfig) -> u64 {
    let if_read = |label, ms| {
        if job.relabel_configs.reads(label) {
            ms
        } else {
            0
        }
    };
    let options = job.rules.options().clone();
    settings_hash(&ScrapeConfig {
        scrape_interval_ms: if_read("__scrape_interval__", job.scrape_interval_ms),
        scrape_timeout_ms: if_read("__scrape_timeout__", job.scrape_timeout_ms),
        rules: ScrapeRules::default()
            .with_settings(|settings| settings.options = options)
            .into(),
        http_client: Default::default(),
        target_limit: 0,
        unit_version: 0,
        ..job.clone()
    })
}

/// Hashes the settings that can rename or reveal the series of a target whose labels and URL stay
/// the same. It must never change, since aggregation saves it and hands it over.
pub fn series_hash(job: &ScrapeConfig) -> u64 {
    let mut hash = StableHasher(Xxh3::new());
    // These only fail a whole scrape, or leave its series as they are.
    let rules = ScrapeRules {
        track_timestamps_staleness: false,
        sample_limit: 0,
        label_limit: 0,
        label_name_length_limit: 0,
        label_value_length_limit: 0,
        body_size_limit_bytes: 0,
        enable_compression: true,
        ..ScrapeRules::clone(&job.rules)
    };
    hash.rules(&rules.with_settings(|settings| {
        settings.options.offset_ms = None;
        settings.options.no_stale_markers = false;
    }));
    hash.texts(&job.rules.options().series.external_names);
    hash.client("http_client", &job.http_client);
    hash.0.digest()
}

/// Hashes a remote-write endpoint's settings, except its `identity` and allowed networks. Endpoints
/// with equal hashes are merged. The hash must never change, since each endpoint's position in the
/// WAL is stored under it.
pub fn hash_endpoint(endpoint: &EndpointConfig) -> u64 {
    let EndpointConfig {
        identity: _,
        former_identities: _,
        start_at: _,
        url,
        headers,
        http_client,
        failed_request_logging,
        remote_timeout_ms,
        write_relabel_configs,
        external_labels,
        protobuf_message,
        compression,
        send_exemplars,
        send_native_histograms,
        send_metadata,
        metadata_interval_ms,
        queue,
        networks: _,
        routing,
        shaping,
        otlp,
        conversion,
        former_names: _,
    } = endpoint;
    let mut hash = StableHasher(Xxh3::new());
    hash.text(url);
    hash.pairs(headers);
    hash.number(*remote_timeout_ms);
    hash.relabel(write_relabel_configs);
    hash.labels(external_labels);
    hash.number(match protobuf_message {
        ProtobufMessage::Version1 => 1,
        ProtobufMessage::Version2 => 2,
    });
    hash.number(match compression {
        CompressionChoice::Auto => 1,
        CompressionChoice::Snappy => 2,
        CompressionChoice::Zstd => 3,
    });
    hash.flag(*send_exemplars);
    hash.flag(*send_metadata);
    hash.number(*metadata_interval_ms);
    let QueueConfig {
        requests_in_flight_min: _,
        requests_in_flight_max,
        samples_per_send_max,
        batch_send_deadline_ms,
        backoff_min_ms,
        backoff_max_ms,
        retry_on_http_429,
        sample_age_limit_ms,
        disk_usage_bytes_max,
    } = *queue;
    hash.number(requests_in_flight_max.into());
    hash.number(samples_per_send_max.into());
    hash.number(batch_send_deadline_ms);
    hash.number(backoff_min_ms);
    hash.number(backoff_max_ms);
    hash.flag(retry_on_http_429);
    hash.number(sample_age_limit_ms);
    if disk_usage_bytes_max > 0 {
        hash.text("max_disk_usage");
        hash.number(disk_usage_bytes_max);
    }
    hash_shaping(&mut hash, shaping.as_deref());
    if *send_native_histograms {
        hash.text("send_native_histograms");
    }
    if *failed_request_logging {
        hash.text("failed_request_logging");
    }
    if let Some(otlp) = otlp {
        let Otlp {
            transport,
            encoding,
            bytes_per_send_max,
            spreads_targets: _,
        } = *otlp;
        hash.text(transport.name());
        hash.text(encoding.name());
        hash.number(bytes_per_send_max as u64);
    }
    hash.conversion(conversion);
    hash.routing(routing);
    hash.client("http_client", http_client);
    hash.0.digest()
}

/// Hashes the settings that decide which series an endpoint makes of a log. Its address, its
/// credentials and the pace of its requests do not count.
pub(crate) fn content_hash(endpoint: &EndpointConfig) -> u64 {
    let mut hash = StableHasher(Xxh3::new());
    hash.relabel(&endpoint.write_relabel_configs);
    hash.labels(&endpoint.external_labels);
    hash_shaping(&mut hash, endpoint.shaping.as_deref());
    hash.flag(endpoint.send_native_histograms);
    let mut routing = endpoint.routing.clone();
    routing.rate_limit = None;
    routing.fresh_first_window_ms = None;
    // Each record names the URLs that share it, and how.
    routing.spread = None;
    hash.routing(&routing);
    hash.0.digest()
}

fn hash_shaping(hash: &mut StableHasher, shaping: Option<&Shaping>) {
    if let Some(shaping) = shaping {
        let Shaping {
            downsampling_ms,
            rules,
            keep_input,
            drop_input,
            node_label: _,
            is_node_label_set: _,
        } = shaping;
        hash.text("shaping");
        hash.number(*downsampling_ms);
        hash.list(rules, |hash, rule| hash.number(rule.fingerprint));
        hash.flag(*keep_input);
        hash.flag(*drop_input);
    }
}

/// The job's native histogram settings, as numbers to hash.
fn native_of(rules: &ScrapeRules) -> [u64; 4] {
    [
        rules.scrape_native_histograms.into(),
        rules.always_scrape_classic_histograms.into(),
        rules.native_histogram_bucket_limit,
        rules.native_histogram_schema_max as u64,
    ]
}

/// Feeds values into the hash in their fixed encoding.
struct StableHasher(Xxh3);

impl StableHasher {
    fn number(&mut self, number: u64) {
        self.0.update(&number.to_le_bytes());
    }

    fn conversion(&mut self, conversion: &Conversion) {
        let Conversion {
            resource,
            start_time_metrics,
            adds_suffixes,
        } = conversion;
        if *conversion != Conversion::default() {
            self.number(adds_suffixes.map_or(2, u64::from));
            self.texts(start_time_metrics);
        }
        if let Some(resource) = resource {
            let Resource {
                labels,
                attributes,
                rules,
                separates_timestamped,
            } = resource;
            self.texts(labels);
            self.labels(attributes);
            self.relabel(rules);
            self.flag(*separates_timestamped);
        }
    }

    fn routing(&mut self, routing: &Routing) {
        let Routing {
            tenants,
            spread,
            rate_limit,
            fresh_first_window_ms,
        } = routing;
        if let Some(tenants) = tenants {
            let Tenants {
                label,
                header,
                default,
                count_max,
            } = tenants;
            self.names("tenant", &[label.clone(), header.clone()]);
            self.text(default.as_deref().unwrap_or_default());
            self.number(u64::from(*count_max));
        }
        // The other URLs are left out: each record names those that it was appended for.
        if let Some(spread) = spread {
            let Spread {
                members: _,
                labels,
                is_without,
                copies,
            } = spread;
            self.names("spread", labels);
            self.flag(*is_without);
            self.number(u64::from(*copies));
        }
        if let Some(limit) = rate_limit {
            let RateLimit {
                samples_per_s,
                bytes_per_s,
            } = *limit;
            self.text("rate_limit");
            self.number(samples_per_s);
            self.number(bytes_per_s);
        }
        if let Some(window_ms) = fresh_first_window_ms {
            self.text("fresh_first");
            self.number(*window_ms);
        }
    }

    fn names(&mut self, of: &str, names: &[String]) {
        self.text(of);
        self.texts(names);
    }

    fn client(&mut self, of: &str, client: &HttpClientConfig) {
        if let Some(digest) = client.digest {
            self.text(of);
            self.number(digest);
        }
    }

    /// Hashes the settings of a discovery entry. File paths and `refresh_interval` are left out, as
    /// they are for `file_sd_configs`.
    fn settings(&mut self, settings: &Settings) {
        self.list(&settings.0, |hash, (key, value)| {
            hash.text(key);
            match value {
                Setting::File(_) => {}
                Setting::Number(_) if *key == "refresh_interval" => {}
                Setting::Number(number) => hash.number(*number),
                Setting::Text(text) => hash.text(text),
                Setting::Secret(text) | Setting::Url(text) => hash.text(text.expose()),
                Setting::Texts(texts) => hash.texts(texts),
                Setting::TextMap(pairs) => hash.pairs(pairs),
                Setting::Nested(items) => hash.list(items, Self::settings),
            }
        });
    }

    fn flag(&mut self, flag: bool) {
        self.number(u64::from(flag));
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        self.0.update(text.as_bytes());
    }

    fn texts(&mut self, texts: &[String]) {
        self.list(texts, |hash, text| hash.text(text));
    }

    fn pairs(&mut self, pairs: &[(String, String)]) {
        self.list(pairs, |hash, (name, value)| {
            hash.text(name);
            hash.text(value);
        });
    }

    fn list<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T)) {
        self.number(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }

    fn option<T>(&mut self, item: Option<&T>, write: impl Fn(&mut Self, &T)) {
        self.flag(item.is_some());
        if let Some(item) = item {
            write(self, item);
        }
    }

    fn statics(&mut self, group: &StaticConfig) {
        self.texts(&group.targets);
        self.labels(&group.labels);
    }

    fn labels(&mut self, labels: &Labels) {
        self.number(labels.len() as u64);
        for (name, value) in labels.iter() {
            self.text(name);
            self.text(value);
        }
    }

    fn rules(&mut self, rules: &ScrapeRules) {
        // `native_of` reads the settings of native histograms.
        let ScrapeRules {
            honor_labels,
            honor_timestamps,
            track_timestamps_staleness,
            ref metric_relabel_configs,
            sample_limit,
            label_limit,
            label_name_length_limit,
            label_value_length_limit,
            body_size_limit_bytes,
            extra_scrape_metrics,
            enable_compression,
            follow_redirects,
            ref scrape_protocols,
            fallback_scrape_protocol,
            scrape_native_histograms: _,
            always_scrape_classic_histograms: _,
            convert_classic_histograms_to_nhcb,
            validation,
            escaping,
            out_of_order_window_ms,
            start_timestamps,
            native_histogram_bucket_limit: _,
            native_histogram_schema_max: _,
            networks: _,
        } = *rules;
        self.flag(honor_labels);
        self.flag(honor_timestamps);
        self.flag(track_timestamps_staleness);
        self.relabel(metric_relabel_configs);
        self.number(sample_limit);
        self.number(label_limit);
        self.number(label_name_length_limit);
        self.number(label_value_length_limit);
        self.number(body_size_limit_bytes);
        self.flag(extra_scrape_metrics);
        self.flag(enable_compression);
        self.flag(follow_redirects);
        self.list(scrape_protocols, Self::protocol);
        self.option(fallback_scrape_protocol.as_ref(), Self::protocol);
        for (is_set, name) in [
            (convert_classic_histograms_to_nhcb, "nhcb"),
            (validation == Validation::Legacy, "legacy"),
            (escaping != Escaping::AllowUtf8, escaping.name()),
            (start_timestamps.as_zero_samples, "zero_samples"),
            (start_timestamps.stored, "start_timestamps"),
        ] {
            if is_set {
                self.text(name);
            }
        }
        if out_of_order_window_ms > 0 {
            self.text("out_of_order_time_window");
            self.number(out_of_order_window_ms);
        }
        // The others follow from the endpoints, which have hashes of their own.
        let JobSettings {
            options,
            series_limits,
            feeds_otlp: _,
            types_each_block: _,
            stores_attributes: _,
        } = rules.settings();
        let SeriesLimits {
            per_target,
            job,
            config,
        } = *series_limits;

        if series_limits.any() {
            self.text("series_limits");
            self.number(per_target.into());
            for budget in [job, config] {
                self.number(budget.map_or(0, |budget| budget.series));
            }
        }
        self.options(options);
        let native = native_of(rules);
        let default = native_of(&ScrapeRules::default());
        if native != default {
            self.text("native_histograms");
            for number in native {
                self.number(number);
            }
        }
    }

    /// Leaves out `disable_keepalive`, and the names of external labels, which nodes may differ in.
    fn options(&mut self, options: &JobOptions) {
        let JobOptions {
            ref series,
            lenient_targets,
            instance_default_port,
            no_stale_markers,
            disable_keepalive: _,
            offset_ms,
        } = *options;
        let SeriesOptions {
            bounds_as_exposed,
            lenient_parsing,
            drop_reserved_labels,
            rename_conflicts,
            vmagent_scrape_metrics,
            external_names: _,
        } = *series;
        for (is_set, name) in [
            (bounds_as_exposed, "bounds_as_exposed"),
            (lenient_parsing, "lenient_parsing"),
            (drop_reserved_labels, "drop_reserved_labels"),
            (rename_conflicts, "rename_conflicts"),
            (vmagent_scrape_metrics, "vmagent_scrape_metrics"),
            (lenient_targets, "lenient_targets"),
            (instance_default_port, "instance_default_port"),
            (no_stale_markers, "no_stale_markers"),
        ] {
            if is_set {
                self.text(name);
            }
        }
        if let Some(offset_ms) = offset_ms {
            self.text("scrape_offset");
            self.number(offset_ms);
        }
    }

    fn protocol(&mut self, protocol: &ScrapeProtocol) {
        self.number(match protocol {
            ScrapeProtocol::OpenMetricsText1_0_0 => 1,
            ScrapeProtocol::OpenMetricsText0_0_1 => 2,
            ScrapeProtocol::PrometheusText1_0_0 => 3,
            ScrapeProtocol::PrometheusText0_0_4 => 4,
            ScrapeProtocol::PrometheusProto => 5,
        });
    }

    fn relabel(&mut self, rules: &Rules) {
        self.number(rules.configs().len() as u64);
        for (rule, extension) in rules.configs().zip(rules.extensions()) {
            self.rule(rule);
            if extension != Extension::NONE {
                self.text(extension.action_name(rule));
                self.list(&extension.condition, |hash, selector| {
                    hash.text(selector.as_str())
                });
                self.flag(extension.is_vmagent);
                self.text(&extension.pattern);
                self.pairs(&extension.labels);
            }
        }
    }

    fn rule(&mut self, rule: &RuleConfig) {
        self.option(rule.source_labels.as_ref(), |hash, labels| {
            hash.texts(labels);
        });
        self.text(&rule.separator);
        self.option(rule.regex.as_ref(), |hash, regex| hash.text(regex));
        self.number(rule.modulus);
        self.text(&rule.target_label);
        self.text(&rule.replacement);
        self.text(rule.action.name());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use std::collections::HashSet;
    use std::path::Path;

    fn job(settings: &str) -> ScrapeConfig {
        let text = format!("scrape_configs:\n- job_name: a\n{settings}");
        let config = Config::parse(Path::new("/etc/r.yml"), &text, &|_| None).unwrap();
        ScrapeConfig::clone(&config.scrape_configs[0])
    }

    fn hash(settings: &str) -> u64 {
        settings_hash(&job(settings))
    }

    #[test]
    fn only_what_can_rename_or_reveal_series_changes_their_hash() {
        let before = series_hash(&job(""));
        for (setting, changes) in [
            ("scrape_interval: 20s", false),
            ("scrape_timeout: 3s", false),
            ("scrape_offset: 1s", false),
            ("sample_limit: 5", false),
            ("body_size_limit: 1MB", false),
            (
                "static_configs: [{targets: ['a:1'], labels: {b: c}}]",
                false,
            ),
            ("http_sd_configs: [{url: 'http://h/'}]", false),
            ("clustering: {key_labels: [a]}", false),
            ("relabel_configs: [{action: drop}]", false),
            ("honor_timestamps: false", true),
            ("honor_labels: true", true),
            ("series_limit: 5", true),
            ("metric_relabel_configs: [{action: drop}]", true),
            ("basic_auth: {username: a, password: b}", true),
        ] {
            let after = series_hash(&job(&format!("  {setting}\n")));
            assert_eq!(after != before, changes, "{setting}");
        }
    }

    /// If this test fails, nodes of different releases can no longer share a job's targets.
    #[test]
    fn the_hash_never_changes() {
        let settings = "  params: {a: [x, y]}
  static_configs: [{targets: ['a:1'], labels: {z: w}}]
  relabel_configs: [{source_labels: [q], regex: b, action: drop}]
  http_sd_configs: [{url: 'http://h/'}]
";
        assert_eq!(hash(settings), 13_013_097_975_118_328_589);
        assert_eq!(series_hash(&job(settings)), 7_540_121_181_778_496_753);
    }

    #[test]
    fn what_decides_on_samples_decides_on_the_hash() {
        let settings = [
            "",
            "  scrape_interval: 7s\n",
            "  metrics_path: /x\n",
            "  honor_labels: true\n",
            "  convert_classic_histograms_to_nhcb: true\n",
            "  metric_name_validation_scheme: legacy\n",
            "  metric_name_escaping_scheme: underscores\n",
            "storage: {tsdb: {out_of_order_time_window: 1m}}\n",
            "  clustering: {enabled: false}\n",
            "  clustering: {key_labels: [a]}\n",
            "  clustering: {key_labels: [a, b]}\n",
            "  clustering: {exclude_labels: [a]}\n",
            "  clustering: {replica_label: a}\n",
            "  clustering: {replica_label: b}\n",
            "  clustering: {replica_label: a, replication_factor: 2}\n",
            "  clustering: {replica_label: a, replication_factor: 3}\n",
            "  params: {a: [x, y]}\n",
            "  params: {a: [x], b: [y]}\n",
            "  static_configs: [{targets: ['a:1', 'b:1']}]\n",
            "  static_configs: [{targets: ['a:1']}, {targets: ['b:1']}]\n",
            "  static_configs: [{targets: ['a:1'], labels: {b: '1'}}]\n",
            "  relabel_configs: [{source_labels: [q], regex: b, action: drop}]\n",
            "  relabel_configs: [{source_labels: [q], regex: b, action: keep}]\n",
            "  metric_relabel_configs: [{source_labels: [q], regex: b, action: keep}]\n",
            "  file_sd_configs: [{files: [a.json]}]\n",
            "  http_sd_configs: [{url: 'http://u:p@h/'}]\n",
            "  http_sd_configs: [{url: 'http://u:q@h/'}]\n",
            "  bounds_as_exposed: true\n",
            "  lenient_parsing: true\n",
            "  lenient_targets: true\n",
            "  instance_default_port: true\n",
            "  drop_reserved_labels: true\n",
            "  rename_conflicts: true\n",
            "  vmagent_scrape_metrics: true\n",
            "  no_stale_markers: true\n",
            "  scrape_align_interval: 1m\n",
            "  scrape_offset: 1s\n",
            "  relabel_configs: [{action: drop}]\n",
            "  relabel_configs: [{action: drop, dialect: vmagent}]\n",
            "  relabel_configs: [{action: drop, if: a}]\n",
            "  relabel_configs: [{action: drop, if: b}]\n",
            "  relabel_configs: [{action: drop_metrics, if: b}]\n",
            "  scrape_native_histograms: true\n",
            "  always_scrape_classic_histograms: true\n",
            "  native_histogram_bucket_limit: 5\n",
            "  native_histogram_min_bucket_factor: 1.5\n",
        ];
        let hashes: HashSet<u64> = settings.iter().map(|settings| hash(settings)).collect();
        assert_eq!(hashes.len(), settings.len());
        let same = |a: &str, b: &str| assert_eq!(hash(a), hash(b));
        same("", "  keep_dropped_targets: 5\n");
        same("", "  lenient_parsing: false\n  scrape_offset: 0s\n");
        same("", "  scrape_interval: 1m\n");
        same("", "  clustering: {key_labels: []}\n");
        same("", "  clustering: {replication_factor: 1}\n");
        same(
            "  clustering: {key_labels: [a, b]}\n",
            "  clustering: {key_labels: [b, a, b]}\n",
        );
        same(
            "  file_sd_configs: [{files: [a.json]}]\n",
            "  file_sd_configs: [{files: [/b/c.json], refresh_interval: 1s}]\n",
        );
    }

    #[test]
    fn only_what_decides_the_targets_changes_their_hash() {
        for (settings, is_same) in [
            (
                "sample_limit: N, target_limit: N, scrape_interval: Nm, scrape_timeout: Ns",
                true,
            ),
            (
                "bearer_token: tN, metric_relabel_configs: [{target_label: lN}]",
                true,
            ),
            ("metrics_path: /N", false),
            ("static_configs: [{targets: [hN]}]", false),
            ("relabel_configs: [{target_label: lN}]", false),
            (
                "scrape_interval: Nm, relabel_configs: [{source_labels: [__scrape_interval__], target_label: l}]",
                false,
            ),
        ] {
            let [a, b] = ["1", "2"].map(|number| {
                let text =
                    format!("scrape_configs: [{{job_name: j, {settings}}}]").replace('N', number);
                let config = crate::Config::parse("/r.yml".as_ref(), &text, &|_| None).unwrap();
                targets_hash(&config.scrape_configs[0])
            });
            assert_eq!(a == b, is_same, "{settings}");
        }
    }
}
