//! Lets the released `ScrapeRules` and `Endpoint` carry settings for which they have no field.
//!
//! Callers build and match these types in full, and pass what `Config::parse` returns on to other
//! released functions, which must not lose a tenant or a limit on the way. So the settings are
//! attached to a field that is opaque, the relabelling rules, and only this file reads them there.
//! The engine converts each `Endpoint` into an `EndpointConfig`, which has fields for all of them.

use crate::http_client::HttpClientConfig;
use crate::job_options::JobOptions;
use crate::job_settings::JobSettings;
use crate::labels::Labels;
use crate::networks::Networks;
use crate::otlp::{Conversion, Otlp};
use crate::relabel::shaping::Shaping;
use crate::relabel::{Attachment, Rules};
use crate::routing::Routing;
use crate::series_limits::SeriesLimits;
use crate::settings::{
    CompressionChoice, EndpointConfig, ProtobufMessage, QueueConfig, ScrapeRules, StartAt,
};
use std::any::Any;
use std::sync::{Arc, LazyLock};

fn attached<T: Any>(rules: &Rules) -> Option<&T> {
    (rules.attached.as_deref()? as &dyn Any).downcast_ref()
}

fn change<T: Attachment + Clone + Default + Eq>(rules: &mut Rules, edit: impl FnOnce(&mut T)) {
    let mut value = attached::<T>(rules).cloned().unwrap_or_default();
    edit(&mut value);
    rules.attached = (value != T::default()).then(|| Arc::new(value) as _);
}

#[doc(hidden)]
impl ScrapeRules {
    pub fn settings(&self) -> &JobSettings {
        static NONE: LazyLock<JobSettings> = LazyLock::new(JobSettings::default);
        attached(&self.metric_relabel_configs).unwrap_or(&NONE)
    }

    #[must_use]
    pub fn with_settings(mut self, edit: impl FnOnce(&mut JobSettings)) -> Self {
        change(&mut self.metric_relabel_configs, edit);
        self
    }

    pub fn series_limits(&self) -> SeriesLimits {
        self.settings().series_limits
    }

    pub fn options(&self) -> &JobOptions {
        &self.settings().options
    }
}

/// The settings of one `remote_write` entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The key under which the endpoint's log position is saved: `name` if set, else the URL
    /// without credentials plus the tenant header (`X-Scope-OrgID`).
    pub identity: String,
    /// Other identities under which the endpoint may still have a saved log position and log
    /// records: `former_names`, and for a named endpoint the identity it would have without a name.
    pub former_identities: Vec<String>,
    /// `start_at`, default now.
    pub start_at: StartAt,
    /// The receiver's URL.
    pub url: String,
    /// Extra headers, in file order.
    pub headers: Vec<(String, String)>,
    /// Credentials, TLS and proxy.
    pub http_client: Arc<HttpClientConfig>,
    /// `failed_request_logging`, default false.
    pub failed_request_logging: bool,
    /// `remote_timeout`, default 30s: the timeout of one request.
    pub remote_timeout_ms: u64,
    /// The rules applied to each series before it is sent.
    pub write_relabel_configs: Rules,
    /// `global.external_labels`. Each is added to series that lack that label, before write
    /// relabelling.
    pub external_labels: Labels,
    /// The remote write protocol version (`protobuf_message`), default 1.0.
    pub protobuf_message: ProtobufMessage,
    /// `compression`, default auto.
    pub compression: CompressionChoice,
    /// `send_exemplars`, default false.
    pub send_exemplars: bool,
    /// `send_native_histograms`, default false. Remote write 2.0 always sends them.
    pub send_native_histograms: bool,
    /// `metadata_config.send`, default true.
    pub send_metadata: bool,
    /// `metadata_config.send_interval`, default 1m.
    pub metadata_interval_ms: u64,
    /// Batching, concurrency and retries, from `queue_config`.
    pub queue: QueueConfig,
    /// The networks that connections may reach. `None` allows all.
    pub networks: Option<Arc<Networks>>,
}

/// The fields of `EndpointConfig` that `Endpoint` does not have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct EndpointSettings {
    routing: Routing,
    shaping: Option<Arc<Shaping>>,
    otlp: Option<Otlp>,
    conversion: Conversion,
    former_names: Vec<String>,
}

