//! Benchmark entry points that run puts and list requests without HTTP or a store.

use super::changes::{self, Operation, RequestedChange};
use super::jobs::JobIndex;
use super::lists::{self, ListQuery};
use super::{Access, Service, Validate, responses};
use axum::body::HttpBody;
use ringscrape_store::{Change, Condition, Configs, StoreHandle, StoreState};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// State kept between benchmark requests.
#[derive(Debug)]
pub struct Requests {
    service: Service,
    index: JobIndex,
}

impl Requests {
    /// Starts with an empty store.
    pub fn new(rules: Arc<dyn Validate>) -> Self {
        let (requests, _) = mpsc::channel(1);
        let (_, state) = watch::channel(StoreState::default());
        let service = Service {
            store: StoreHandle {
                requests,
                state,
                kind: "none",
                counters: Arc::default(),
            },
            rules,
            access: Arc::new(Access::default()),
            is_readable: true,
            is_embedded: false,
            config_bytes_max: u64::MAX,
            configs_max: 0,
        };
        Self {
            service,
            index: JobIndex::default(),
        }
    }

    /// The changes for the store, or `None` if the put is refused.
    pub fn put(&mut self, configs: &Configs, name: &str, text: String) -> Option<Vec<Change>> {
        let wanted = [RequestedChange {
            name: name.into(),
            operation: Operation::Put {
                text: text.into(),
                managed_by: None,
            },
            condition: Condition::None,
        }];
        let faults = changes::check(&wanted, configs, &mut self.index, &self.service);
        let changes = || changes::for_store(&wanted, configs, "trial", 0);
        faults.is_empty().then(changes)
    }
}

/// Builds the response that lists all names, and returns its size in bytes.
pub fn list(configs: &Configs) -> u64 {
    let response = responses::data(&lists::all_names(configs));
    response.body().size_hint().lower()
}

/// Builds the first detailed page, optionally with contents, and returns its size in bytes.
pub fn page(configs: &Configs, limit: usize, has_contents: bool) -> u64 {
    let parameters = HashMap::from([
        ("limit".to_owned(), limit.to_string()),
        ("contents".to_owned(), has_contents.to_string()),
    ]);
    let page = ListQuery::parse(&parameters)
        .ok()
        .flatten()
        .unwrap_or_default();
    let response = responses::data(&lists::page(configs, &page));
    response.body().size_hint().lower()
}
