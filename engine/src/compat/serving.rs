//! Re-exports the items for the scraping service, metrics and API that earlier releases made
//! public.

/// The released items of `ringscrape_service`.
pub mod service {

    /// The released items of `ringscrape_service::apply`.
    pub mod apply {
        pub use ringscrape_service::apply::{Catalog, CatalogEntry};

        /// The former name of [`CatalogEntry`].
        #[deprecated = "renamed to `CatalogEntry`"]
        pub type Known = CatalogEntry;
    }

    /// The released items of `ringscrape_service::claims`.
    pub mod claims {
        pub use ringscrape_service::claims::{Claims, Difference, difference};
    }

    /// The released items of `ringscrape_service::instance`.
    pub mod instance {
        pub use ringscrape_service::instance::{Instance, InstanceRules};
    }

    /// The released items of `ringscrape_service::reader`.
    pub mod reader {
        pub use ringscrape_service::reader::{READ_HERE, Read, Reader};
    }

    /// The released items of `ringscrape_service::settings`.
    pub mod settings {
        pub use ringscrape_service::settings::{
            ConsulSettings, EtcdSettings, EtcdTls, InstanceLimits, Network, Networks,
            ServiceSettings, StoreKind, StoreSettings,
        };
    }

    /// The released items of `ringscrape_service::status`.
    pub mod status {
        pub use ringscrape_service::status::{
            Applied, ConfigStatus, NodeConfig, NodeConfigs, across,
        };
    }

    /// The released items of `ringscrape_service::store`.
    pub mod store {
        pub use ringscrape_service::store::{
            Applied, Change, Condition, Configs, GossipLinks, Origin, Outcome, Request,
            StoreCounters, StoreError, StoreFigures, StoreHandle, StorePlace, StoreState,
            StoredConfig, earlier_unclustered_node, start, start_in_cluster, start_local,
        };
    }
}

/// The released items of `ringscrape_metrics`.
pub mod metrics {
    pub use ringscrape_metrics::{
        EndpointFigures, Exposition, Latency, ProcessFigures, ShardFigures, nofile_limits,
        raise_nofile_limit,
    };

    /// The released items of `ringscrape_metrics::cluster`.
    pub mod cluster {
        pub use ringscrape_metrics::cluster::{
            ClusterView, DriftVersion, DriftView, Flow, MemberState, MemberView, MoveView,
            NextChange,
        };
    }

    /// The released items of `ringscrape_metrics::endpoints`.
    pub mod endpoints {
        pub use ringscrape_metrics::endpoints::{EndpointParts, Speeds, by_identity, write};
    }

    /// The released items of `ringscrape_metrics::shards`.
    pub mod shards {
        pub use ringscrape_metrics::shards::{sum_by_name, write};
    }