/// Defines both conversions, so that a field that is in neither list does not compile.
macro_rules! conversions {
    (released: $($released:ident)*, attached: $($attached:ident)*) => {
        #[doc(hidden)]
        impl From<&Endpoint> for EndpointConfig {
            fn from(endpoint: &Endpoint) -> Self {
                let settings = endpoint.settings();
                Self {
                    write_relabel_configs: endpoint.write_relabel_configs.alone(),
                    $($released: Clone::clone(&endpoint.$released),)*
                    $($attached: Clone::clone(&settings.$attached),)*
                }
            }
        }

        #[doc(hidden)]
        impl From<&EndpointConfig> for Endpoint {
            fn from(config: &EndpointConfig) -> Self {
                let mut write_relabel_configs = config.write_relabel_configs.clone();
                change(&mut write_relabel_configs, |settings: &mut EndpointSettings| {
                    $(settings.$attached = Clone::clone(&config.$attached);)*
                });
                Self {
                    write_relabel_configs,
                    $($released: Clone::clone(&config.$released),)*
                }
            }
        }
    };
}

conversions! {
    released: identity former_identities start_at url headers http_client failed_request_logging
        remote_timeout_ms external_labels protobuf_message compression send_exemplars
        send_native_histograms send_metadata metadata_interval_ms queue networks,
    attached: routing shaping otlp conversion former_names
}

impl EndpointConfig {
    /// Converts the endpoints of a parsed configuration.
    pub fn of_all(endpoints: &[Arc<Endpoint>]) -> Vec<Arc<Self>> {
        let convert = |endpoint: &Arc<Endpoint>| Arc::new(Self::from(&**endpoint));
        endpoints.iter().map(convert).collect()
    }
}

impl Endpoint {
    /// The URL as it may be shown: without user name, password and query.
    pub fn display_url(&self) -> String {
        EndpointConfig::from(self).display_url()
    }
}

#[doc(hidden)]
impl Endpoint {
    /// Converts endpoints for a parsed configuration.
    pub fn of_all(endpoints: &[Arc<EndpointConfig>]) -> Vec<Arc<Self>> {
        let convert = |config: &Arc<EndpointConfig>| Arc::new(Self::from(&**config));
        endpoints.iter().map(convert).collect()
    }

    fn settings(&self) -> &EndpointSettings {
        static NONE: LazyLock<EndpointSettings> = LazyLock::new(EndpointSettings::default);
        attached(&self.write_relabel_configs).unwrap_or(&NONE)
    }

    pub fn otlp(&self) -> Option<Otlp> {
        self.settings().otlp
    }

    pub fn routing(&self) -> &Routing {
        &self.settings().routing
    }

    pub fn shaping(&self) -> Option<&Arc<Shaping>> {
        self.settings().shaping.as_ref()
    }
}

#[doc(hidden)]
impl Rules {
    /// The rules without settings, so that they equal the same rules of any other job.
    #[must_use]
    pub fn alone(&self) -> Self {
        let mut rules = self.clone();
        rules.attached = None;
        rules
    }

    /// For `relabel_configs`: how often their job's capacity for large targets is halved, because
    /// its configuration has many jobs.
    pub fn capacity_halvings(&self) -> u32 {
        attached(self).copied().unwrap_or(0)
    }

    pub fn set_capacity_halvings(&mut self, halvings: u32) {
        change(self, |attached| *attached = halvings);
    }

    #[deprecated(note = "use `Endpoint::shaping`")]
    pub fn shaping(&self) -> Option<&Arc<Shaping>> {
        attached::<EndpointSettings>(self)?.shaping.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_count_in_comparisons_and_survive_a_callers_copy() {
        let limited = |limit| {
            ScrapeRules::default()
                .with_settings(|settings| settings.series_limits.per_target = limit)
        };
        assert_eq!(limited(0), ScrapeRules::default());
        assert_eq!(limited(1), limited(1));
        assert!(limited(1) != limited(2) && limited(1) != limited(0));
        let copy = ScrapeRules {
            sample_limit: 9,
            ..limited(1)
        };
        let copy = copy.with_settings(|settings| settings.options.no_stale_markers = true);
        assert_eq!(copy.series_limits().per_target, 1);
        assert_eq!(copy.metric_relabel_configs.alone(), Rules::default());
    }
}
