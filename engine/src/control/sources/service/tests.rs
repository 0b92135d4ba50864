//! Tests how the control loop follows a store's changes and listings.

use super::watcher::StoreEvent;
use super::*;
use ringscrape_service::reader::READ_HERE;
use ringscrape_store::{Configs, Request, StoreCounters, StoreError, StoreState, StoredConfig};
use std::path::Path;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

const FILE: &str = "scraping_service: {enabled: true, kvstore: {store: local}}";

struct Store {
    state: watch::Sender<StoreState>,
    requests: mpsc::Receiver<Request>,
}

fn start() -> (Store, Option<Service>) {
    let config = Config::parse(Path::new("/r.yml"), FILE, &|_| None).unwrap();
    let settings = config.scraping_service.clone().unwrap();
    let (state, known) = watch::channel(StoreState::default());
    let (sender, requests) = mpsc::channel(1);
    let handle = StoreHandle {
        requests: sender,
        state: known,
        kind: "local",
        counters: Arc::new(StoreCounters::default()),
    };
    let service = Service::new(&config, settings, handle).unwrap();
    (Store { state, requests }, Some(service))
}

fn configs(revision: u64, names: &[&str]) -> Arc<Configs> {
    let stored = |name: &&str| {
        let text = format!("scrape_configs: [{{job_name: {name}}}]");
        StoredConfig::new(name, &text, revision)
    };
    Arc::new(Configs::new(revision, names.iter().map(stored).collect()))
}

impl Store {
    fn publish(&self, configs: Arc<Configs>, is_connected: bool) {
        self.state.send_replace(StoreState {
            configs,
            is_connected,
            is_waiting_for_members: false,
            last_error: String::new(),
        });
    }
}

/// Applies an event and returns the names of the configurations now applied.
async fn run(service: &mut Option<Service>, event: StoreEvent) -> String {
    service.as_mut().unwrap().handle(event);
    let stored = Service::next(service).await;
    let service = service.as_mut().unwrap();
    service.apply_update(&stored);
    let names: Vec<&str> = service.catalog.known().keys().map(|name| &**name).collect();
    names.join(" ")
}

#[tokio::test]
async fn a_listing_and_the_watch_do_not_undo_what_the_other_has_told() {
    let (store, mut service) = start();
    let taken = run(&mut service, StoreEvent::Listed(configs(100, &["x"]))).await;
    assert_eq!(taken, "x", "the first of all");
    // A change from another member that does not raise the highest revision.
    store.publish(configs(100, &["x", "y"]), true);
    assert_eq!(run(&mut service, StoreEvent::Changed).await, "x y");
    let taken = run(&mut service, StoreEvent::Listed(configs(100, &["x"]))).await;
    assert_eq!(taken, "x y", "read before the change");
    let taken = run(&mut service, StoreEvent::Listed(configs(104, &["z"]))).await;
    assert_eq!(taken, "z", "ahead of the watch");
    store.publish(configs(102, &["y"]), true);
    assert_eq!(run(&mut service, StoreEvent::Changed).await, "z");
    assert_eq!(run(&mut service, StoreEvent::ListingFailed).await, "z");
    store.publish(configs(3, &["new"]), true);
    assert_eq!(
        run(&mut service, StoreEvent::Changed).await,
        "new",
        "begun anew"
    );
}

#[tokio::test]
async fn a_store_has_answered_when_it_says_what_it_holds_by_now() {
    let (store, mut service) = start();
    let has_responded = |service: &Option<Service>| service.as_ref().unwrap().has_responded();
    store.publish(configs(5, &["x"]), false);
    run(&mut service, StoreEvent::Changed).await;
    run(&mut service, StoreEvent::ListingFailed).await;
    assert!(!has_responded(&service), "known from the disk only");
    store.publish(configs(5, &["x"]), true);
    run(&mut service, StoreEvent::Changed).await;
    assert!(has_responded(&service));
    store.publish(configs(5, &["x"]), false);
    run(&mut service, StoreEvent::Changed).await;
    assert!(has_responded(&service), "once for all");
    let (_store, mut service) = start();
    run(&mut service, StoreEvent::Listed(configs(0, &[]))).await;
    assert!(has_responded(&service));
}

#[tokio::test]
async fn a_failed_listing_is_an_update_too() {
    let (mut store, mut service) = start();
    service.as_mut().unwrap().watcher.next_listing = Instant::now();
    let refused = async {
        match store.requests.recv().await.unwrap() {
            Request::Read(reply) => {
                let error = StoreError::NotConnected("away".to_owned());
                reply.send(Err(error)).unwrap();
            }
            other => panic!("{other:?}"),
        }
    };
    let patience = Duration::from_secs(30);
    let next = tokio::time::timeout(patience, Service::next(&mut service));
    let (next, ()) = tokio::join!(next, refused);
    let next = next.unwrap();
    assert!(next.is_from_listing && !next.is_from_store && next.configs.is_none());
}

#[tokio::test]
async fn texts_are_read_on_another_thread_than_the_control_loops() {
    let names: Vec<String> = (0..500).map(|n| format!("c{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let (store, mut service) = start();
    store.publish(configs(1, &names[..100]), true);
    let known = Service::initial_update(&mut service).await.unwrap();
    assert_eq!(service.as_mut().unwrap().apply_update(&known).len(), 100);
    store.publish(configs(2, &names[..300]), true);
    let watched = Service::next(&mut service).await;
    assert_eq!(service.as_mut().unwrap().apply_update(&watched).len(), 200);
    run(&mut service, StoreEvent::Listed(configs(3, &names))).await;
    // Reload with a file whose job name conflicts with one stored configuration.
    let mut service = service.unwrap();
    let file = format!("{FILE}\nscrape_configs: [{{job_name: c7}}]");
    let config = Config::parse(Path::new("/r.yml"), &file, &|_| None).unwrap();
    let texts = service.snapshot();
    let reading = tokio::task::spawn_blocking(move || ReloadedService::read(&config, Some(texts)));
    let fresh = reading.await.unwrap().unwrap();
    let runs = |service: &Service| {
        let running = service
            .catalog
            .known()
            .values()
            .filter_map(CatalogEntry::running);
        running.count()
    };
    assert_eq!(runs(&service), 500);
    let former = ReloadedService::apply(fresh, Some(&mut service)).unwrap();
    assert_eq!(runs(&service), 499);
    ReloadedService::apply(former, Some(&mut service)).unwrap();
    assert_eq!(runs(&service), 500);
    assert_eq!(READ_HERE.get(), 0);
}
