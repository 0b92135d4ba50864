//! Re-exports the items for configuration, discovery and targets that earlier releases made public.

/// The released items of `ringscrape_model::labels`.
pub mod labels {
    pub use ringscrape_model::labels::{Labels, LabelsBuilder, Value};
}

/// The released items of `ringscrape_model::relabel`.
pub mod relabel {
    pub use ringscrape_model::relabel::{
        Action, RuleConfig, RuleError, Rules, Verdict, with_regex_bytes_max,
    };
}

/// The released items of `ringscrape_client`.
pub mod client {
    pub use ringscrape_client::{Client, Failure, Request, Response, aws_region, escape, rustls};

    /// The released items of `ringscrape_client::check`.
    pub mod check {
        pub use ringscrape_client::check::problems;
    }

    /// The released items of `ringscrape_client::credentials`.
    pub mod credentials {
        pub use ringscrape_client::credentials::{
            Credentials, Field, basic, keeps_secrets, user_of,
        };
    }

    /// The released items of `ringscrape_client::explain`.
    pub mod explain {
        pub use ringscrape_client::explain::{
            causes, proxy_refusal, tls_complaint, tls_error, unauthorized, with_tls_names,
        };
    }

    /// The released items of `ringscrape_client::pem`.
    pub mod pem {
        pub use ringscrape_client::pem::{certificates, private_key, roots, system_authorities};
    }

    /// The released items of `ringscrape_client::proxy`.
    pub mod proxy {
        pub use ringscrape_client::proxy::{Proxies, Proxy, ProxyKind};
    }

    /// The released items of `ringscrape_client::reach`.
    pub mod reach {
        pub use ringscrape_client::reach::{check, refusal};
    }

    /// The released items of `ringscrape_client::signatures`.
    pub mod signatures {
        pub use ringscrape_client::signatures::{OracleKey, sign_for_ovhcloud};
    }

    /// The released items of `ringscrape_client::tls`.
    pub mod tls {
        pub use ringscrape_client::tls::{Tls, provider, server_name};
    }

    /// The released items of `ringscrape_client::verify`.
    pub mod verify {
        pub use ringscrape_client::verify::{AnyCertificate, provider};
    }

    /// The released items of `ringscrape_client::xml`.
    pub mod xml {
        pub use ringscrape_client::xml::{parse, text};
    }
}

/// The released items of `ringscrape_config`.
pub mod config {
    pub use ringscrape_config::{
        CUSTOM_BUCKETS_SCHEMA, CompressionChoice, Config, ConfigError, Endpoint, Features,
        FileSdConfig, Global, HttpSdConfig, InstanceConfig, KeyLabels, NATIVE_SCHEMAS, Problem,
        ProtobufMessage, QueueConfig, ScrapeConfig, ScrapeProtocol, ScrapeRules, StartAt,
        StartTimestamps, StaticConfig, cost, endpoint_hash, files_matching, format_duration,
        parse_duration_ms, parse_size_bytes, read_instance, read_web, reference, settings_hash,
    };

    /// The released items of `ringscrape_config::model`.
    pub mod model {
        pub use ringscrape_config::model::{
            CUSTOM_BUCKETS_SCHEMA, CompressionChoice, Config, Endpoint, FileSdConfig, HttpSdConfig,
            KeyLabels, NATIVE_SCHEMAS, ProtobufMessage, QueueConfig, ScrapeConfig, ScrapeProtocol,
            ScrapeRules, StartAt, StartTimestamps, StaticConfig,
        };
    }

    /// The released items of `ringscrape_config::remote_write`.
    pub mod remote_write {
        pub use ringscrape_config::remote_write::{identity, succeed};
    }

    /// The released items of `ringscrape_config::scraping_service`.
    pub mod scraping_service {
        pub use ringscrape_config::scraping_service::{
            ConsulSettings, EtcdSettings, EtcdTls, InstanceLimits, Network, Networks,
            ServiceSettings, StoreKind, StoreSettings,
        };
    }

    /// The released items of `ringscrape_config::sd`.
    pub mod sd {
        pub use ringscrape_config::sd::{
            Check, FILTERS, Http, Key, MONITORS, REQUIRED, Schema, SdConfig, Settings, Type,
            is_secret_key, key, port, refresh_interval, register,
        };
    }

    /// The released items of `ringscrape_config::text`.
    pub mod text {
        pub use ringscrape_config::text::decode;
    }

    /// The released items of `ringscrape_config::web_settings`.
    pub mod web_settings {
        pub use ringscrape_config::web_settings::{
            ClientAuth, Pem, TlsSettings, TlsVersion, WebSettings,
        };
    }

    /// The released items of `ringscrape_config::yaml`.
    pub mod yaml {
        pub use ringscrape_config::yaml::{At, Entry, Node, Value, parse};
    }
}

/// The released items of `ringscrape_discovery`.
pub mod discovery {
    pub use ringscrape_discovery::{
        Counters, Discovery, JobUpdate, SourceStatus, State, Status, TargetGroup, check_files,
        find_all_once, find_once, reference, register,
    };

    pub use crate::discovery_kinds::register_kinds;

    /// The released items of `ringscrape_discovery::metrics`.
    pub mod metrics {
        pub use ringscrape_discovery::metrics::{COMMON, Counters, Metric, MetricType, Sample};
    }

    /// The released items of `ringscrape_discovery::prelude`.
    pub mod prelude {
        pub use ringscrape_discovery::prelude::{
            AbortOnDrop, Answer, Api, Arc, Backoff, BoxFuture, Check, Client, Duration, Error,
            FILTERS, Http, HttpClientConfig, Json, Key, Kind, Labels, Metric, Next, PAGES_MAX,
            REQUIRED, Request, Response, Result, Schema, Secret, Settings, Source, Target,
            TargetGroup, Type, Value, concurrently, escape, group, host_port, json, key, lock,
            port, refresh_interval, sanitize,
        };
    }
}

/// The released items of `ringscrape_target`.
pub mod target {
    pub use ringscrape_target::{
        Discovered, FAILED_KEPT_MAX, FailedTarget, Histograms, JobTargets, LabelWriter, Object,
        ObjectList, ObjectTarget, Progress, Target, TargetCache, TargetGroup, TargetUrl, targets,
    };

    /// The former name of [`TargetCache`].
    #[deprecated = "renamed to `TargetCache`"]
    pub type Known = TargetCache;

    /// The released items of `ringscrape_target::explain`.
    pub mod explain {
        pub use ringscrape_target::explain::Step;
    }

    /// The released items of `ringscrape_target::groups`.
    pub mod groups {
        pub use ringscrape_target::groups::{
            ParsedGroups, TargetGroup, addresses, from_json, from_yaml,
        };
    }
}
