//! etcd backend: implements the key-value reads, transactions and watch over the HTTP gateway of
//! etcd 3.4 or later.

mod client;
mod watch;
mod wire;

use crate::kv::keys::Keys;
use crate::kv::protocol::{
    Boxed, Check, Failure, Limits, Listing, Observer, Operation, Reply, Retry, Server,
    VersionedValue,
};
use client::Client;
use ringscrape_config::scraping_service::EtcdSettings;
use serde_json::{Value, json};
use wire::{Number, Range, Txn, prefix_end};

const PAGE_KEYS: u64 = 512;
/// By default etcd allows 128 operations and 1.5 MiB per transaction. The size of a single change
/// is left for etcd to check.
const LIMITS: Limits = Limits {
    changes: 120,
    bytes: 1_000_000,
    change_bytes: usize::MAX,
};

pub(super) struct Etcd {
    client: Client,
    keys: Keys,
}

/// All keys read at one revision, and the ID of the etcd cluster that they came from.
struct Snapshot {
    cluster_id: Number,
    listing: Listing,
}

impl Etcd {
    pub(super) fn new(settings: &EtcdSettings, prefix: &str) -> Result<Self, String> {
        Ok(Self {
            client: Client::new(settings)?,
            keys: Keys::new(prefix),
        })
    }

    /// Reads all keys in pages, at the revision of the first page.
    async fn snapshot(&self) -> Result<Snapshot, Failure> {
        let prefix = self.keys.prefix.as_bytes();
        let mut from = prefix.to_vec();
        let end = prefix_end(prefix);
        let mut listing = Listing::default();
        let mut limit = PAGE_KEYS;
        loop {
            let request = wire::page(&from, &end, listing.configs.revision, limit);
            let page: Range = match self.client.call("kv/range", &request, Retry::Always).await {
                Ok(body) => wire::decode(&body)?,
                Err(Failure::TooLarge(_)) if limit > 1 => {
                    limit = (limit / 4).max(1);
                    continue;
                }
                Err(Failure::Compacted) => {
                    listing = Listing::default();
                    from = prefix.to_vec();
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            if listing.configs.revision == 0 {
                listing.configs.revision = page.header.revision.0;
            }
            for kv in &page.kvs {
                listing.put(self.keys.read(&kv.key.0), &kv.value.0, kv.mod_revision.0);
            }
            match page.kvs.last() {
                Some(last) if page.more => from = [&last.key.0[..], &[0]].concat(),
                _ => {
                    return Ok(Snapshot {
                        cluster_id: page.header.cluster_id,
                        listing,
                    });
                }
            }
        }
    }

    fn comparisons(&self, check: &Check) -> Vec<Value> {
        match check {
            Check::At(key, revision) => vec![wire::is_at(key.as_bytes(), *revision)],
            Check::NoPutSince(revision) => {
                let prefix = self.keys.prefix.as_bytes();
                let reserved = self.keys.reserved().into_bytes();
                let after_reserved = prefix_end(&reserved);
                let end = prefix_end(prefix);
                vec![
                    wire::is_unwritten_since(prefix, &reserved, *revision),
                    wire::is_unwritten_since(&after_reserved, &end, *revision),
                ]
            }
        }
    }

    async fn txn(
        &self,
        compare: Vec<Value>,
        success: Vec<Value>,
        retry: Retry,
    ) -> Result<Txn, Failure> {
        let request = json!({"compare": compare, "success": success});
        wire::decode(&self.client.call("kv/txn", &request, retry).await?)
    }
}

impl Server for Etcd {
    fn kind(&self) -> &'static str {
        "etcd"
    }

    fn keys(&self) -> &Keys {
        &self.keys
    }

    fn limits(&self) -> Limits {
        LIMITS
    }

    fn list(&self) -> Reply<'_, Listing> {
        Box::pin(async { Ok(self.snapshot().await?.listing) })
    }

    fn get<'a>(&'a self, keys: &'a [String]) -> Reply<'a, (u64, Vec<Option<VersionedValue>>)> {
        let reads = keys.iter().map(|key| wire::get(key.as_bytes())).collect();
        Box::pin(async move {
            let txn = self.txn(Vec::new(), reads, Retry::Always).await?;
            if txn.responses.len() != keys.len() {
                return Err(Failure::OutcomeUnknown(
                    "etcd did not return a result for every key".to_owned(),
                ));
            }
            let found = txn.responses.into_iter().map(|mut part| {
                let kv = part.response_range.kvs.pop()?;
                Some(VersionedValue {
                    value: kv.value.0,
                    revision: kv.mod_revision.0,
                })
            });
            Ok((txn.header.revision.0, found.collect()))
        })
    }

    fn commit<'a>(
        &'a self,
        checks: &'a [Check],
        operations: &'a [Operation],
        retry: Retry,
    ) -> Reply<'a, Option<u64>> {
        let compare = checks
            .iter()
            .flat_map(|check| self.comparisons(check))
            .collect();
        let success = operations.iter().map(wire::operation).collect();
        Box::pin(async move {
            match self.txn(compare, success, retry).await {
                Ok(txn) => Ok(txn.succeeded.then_some(txn.header.revision.0)),
                Err(Failure::TooLarge(text)) => Err(Failure::TooLarge(format!(
                    "{text}: etcd allows at most 1.5 MB per configuration"
                ))),
                Err(failure) => Err(failure),
            }
        })
    }

    fn watch<'a>(&'a self, observer: &'a Observer) -> Boxed<'a, ()> {
        Box::pin(self.watch_for_ever(observer))
    }
}