    /// The released items of `ringscrape_metrics::table`.
    pub mod table {
        pub use ringscrape_metrics::table::{
            ACTIVE_SERIES, ALL, BUILD_INFO, CLUSTER_ALIVE, CLUSTER_CONTACT, CLUSTER_DEATHS,
            CLUSTER_DRIFT, CLUSTER_EXCHANGES, CLUSTER_HEAVY, CLUSTER_INFO, CLUSTER_ISOLATED,
            CLUSTER_JOINS_FAILED, CLUSTER_MINIMUM, CLUSTER_MOVED, CLUSTER_OWNED, CLUSTER_PEERS,
            CLUSTER_READY, CLUSTER_REFUSED, CLUSTER_REFUSED_TARGETS, CLUSTER_RX_BYTES,
            CLUSTER_RX_PACKETS, CLUSTER_SHARE, CLUSTER_SKEW, CLUSTER_STANDING_STILL,
            CLUSTER_STANDSTILLS, CLUSTER_STREAMS, CLUSTER_TX_BYTES, CLUSTER_TX_FAILED,
            CLUSTER_TX_PACKETS, CLUSTER_UNOWNED, CLUSTER_UNSCRAPED, CONFIG_STORE_BYTES,
            CONFIG_STORE_ENTRIES, CONFIG_STORE_FROM_DISK, CONFIG_STORE_LAST_SUCCESS,
            CONFIG_STORE_OPERATIONS, CONFIG_STORE_REVISION, CONFIG_STORE_UP, CONFIG_SUCCESS_TIME,
            CONFIG_SUCCESSFUL, CONFIGS_CREATED, CONFIGS_DELETED, CONFIGS_UPDATED,
            CONNECTIONS_OPENED, CPU_SECONDS, DUPLICATES, EXCEEDED_BODY_LIMIT,
            EXCEEDED_LABEL_LIMITS, EXCEEDED_SAMPLE_LIMIT, EXCEEDED_TARGET_LIMIT,
            FAILURE_LOG_LINES_LOST, HANDOVER_TARGETS, HIGHEST_TIMESTAMP, INTERVAL_LENGTH, IO_INFO,
            Kind, MATCH_SAMPLES, MAX_FDS, Metric, OPEN_FDS, OUT_OF_BOUNDS, OUT_OF_ORDER,
            POOL_DROPPED, POOL_EXCEEDED_LIMIT, POOL_FAILED, POOL_TARGETS, PROMETHEUS_BUILD_INFO,
            RESIDENT_BYTES, RW_ANSWER, RW_BYTES, RW_CAPACITY, RW_COMPRESSION, RW_DROPPED,
            RW_ENQUEUE_RETRIES, RW_EXEMPLARS, RW_FAILED, RW_HIGHEST, RW_HIGHEST_SENT, RW_IN_FLIGHT,
            RW_LAG, RW_LATENCY, RW_LEFT_BYTES, RW_LEFT_SAMPLES, RW_LEFT_SECONDS, RW_MESSAGE,
            RW_METADATA, RW_METADATA_FAILED, RW_PENDING, RW_REFUSED, RW_REQUESTS, RW_RESENT,
            RW_RETRIED, RW_SAMPLES, RW_SAMPLES_IN, RW_SEGMENT, RW_SERIES_REFUSED, RW_SHARDS,
            RW_SHARDS_DESIRED, RW_SHARDS_MAX, RW_SHARDS_MIN, SAMPLES, SAMPLES_DROPPED,
            SCRAPE_BYTES, SCRAPE_DURATION, SCRAPES, SD_FILE_ERRORS, SD_HTTP_FAILURES, SHARDS,
            SLOT_LATENESS, SLOTS_MISSED, STALE_MARKERS, START_TIME, SYNC_FAILED, SYNC_LENGTH,
            TABLE_BYTES, TAKEOVER_MISSED, TAKEOVER_SECONDS, WAL_BYTES, WAL_CAP_RATIO,
            WAL_CURSOR_FAILURES, WAL_DAMAGE, WAL_DAMAGE_BY_CAUSE, WAL_DISK_BYTES, WAL_FORMER,
            WAL_FORMER_UNREADABLE, WAL_LOST, WAL_NOT_DURABLE, WAL_RECORDS, WAL_REWRITTEN,
            WAL_SEGMENT, WAL_SEGMENTS, WAL_SYNC_SECONDS, WAL_SYNCS, WAL_TAIL_BYTES, WAL_THINNED,
            WAL_THINNED_BYTES, WAL_WRITE_ERRORS, WEB_CERTIFICATE_EXPIRY, WEB_CONFIG_SUCCESSFUL,
            WEB_CONFIG_TIME, WEB_CONNECTIONS, WEB_EVICTED, WEB_HANDSHAKES, WEB_UNAUTHORIZED,
        };
    }
}

/// The released items of `ringscrape_api`.
pub mod api {
    pub use ringscrape_api::{
        ApiOptions, DiscoveredJob, Health, JobView, ProcessStatus, Query, Readiness,
        TargetMetadata, TargetStatus, TargetsView, router,
    };

    /// The released items of `ringscrape_api::cluster`.
    pub mod cluster {
        pub use ringscrape_api::cluster::{
            AlloyPeer, AnswerView, ClusterView, DriftVersion, DriftView, EndpointView, Fleet, Flow,
            HealthView, JobTargets, MemberState, MemberView, MoveView, NextChange, NextOwner,
            OverviewView, OwnerView, OwnersView, RefusedView, TargetView, TargetsView, WhatIfNode,
            WhatIfView, WithoutView, refused_targets,
        };

        /// The released items of `ringscrape_api::cluster::moves`.
        pub mod moves {
            pub use ringscrape_api::cluster::moves::MoveLog;
        }

        /// The released items of `ringscrape_api::cluster::peers`.
        pub mod peers {
            pub use ringscrape_api::cluster::peers::{
                Answer, Answering, AskError, Mark, Peers, Question, answer, ask, statuses,
            };
        }

        /// The released items of `ringscrape_api::cluster::status`.
        pub mod status {
            pub use ringscrape_api::cluster::status::{
                Setup, count_targets, of_snapshot, unclustered,
            };
        }
    }

    /// The released items of `ringscrape_api::configs`.
    pub mod configs {
        pub use ringscrape_api::configs::{
            Access, Action, BatchRequest, BatchView, ChangeRequest, ChangeView, ConfigView,
            Counters, ErrorView, ListView, NamedError, OutcomeView, Service, Shared, Validate,
            check_syntax, without_secrets, yaml_text,
        };

        /// The released items of `ringscrape_api::configs::trial`.
        pub mod trial {
            pub use ringscrape_api::configs::trial::{Requests, list, page};
        }
    }
}
