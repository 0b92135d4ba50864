//! Generates the reference page `docs/configuration.md` from the key tables.

use super::http_client::{cloud, keys};
use super::section::Section;
use super::{
    agent_file, clustering, discovery, features, global, instance, kvstore, relabel, remote_write,
    ring, routing, scrape, service, shaping, storage, web,
};
use std::fmt::Write as _;

const INTRODUCTION: &str = "\
# Configuration

The file that `--config.file` names is YAML with the schema of Prometheus' configuration. This
page is made from the tables that the reader checks against.

- A key that doesn't exist or a value that can't be used is an error with file, line and column, and
  so is a key of Prometheus that this version doesn't support. All problems are shown at once. A
  file with a problem changes nothing in a running process.
- Sections that only a Prometheus server uses are accepted, so that its file runs unchanged. Ignored
  features are listed in one warning at each start and reload, and by `ringscrape check config`.
- A duration is written `15s`, `1m30s`, `2h` or `100ms`; units are `y w d h m s ms`, from large to
  small. A size is written `512KB` or `16MB`; 1KB is 1024 bytes.
- A key without a value has the empty value of its type, as in Prometheus: an empty text, `false`,
  or for the rest the same as no key.
- [Environment variables](variables.md) are replaced with `--config.expand-env`, and otherwise in
  `external_labels` only.
- TLS, credentials and proxies are explained in [http-client.md](http-client.md).
- `ringscrape generate schema` prints a JSON Schema of these keys, for editors and CI. Save it, and
  begin your file with `# yaml-language-server: $schema=FILE`.
- A limit of 0 in a job takes the value of `global`.
";

const OTHER_KINDS: &str = "
The other `*_sd_configs`, such as `kubernetes_sd_configs`, are in
[discovery-kinds.md](discovery-kinds.md).
";

pub(crate) const SECTIONS: &[(&Section, &str)] = &[
    (&global::FILE, "The file"),
    (&global::GLOBAL, "`global`"),
    (&storage::TSDB, "`storage.tsdb`"),
    (&scrape::SCRAPE, "`scrape_configs[]`: one job"),
    (&clustering::CLUSTERING, "`clustering`"),
    (&scrape::STATIC, "`static_configs[]`"),
    (&discovery::FILE_SD, "`file_sd_configs[]`"),
    (&discovery::HTTP_SD, "`http_sd_configs[]`"),
    (
        &relabel::RULE,
        "`relabel_configs[]`, `metric_relabel_configs[]`, `write_relabel_configs[]`",
    ),
    (
        &remote_write::REMOTE_WRITE,
        "`remote_write[]`: one endpoint",
    ),
    (&remote_write::QUEUE, "`remote_write[].queue_config`"),
    (&remote_write::METADATA, "`remote_write[].metadata_config`"),
    (&crate::otlp::RESOURCE, "`remote_write[].resource`"),
    (&routing::TENANT, "`remote_write[].tenant`"),
    (&routing::SPREAD, "`remote_write[].spread`"),
    (&routing::RATE_LIMIT, "`remote_write[].rate_limit`"),
    (&routing::FRESH_FIRST, "`remote_write[].fresh_first`"),
    (&shaping::AGGREGATION, "`remote_write[].aggregation`"),
    (&shaping::RULE, "`aggregation.rules[]`: one rule"),
    (
        &keys::CLIENT,
        "HTTP client: more keys of a job, of most `*_sd_configs[]` and of `remote_write[]`",
    ),
    (
        &keys::CONNECTION,
        "TLS and proxy: more keys of these three, and of `oauth2`",
    ),
    (&keys::BASIC_AUTH, "`basic_auth`"),
    (&keys::AUTHORIZATION, "`authorization`"),
    (&keys::OAUTH2, "`oauth2`"),
    (&keys::HEADER, "`http_headers.NAME`"),
    (&keys::TLS, "`tls_config`"),
    (&cloud::SIGV4, "`remote_write[].sigv4`"),
    (&cloud::AZUREAD, "`remote_write[].azuread`"),
    (&cloud::MANAGED_IDENTITY, "`azuread.managed_identity`"),
    (&cloud::WORKLOAD_IDENTITY, "`azuread.workload_identity`"),
    (&cloud::OAUTH, "`azuread.oauth`"),
    (&cloud::CERTIFICATE, "`azuread.certificate`"),
    (&cloud::SDK, "`azuread.sdk`"),
    (&cloud::GOOGLE_IAM, "`remote_write[].google_iam`"),
    (
        &service::SERVICE,
        "`scraping_service`: jobs and endpoints from a store",
    ),
    (&kvstore::KVSTORE, "`scraping_service.kvstore`"),
    (&kvstore::ETCD, "`scraping_service.kvstore.etcd`"),
    (&kvstore::CONSUL, "`scraping_service.kvstore.consul`"),
    (&kvstore::TLS, "TLS: more keys of `etcd` and `consul`"),
    (&ring::LIFECYCLER, "`scraping_service.lifecycler`"),
    (&ring::RING, "`scraping_service.lifecycler.ring`"),
    (&service::LIMITS, "`scraping_service.limits`"),
    (
        &instance::INSTANCE,
        "A stored configuration (not a part of the file)",
    ),
    (
        &agent_file::AGENT_FILE,
        "A file in the layout of Grafana Agent's static mode",
    ),
    (&agent_file::SERVER, "`server` in that layout"),
    (&agent_file::METRICS, "`metrics` in that layout"),
    (&agent_file::INSTANCE, "`metrics.configs[]` in that layout"),
    (&web::WEB, "The file that `--web.config.file` names"),
    (&web::TLS_SERVER, "`tls_server_config` in it"),
    (&web::HTTP_SERVER, "`http_server_config` in it"),
];

/// The whole page, in Markdown.
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (section, title) in SECTIONS {
        let _ = write!(page, "\n## {title}\n\n");
        page.push_str("| Key | Type, unit | Default | Effect |\n| --- | --- | --- | --- |\n");
        for key in section.keys {
            let name = key.name;
            let kind = key.kind;
            let default = key.default;
            let effect = key.effect;
            let _ = writeln!(page, "| `{name}` | {kind} | {default} | {effect} |");
        }
        let refused = section.unsupported.join("`, `");
        if section.path == scrape::SCRAPE.path {
            page.push_str(OTHER_KINDS);
        } else if !refused.is_empty() {
            let _ = writeln!(page, "\nNot supported by this version: `{refused}`.");
        }
    }
    page + features::REFERENCE
}

/// Every key on the reference page, with the path of its section.
pub fn key_paths() -> impl Iterator<Item = (&'static str, &'static str)> {
    let keys = |section: &'static Section| section.keys.iter().map(|key| (section.path, key.name));
    SECTIONS.iter().flat_map(move |(section, _)| keys(section))
}
