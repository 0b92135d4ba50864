//! Starts the engine: locks the storage directory, starts all threads, and runs the control loop
//! until shutdown.

use crate::control::{
    Control, GossipHandle, Listeners, PushControl, Service, ShardLauncher, ShardScaling, Threads,
    WalSender, has_saved_fences,
};
use crate::gossip::{ClusterOptions, DirectoryLink, GOSSIP_MESSAGES_MAX, GossipThread, Place};
use crate::options::{EngineOptions, RunError};
use crate::server::Sites;
use crate::storage::{Storage, StorageError, WatchedFolder, destinations, former_wals};
use crate::{follow, task};
use ringscrape_config::Config;
use ringscrape_config::scraping_service::ServiceSettings;
use ringscrape_metrics::{nofile_limits, raise_nofile_limit};
use ringscrape_runtime::background::Background;
use ringscrape_shard::executor::Io;
use ringscrape_shard::internal::{Shared, StorageFolder, uring_refused_for};
use ringscrape_shard::memory;
use ringscrape_store::{GossipLinks, StorePlace};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tracing::{info, warn};

/// Sets the memory limit of the process, instead of finding it. Only the first call counts.
pub fn set_memory_limit(bytes: u64) {
    Shared::of_process().budget.set_limit(bytes);
}

/// A killed process has logged more than its rules have saved, and the WALs of another number of
/// shards are not read for aggregation later.
async fn catch_up_rules(path: &Path, shard_count: usize) {
    if Storage::shard_count(path).is_ok_and(|before| before != shard_count)
        && let Err(error) = WalSender::catch_up_rules(path, false, Duration::from_mins(1)).await
    {
        warn!(%error, "aggregation goes on from its checkpoints, without the scrapes since");
    }
}

/// Runs the engine until SIGTERM or SIGINT.
///
/// # Errors
/// The process could not start, or a shard has died.
pub fn run_engine(mut options: EngineOptions) -> Result<(), RunError> {
    memory::give_large_back();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| RunError::start("the control thread", &error))?;
    // A SIGHUP during the start must not end the process. It causes a reload afterwards.
    let hangup = task::block_on(&runtime, async { signal(SignalKind::hangup()) });
    let hangup = hangup.map_err(|error| RunError::start("signal handling", &error))?;
    crate::discovery_kinds::register_kinds();
    let shared = Shared::of_process();
    raise_nofile_limit();
    let scaling = ShardScaling::new(&options, options.shards_max, shared.clone());
    let shard_count = scaling.initial_count(has_saved_fences(&options.storage_path));
    let uring_refused = || uring_refused_for(scaling.max);
    let (io, refused) = match options.io {
        Some(Io::Uring) => match uring_refused() {
            None => (Io::Uring, None),
            Some(reason) => return Err(RunError::start("on io_uring", &reason)),
        },
        Some(Io::Epoll) => (Io::Epoll, None),
        None => uring_refused().map_or((Io::Uring, None), |reason| (Io::Epoll, Some(reason))),
    };
    let mut config = options.load_config()?;
    let sites = Sites::load(options.web_config_file.as_deref());
    let sites = sites.map_err(|reason| RunError::WebConfig { reason })?;
    task::block_on(&runtime, catch_up_rules(&options.storage_path, shard_count));
    let storage = Storage::lock(&options.storage_path)?;
    crate::storage::warn_of_prometheus_wal(storage.path());
    let implied = options.implied_cluster.take();
    let ring = crate::ring::open(&config, &mut options.cluster, implied, storage.path())?;
    let (ring, link) = ring.unzip();
    let network = Background::start("network");
    let network = network.map_err(|error| RunError::start("the network thread", &error))?;
    let result = task::block_on(&runtime, async {
        let listeners = listen_all(&options, &network)?;
        let address = listeners.api[0]
            .local_addr()
            .unwrap_or(options.listen_addresses[0]);
        let gossip = match options.cluster.clone() {
            Some(cluster) => Some(join(
                cluster,
                options.skips_crash_wait,
                storage.path(),
                address,
                link,
            )?),
            None => None,
        };
        if let (Some(ring), Some(GossipHandle { thread, .. })) = (ring, &gossip) {
            let _on_network = network.enter();
            task::spawn(ring.run(thread.name.to_string(), thread.gossip_address));
        }
        let service = match &config.scraping_service {
            Some(settings) => {
                let links = gossip.as_ref().map(GossipHandle::store_links);
                let _on_network = network.enter();
                Some(serve(&config, settings, &storage, links)?)
            }
            None => None,
        };
        // The service knows the file's endpoints as they are configured, as after a reload.
        let known =
            config.edit_endpoints(|endpoints| destinations::resume(storage.path(), endpoints));
        let is_holding = options.cluster.is_some() && has_saved_fences(storage.path());
        let former = former_wals(storage.path(), shard_count, is_holding)?.into();
        warn_of_few_files();
        let storage_path = storage.path().to_owned();
        let folder = WatchedFolder::new(storage);
        let pushing = PushControl::start(&options, shared)?;
        let for_pushes = pushing
            .as_ref()
            .map_or(0, |pushing| pushing.connections_max);
        sites.allow_for_pushes(for_pushes as usize / listeners.api.len());
        let launcher = ShardLauncher {
            push_connections: for_pushes,
            io,
            shared: shared.clone(),
            folder: folder.clone(),
        };
        let shards = launcher.start(&options, shard_count, former, || None)?;
        // Open the files that are there already. `claim` logs its errors.
        let _ = folder.claim();
        let watched = folder.watch();
        watched.map_err(|error| RunError::start("the storage thread", &error))?;
        let scheme = if sites.current().has_tls() {
            "https"
        } else {
            "http"
        };
        if let Some(reason) = &refused {
            info!("using epoll, since the shards have to do without io_uring: {reason}");
        }
        info!(
            version = env!("CARGO_PKG_VERSION"),
            shards = shard_count,
            io = io.as_str(),
            memory_limit = %shared.budget.limit(),
            api = %format_args!("{scheme}://{address}{}", options.mount.route_prefix()),
            storage = %options.storage_path.display(),
            config = %options.config_file.display(),
            "ringscrape starts"
        );
        if let Some(interval_ms) = options.reload_interval_ms {
            let file = options.config_file.clone();
            task::spawn(follow::reload_on_change(
                file,
                options.features,
                interval_ms,
            ));
        }
        let threads = Threads {
            network,
            shards: shards.with_inspector(options.shows_bodies),
            gossip,
            launcher,
            scaling,
            pushing,
        };
        Control::new(Arc::new(options), config, known, sites, threads, service)
            .run(listeners, hangup)
            .await?;
        match folder.samples_unwritten() {
            0 => Ok(()),
            samples => Err(RunError::Storage(StorageError::Io {
                action: "write the WAL in",
                path: storage_path,
                source: std::io::Error::other(format!("{samples} unsent samples are lost")),
            })),
        }
    });
    // Do not wait for blocking threads: a hung call must not delay the exit.
    runtime.shutdown_background();
    result
}

