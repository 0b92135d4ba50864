//! Parses a job's `file_sd_configs` and `http_sd_configs`.

use super::http_client::{self, ClientReader};
use super::section::{Fields, Section, key};
use super::yaml::Value;
use super::{FileSdConfig, HttpSdConfig};
use std::path::Path;

pub(crate) const FILE_SD: Section = Section::new(
    "file_sd_configs[]",
    &[
        key("files", "list of paths", "required").doc(
            "JSON or YAML files of target groups. Each part of a path may hold `*`, `?` and \
             `[ab]`. Relative paths start at the folder of the configuration.",
        ),
        key("refresh_interval", "duration", "5m")
            .doc("How often all files are read again; changes are also detected immediately."),
    ],
);

pub(crate) const HTTP_SD: Section = Section::new(
    "http_sd_configs[]",
    &[
        key("url", "URL", "required").doc("Must return a JSON list of target groups."),
        key("refresh_interval", "duration", "1m").doc("How often the URL is polled."),
    ],
)
.sharing(http_client::SHARED_SECTIONS);

/// Prometheus' service discovery mechanisms other than files and HTTP. Any that has no registered
/// provider is rejected as unsupported.
pub(crate) const OTHER_KINDS: &[&str] = &[
    "aws_sd_configs",
    "azure_sd_configs",
    "consul_sd_configs",
    "digitalocean_sd_configs",
    "dns_sd_configs",
    "docker_sd_configs",
    "dockerswarm_sd_configs",
    "ec2_sd_configs",
    "eureka_sd_configs",
    "gce_sd_configs",
    "hetzner_sd_configs",
    "ionos_sd_configs",
    "kubernetes_sd_configs",
    "kuma_sd_configs",
    "lightsail_sd_configs",
    "linode_sd_configs",
    "marathon_sd_configs",
    "nerve_sd_configs",
    "nomad_sd_configs",
    "oci_sd_configs",
    "openstack_sd_configs",
    "outscale_sd_configs",
    "ovhcloud_sd_configs",
    "puppetdb_sd_configs",
    "scaleway_sd_configs",
    "serverset_sd_configs",
    "stackit_sd_configs",
    "triton_sd_configs",
    "uyuni_sd_configs",
    "vultr_sd_configs",
];

const FILE_REFRESH_MS_DEFAULT: u64 = 5 * 60_000;
const HTTP_REFRESH_MS_DEFAULT: u64 = 60_000;

pub(crate) fn file_sd_configs(job: &Fields<'_>, folder: &Path) -> Vec<FileSdConfig> {
    let nodes = job.list("file_sd_configs").unwrap_or_default();
    let configs = nodes.iter().map(|node| {
        let fields = Fields::new(node, &FILE_SD, job.problems);
        let items = fields.list("files").unwrap_or_default();
        if items.is_empty() {
            fields.refuse("files", "`files` is missing or empty");
        }
        for item in items {
            if let Value::Text(path) = &item.value
                && !is_file_pattern(path)
            {
                let message = format!("path {path:?}: must end in .json, .yml or .yaml");
                fields.refuse_at(item.at, message);
            }
        }
        let files = fields.texts("files").unwrap_or_default();
        FileSdConfig {
            files: files.iter().map(|file| folder.join(file)).collect(),
            refresh_interval_ms: fields
                .positive_ms("refresh_interval")
                .unwrap_or(FILE_REFRESH_MS_DEFAULT),
        }
    });
    configs.collect()
}

/// Only the extension is checked: unlike in Prometheus, any part of the path may have a `*`.
fn is_file_pattern(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let (stem, extension) = name.rsplit_once('.').unwrap_or_default();
    let known = ["json", "yml", "yaml", "JSON", "YML", "YAML"].contains(&extension);
    known && !stem.is_empty()
}

pub(crate) fn http_sd_configs(job: &Fields<'_>, clients: ClientReader<'_>) -> Vec<HttpSdConfig> {
    let nodes = job.list("http_sd_configs").unwrap_or_default();
    let configs = nodes.iter().map(|node| {
        let fields = Fields::new(node, &HTTP_SD, job.problems);
        HttpSdConfig {
            url: fields.http_url("url"),
            http_client: clients.client(&fields),
            refresh_interval_ms: fields
                .positive_ms("refresh_interval")
                .unwrap_or(HTTP_REFRESH_MS_DEFAULT),
            targets_max: None,
            networks: None,
        }
    });
    configs.collect()
}
