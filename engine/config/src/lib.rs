//! Reads and validates a Prometheus configuration file. Errors name the file, line and column.
//!
//! Nothing is ignored silently. Unknown keys, invalid values and unsupported Prometheus keys are
//! errors, and sections that only a Prometheus server uses cause a warning. Keys are declared in
//! tables (`Section`), from which `docs/configuration.md` is also generated.

#![forbid(unsafe_code)]

mod agent_file;
mod clustering;
mod compat;
mod destination;
mod discovery;
mod document;
mod endpoint_identity;
mod error;
mod expand;
mod features;
mod file_checks;
mod global;
mod group_labels;
mod http_client;
mod instance;
mod job_capacity;
mod job_files;
mod job_options;
mod json_schema;
mod kvstore;
pub mod model;
mod naming;
mod other_formats;
mod otlp;
mod problems;
mod reference;
mod relabel;
pub mod remote_write;
mod ring;
mod routing;
mod rule_list;
mod scrape;
pub mod scraping_service;
pub mod sd;
mod section;
mod series_limits;
mod server;
mod service;
mod settings_hash;
mod shaping;
mod storage;
mod suggest;
#[cfg(test)]
mod tests;
pub mod text;
mod units;
mod variables;
mod web;
pub mod web_settings;
pub mod yaml;

pub use compat::endpoint_hash;
pub use error::{ConfigError, Problem};
pub use features::Features;
pub use global::Global;
pub use instance::{InstanceConfig, read as read_instance};
pub use job_files::matching as files_matching;
pub use model::*;
pub use reference::reference;
pub use settings_hash::settings_hash;
pub use units::{format_duration, parse_duration_ms, parse_size_bytes};
#[doc(hidden)]
pub use web::read_with_skipped as read_web_with_skipped;
pub use web::{cost, read as read_web};
#[doc(hidden)]
pub use {
    agent_file::{Translated, is_agent_file, translate_file as translate_agent_file},
    destination::Destination,
    endpoint_identity::identity as unnamed_identity,
    group_labels::{GroupLabels, TooManyCopies},
    instance::name_config_budget,
    instance::read_monitor,
    job_capacity::divide_capacity,
    json_schema::{FileKind, json_schema},
    other_formats::is_alloy_file,
    reference::key_paths,
    ring::RingSettings,
    rule_list::read_rules,
    settings_hash::{hash_endpoint, series_hash, targets_hash},
    shaping::read_aggregation_rule,
    variables::{has_references, of_process as environment_variable, parse_with_references},
};

use document::Document;
use ringscrape_model::relabel::{FILE_REGEX_BYTES_MAX, with_regex_total_max};
use section::Fields;
use std::path::Path;
use std::sync::Arc;
use yaml::At;

