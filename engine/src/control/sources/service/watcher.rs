//! Follows the store through its watch and periodic listings, and yields parsed configurations to
//! apply.
//!
//! Parsing 10,000 configurations would stall the control loop. They are parsed on a blocking
//! thread, and the loop finds the results in the parser's cache.

use super::order::{ListingAction, RevisionOrder};
use super::{Service, interval};
use crate::task;
use ringscrape_service::claims::difference;
use ringscrape_service::reader::Reader;
use ringscrape_store::Configs;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::{error, warn};

/// The state of watching and periodically listing a store.
#[derive(Debug)]
pub(super) struct StoreWatcher {
    pub(super) next_listing: Instant,
    /// Receives the result of the running request to list all configurations, if there is one.
    listing: Option<oneshot::Receiver<Arc<Configs>>>,
    /// Decides by revision whether a listing or a change reported by the watch is newer.
    order: RevisionOrder,
    /// The update whose configurations are being parsed. Later events wait for it.
    parsing: Option<oneshot::Receiver<StoreUpdate>>,
    /// The configurations that were last applied.
    pub(super) in_force: Arc<Configs>,
    has_store_ended: bool,
}

#[derive(Debug)]
pub(super) enum StoreEvent {
    Changed,
    Listed(Arc<Configs>),
    ListingFailed,
}

/// An update from the store, with all configurations parsed.
#[derive(Debug)]
pub(in crate::control) struct StoreUpdate {
    /// The configurations to apply; `None` keeps the present ones.
    pub(super) configs: Option<Arc<Configs>>,
    /// Whether the update comes from the store itself and not from the cache on disk.
    pub(super) is_from_store: bool,
    /// Whether the update is the result of a periodic listing of all configurations, even a failed
    /// one.
    pub(in crate::control) is_from_listing: bool,
}

impl StoreWatcher {
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            next_listing: Instant::now() + interval,
            listing: None,
            order: RevisionOrder::default(),
            parsing: None,
            in_force: Arc::default(),
            has_store_ended: false,
        }
    }
}

impl Service {
    /// Waits for the next update; never completes without a service. Cancel safe.
    pub(in crate::control) async fn next(service: &mut Option<Self>) -> StoreUpdate {
        let Some(service) = service else {
            return std::future::pending().await;
        };
        loop {
            let watcher = &mut service.watcher;
            let is_reading = watcher.parsing.is_some();
            let read = async {
                match &mut watcher.parsing {
                    Some(reading) => reading.await,
                    None => std::future::pending().await,
                }
            };
            let listed = async {
                match &mut watcher.listing {
                    Some(listing) => listing.await.ok(),
                    None => std::future::pending().await,
                }
            };
            let event = tokio::select! {
                read = read => {
                    watcher.parsing = None;
                    match read {
                        Ok(stored) => return stored,
                        Err(reason) => {
                            error!(%reason, "BUG: cannot parse stored configurations; keeping old ones");
                            continue;
                        }
                    }
                }
                changed = service.store.state.changed(),
                    if !is_reading && !watcher.has_store_ended =>
                {
                    match changed {
                        Ok(()) => StoreEvent::Changed,
                        Err(_) => {
                            watcher.has_store_ended = true;
                            continue;
                        }
                    }
                }
                listed = listed, if !is_reading => {
                    watcher.listing = None;
                    listed.map_or(StoreEvent::ListingFailed, StoreEvent::Listed)
                }
                () = tokio::time::sleep_until(watcher.next_listing) => {
                    watcher.next_listing = Instant::now() + interval(&service.settings);
                    service.start_listing();
                    continue;
                }
            };
            service.handle(event);
        }
    }

    /// The initial update: the store's state at startup, which may come from the cache on disk.
    pub(in crate::control) async fn initial_update(
        service: &mut Option<Self>,
    ) -> Option<StoreUpdate> {
        let service = service.as_mut()?;
        service.handle(StoreEvent::Changed);
        service.watcher.parsing.take()?.await.ok()
    }

    /// Decides which configurations to apply, and starts parsing them.
    pub(super) fn handle(&mut self, event: StoreEvent) {
        let stored = self.select_update(event);
        let in_force = self.watcher.in_force.clone();
        let reader = self.catalog.reader().clone();
        self.watcher.parsing = Some(crate::task::blocking(move || {
            if let Some(configs) = &stored.configs {
                parse_changed(&reader, &in_force, configs);
            }
            stored
        }));
    }

    fn select_update(&mut self, event: StoreEvent) -> StoreUpdate {
        let watcher = &mut self.watcher;
        match event {
            StoreEvent::Changed => {
                let state = self.store.state.borrow_and_update();
                let is_newer = watcher.order.accepts_change(state.configs.revision);
                StoreUpdate {
                    configs: is_newer.then(|| state.configs.clone()),
                    is_from_store: state.is_connected || state.is_waiting_for_members,
                    is_from_listing: false,
                }
            }
            StoreEvent::Listed(listed) => {
                let in_force = self.catalog.revision();
                let configs = match watcher.order.judge_listing(listed.revision, in_force) {
                    ListingAction::Apply => Some(listed),
                    ListingAction::RevertToWatch => Some(self.store.state.borrow().configs.clone()),
                    ListingAction::Ignore => None,
                };
                StoreUpdate {
                    configs,
                    is_from_store: true,
                    is_from_listing: true,
                }
            }
            StoreEvent::ListingFailed => StoreUpdate {
                configs: None,
                is_from_store: false,
                is_from_listing: true,
            },
        }
    }

    /// Starts listing all stored configurations, unless a listing is already under way.
    fn start_listing(&mut self) {
        if self.watcher.listing.is_some() {
            return;
        }
        let store = self.store.clone();
        let timeout_ms = self.settings.reshard_timeout_ms;
        let (reply, listing) = oneshot::channel();
        self.watcher.listing = Some(listing);
        task::spawn(async move {
            let read = store.read();
            let result = match timeout_ms {
                0 => read.await.map_err(|error| error.to_string()),
                limit => match tokio::time::timeout(Duration::from_millis(limit), read).await {
                    Ok(result) => result.map_err(|error| error.to_string()),
                    Err(_) => Err(format!("no response within {limit} ms")),
                },
            };
            match result {
                // Ignore a send error: the channel is closed only if the process is stopping.
                Ok(configs) => drop(reply.send(configs)),
                Err(reason) => warn!(
                    reason,
                    "cannot list the stored configurations; keeping the current ones"
                ),
            }
        });
    }
}

/// Parses the new and changed configurations into the reader's cache.
pub(super) fn parse_changed(reader: &Reader, before: &Configs, now: &Configs) {
    for (name, stored) in difference(&before.by_name, &now.by_name, Arc::ptr_eq).fresh {
        let _ = reader.take(name, &stored.text);
    }
}