/// The listen backlog: how many connections may wait to be accepted.
const BACKLOG: u32 = 1024;

fn listen_all(options: &EngineOptions, network: &Background) -> Result<Listeners, RunError> {
    let api = options
        .listen_addresses
        .iter()
        .map(|address| listen(*address, network));
    let without_users = |address| {
        let sites = Sites::load(None).map_err(|reason| RunError::WebConfig { reason })?;
        listen(address, network).map(|listener| (listener, sites))
    };
    Ok(Listeners {
        api: api.collect::<Result<_, _>>()?,
        monitoring: options.monitoring_address.map(without_users).transpose()?,
    })
}

fn listen(address: SocketAddr, network: &Background) -> Result<TcpListener, RunError> {
    let _on_network = network.enter();
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    let listener = socket.and_then(|socket| {
        // This option only lets a restart have the port sooner.
        let _ = socket.set_reuseaddr(true);
        socket.bind(address)?;
        socket.listen(BACKLOG)
    });
    listener.map_err(|source| RunError::Listen { address, source })
}

/// Starts the gossip thread, which joins this node to the cluster.
fn join(
    options: ClusterOptions,
    skips_crash_wait: bool,
    storage_path: &Path,
    api_address: SocketAddr,
    link: Option<DirectoryLink>,
) -> Result<GossipHandle, RunError> {
    let (control, messages) = mpsc::channel(GOSSIP_MESSAGES_MAX);
    let loopback = control.downgrade();
    let place = Place {
        storage_path: storage_path.to_owned(),
        api_address,
    };
    let thread = GossipThread::start_with(options.clone(), &place, control, link);
    let thread = thread.map_err(|error| RunError::Cluster {
        reason: error.to_string(),
    })?;
    info!(node = %thread.name, gossip = %thread.gossip_address, "cluster mode enabled");
    Ok(GossipHandle {
        skips_crash_wait,
        thread,
        options,
        messages,
        loopback,
    })
}

/// Starts the configuration store and the scraping service that uses it.
fn serve(
    config: &Config,
    settings: &Arc<ServiceSettings>,
    storage: &Storage,
    links: Option<GossipLinks>,
) -> Result<Service, RunError> {
    let place = StorePlace {
        storage_path: storage.path().to_owned(),
    };
    let store = ringscrape_store::start_in_cluster(&settings.store, &place, links);
    let store = store.map_err(|reason| RunError::start("the configuration store", &reason))?;
    let service = Service::new(config, settings.clone(), store);
    service.map_err(|reason| RunError::start("the scraping service", &reason))
}

fn warn_of_few_files() {
    let (limit, _) = nofile_limits();
    if limit < 1024 {
        warn!(
            limit,
            "the limit on open files is low: raise it (ulimit -n, or LimitNOFILE= in a systemd \
             unit) to more than the number of targets"
        );
    }
}