impl Config {
    /// Reads and validates the file at `path`, with blocking I/O. Environment variables are
    /// expanded in `external_labels` only.
    ///
    /// # Errors
    /// The file can't be read, is not YAML, or has invalid settings. All problems are reported.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Self::load_with(path.as_ref(), Features::default())
    }

    /// Like [`Config::load`], with the features turned on by `--enable-feature`.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load_with(path: &Path, features: Features) -> Result<Self, ConfigError> {
        with_regex_total_max(FILE_REGEX_BYTES_MAX, || Self::load_files(path, features))
    }

    fn load_files(path: &Path, features: Features) -> Result<Self, ConfigError> {
        let text = text::read(path).map_err(|cause| {
            let message = format!("cannot read the configuration file: {cause}");
            ConfigError::of_file(path, message)
        })?;
        let variable = |name: &str| match std::env::var(name) {
            _ if features.expands_env => variables::of_process(name),
            Ok(value) => Some(value),
            Err(_) => {
                tracing::warn!("external_labels refers to ${name}, which is not set; using \"\"");
                None
            }
        };
        let host = || variables::of_process("HOSTNAME");
        let document = Document::parse(path, &text, features, &variable)?;
        let mut config = Self::read(&document, features, &variable, &host);
        document.finish()?;
        config.keep_text(path, text);
        config.add_job_files(features)?;
        for note in config.notes() {
            tracing::warn!("{note}");
        }
        if !config.not_done.is_empty() {
            let not_done = config.not_done.join("; ");
            tracing::warn!("parts of the configuration have no effect: {not_done}");
        }
        Ok(config)
    }

    /// Applies `--config.strict`: rejects any configuration that Prometheus rejects in agent mode.
    ///
    /// # Errors
    /// The file has sections that only a server uses, or settings that are ignored.
    pub fn strictly(self, path: &Path) -> Result<Self, ConfigError> {
        if self.not_done.is_empty() {
            return Ok(self);
        }
        let of_each = self.not_done.into_iter().map(|what| Problem {
            at: At::default(),
            message: format!("{what}: leave it out, or start without --config.strict"),
        });
        Err(ConfigError::new(path, of_each.collect()))
    }

    /// Parses and validates configuration text. `path` is not read: it appears in messages, and
    /// relative paths are resolved against its directory. `variable` looks up an environment
    /// variable.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn parse(
        path: &Path,
        text: &str,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, ConfigError> {
        Self::parse_with(path, text, Features::default(), variable)
    }

    /// The result is valid only if `document` has no problems afterwards.
    fn read(
        document: &Document<'_>,
        features: Features,
        variable: &dyn Fn(&str) -> Option<String>,
        host: &dyn Fn() -> Option<String>,
    ) -> Self {
        let path = document.path;
        let problems = &document.problems;
        let translated = is_agent_file(&document.root).then(|| {
            let host = host().unwrap_or_else(|| "localhost".to_owned());
            agent_file::translate(&document.root, &host, problems)
        });
        let root = translated
            .as_ref()
            .map_or(&document.root, |translated| &translated.root);
        let file = Fields::new(root, &global::FILE, problems);
        let folder = path.parent().unwrap_or(Path::new(""));
        let mut global = global::read(&file, folder, variable, features);
        let mut not_done = server::ignored_features(&file, global.naming.validation);
        not_done.extend(file_checks::ignored_settings(path, root, features));
        not_done.extend(
            translated
                .iter()
                .flat_map(|translated| translated.not_done.clone()),
        );
        let scraping_service = service::read(&file, folder);
        let mut notes = document.notes();
        let service = scraping_service.as_deref();
        let ring = service.and_then(|service| ring::read(&file, service, folder, &mut notes));
        let remote_write = remote_write::read(&file, &global, folder);
        otlp::record_needs(&remote_write, &mut global);
        let scrape_configs = scrape::read(&file, &global, folder, &[]);
        notes.extend(problems.notes.take());
        global.file_extras = Arc::new(global::FileExtras { notes, ring });
        Self {
            scrape_configs,
            remote_write: Endpoint::of_all(&remote_write),
            external_labels: global.external_labels.clone(),
            scraping_service,
            kubernetes_monitors: scrape::monitors(&file, &global, folder),
            not_done,
            scrape_config_files: job_files::patterns(&file, folder),
            defaults: global,
            texts: Vec::new(),
        }
    }
}

#[doc(hidden)]
impl Config {
    /// Like [`Config::parse`], with the features of the command line.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn parse_with(
        path: &Path,
        text: &str,
        features: Features,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, ConfigError> {
        let document = Document::parse(path, text, features, variable)?;
        let config = with_regex_total_max(FILE_REGEX_BYTES_MAX, || {
            Self::read(&document, features, variable, &|| variable("HOSTNAME"))
        });
        document.finish().map(|()| config)
    }

    /// Checks a file for `--config.expand-env`, except for the values that variables will give.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn check_without_variables(path: &Path, text: &str) -> Result<(), ConfigError> {
        let features = Features::default().expanding_env(true);
        let stand_in = |name: &str| Some(name.to_owned());
        let document = Document::parse(path, text, features, &stand_in)?;
        with_regex_total_max(FILE_REGEX_BYTES_MAX, || {
            Self::read(&document, features, &stand_in, &|| None)
        });
        document.finish_without_variables()
    }

    /// Notes about the files that are no reason to reject them, even with `--config.strict`.
    pub fn notes(&self) -> &[String] {
        &self.defaults.file_extras.notes
    }

    /// Whether a variable without a default was replaced although it is not set.
    pub fn has_unset_variables(&self) -> bool {
        self.notes()
            .iter()
            .any(|note| note.contains(variables::UNSET_NOTE))
    }

    /// `scraping_service.lifecycler`, if nodes can find each other through it.
    pub fn ring(&self) -> Option<&RingSettings> {
        self.defaults.file_extras.ring.as_ref()
    }
}
