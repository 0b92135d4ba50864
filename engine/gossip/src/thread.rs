//! Validates the cluster options, binds the sockets, and starts the gossip thread.

use super::address::{
    advertise_address, check_encryption, guess_advertise_address, listen_address,
};
use super::bootstrap::Bootstrap;
use super::directory::{DirectoryLink, DirectoryWatcher};
use super::driver::Driver;
use super::incarnation::IncarnationFile;
use super::join::JoinAddress;
use super::key_file;
use super::mailbox::{FromGossip, GOSSIP_MESSAGES_MAX, StoreSlot, ToGossip};
use super::options::{ClusterOptions, GossipError};
use super::shared::{GossipState, now};
use super::sockets::Sockets;
use rand::rngs::SysRng;
use rand::{SeedableRng, TryRng};
use ringscrape_cluster::Node;
use ringscrape_cluster::limits::WEIGHT_MAX;
use ringscrape_cluster::membership::Detection;
use ringscrape_cluster::name::NAME_BYTES_MAX;
use ringscrape_cluster::node::Settings;
use ringscrape_cluster::packet::{Key, Keys};
use ringscrape_cluster::state::Own;
use ringscrape_runtime::clock;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The storage path and API address of this process.
#[derive(Debug, Clone)]
pub struct Place {
    /// The storage directory, which this process has locked.
    pub storage_path: PathBuf,
    /// Where the API listens, with its real port.
    pub api_address: SocketAddr,
}

/// The handle of the gossip thread. The thread ends after `ToGossip::Stop`, after sending
/// `FromGossip::Failed`, or silently when either mailbox is dropped.
#[derive(Debug)]
pub struct GossipThread {
    /// Sends messages to the thread.
    pub mailbox: mpsc::Sender<ToGossip>,
    /// The node's name.
    pub name: Arc<str>,
    /// The gossip address that is advertised to other nodes.
    pub gossip_address: SocketAddr,
    /// This node's configuration store registers here to receive requests from other nodes.
    pub store: StoreSlot,
    #[cfg(test)]
    handle: std::thread::JoinHandle<()>,
}

impl GossipThread {
    /// Binds the sockets and starts the thread. `control`, the channel to the control loop, should
    /// have capacity for [`GOSSIP_MESSAGES_MAX`] messages.
    ///
    /// # Errors
    /// A flag is invalid, a file or socket cannot be used, or the thread cannot be started.
    pub fn start(
        options: ClusterOptions,
        place: &Place,
        control: mpsc::Sender<FromGossip>,
    ) -> Result<Self, GossipError> {
        Self::start_with(options, place, control, None)
    }

    /// Like [`GossipThread::start`]. With a `link`, the other nodes come from a store, and so does
    /// the key unless the options say otherwise.
    ///
    /// # Errors
    /// As [`GossipThread::start`].
    #[doc(hidden)]
    pub fn start_with(
        options: ClusterOptions,
        place: &Place,
        control: mpsc::Sender<FromGossip>,
        link: Option<DirectoryLink>,
    ) -> Result<Self, GossipError> {
        check(&options)?;
        let is_implied = link.as_ref().is_some_and(|link| link.is_implied);
        let sockets = match is_implied && options.listen_address.is_none() {
            true => Sockets::bind_everywhere()?,
            false => Sockets::bind(listen_address(&options, place.api_address))?,
        };
        let gossip_address = match is_implied {
            true => guess_advertise_address(&options, sockets.address)?,
            false => advertise_address(&options, sockets.address)?,
        };
        if sockets.address.is_ipv4() && gossip_address.is_ipv6() {
            tracing::warn!(
                "this node advertises an IPv6 address but listens on IPv4, so peers cannot reach it; set --cluster.listen-address=:PORT"
            );
        }
        let secrecy = check_encryption(&options, sockets.address, gossip_address);
        let wants_key = (is_implied || secrecy.is_err()) && !options.insecure;
        let stored_key = link.as_ref().map(|link| link.initial_key);
        let stored_key = stored_key.filter(|_| wants_key && options.key_file.is_none());
        let secrets = match (&options.key_file, stored_key) {
            (Some(path), _) => key_file::load(path)?,
            (None, Some(key)) => vec![key],
            (None, None) => secrecy.map(|()| Vec::new())?,
        };
        let name: Arc<str> = match &options.node_name {
            Some(name) => Arc::from(name.as_str()),
            None => host_name()?,
        };
        let join = join_addresses(&options, gossip_address.port())?;
        let (incarnation, number) = IncarnationFile::begin(&place.storage_path, clock::now_ms())?;
        let settings = Settings {
            own: Own {
                name: name.clone(),
                gossip_address,
                http_address: http_address(place.api_address, gossip_address),
                zone: Arc::from(options.zone.as_str()),
                software: Arc::from(ringscrape_runtime::revision::with_version()),
                incarnation: number,
                detection_ms: options.detection_time_ms,
                seed: u64::from_le_bytes(random()?),
                wait_for_size: options.wait_for_size,
                wait_timeout_ms: options.wait_timeout_ms,
            },
            detection: Detection::within_ms(options.detection_time_ms),
            keys: Keys::new(&options.cluster_name, &secrets),
            random: random()?,
        };
        let node = Node::new(settings, now()).map_err(|error| GossipError::Flag {
            flag: "--cluster.node-name",
            reason: error.to_string(),
        })?;
        let (mailbox, messages) = mpsc::channel(GOSSIP_MESSAGES_MAX);
        let store = StoreSlot::default();
        let core = GossipState {
            node,
            outbox: Default::default(),
            streams: Default::default(),
            rng: rand::rngs::StdRng::from_seed(random()?),
            control,
            drop_fraction: options.drop_exchanges,
            store: store.clone(),
            join_round: None,
        };
        let driver = Driver {
            core,
            options,
            incarnation,
            bootstrap: Bootstrap::open(&place.storage_path, !join.is_empty()),
            join_addresses: join,
            directory: link.map(|link| DirectoryWatcher::new(link.directory, stored_key)),
        };
        let thread = std::thread::Builder::new()
            .name("gossip".to_owned())
            .spawn(move || driver.run(sockets, messages));
        let _handle = thread.map_err(GossipError::Thread)?;
        Ok(Self {
            mailbox,
            name,
            gossip_address,
            store,
            #[cfg(test)]
            handle: _handle,
        })
    }

    /// Whether the thread has ended.
    #[cfg(test)]
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }
}

fn check(options: &ClusterOptions) -> Result<(), GossipError> {
    let flag = |flag, reason: String| Err(GossipError::Flag { flag, reason });
    if !(200..=600_000).contains(&options.detection_time_ms) {
        return flag(
            "--cluster.detection-time",
            "has to be from 200ms to 10m".to_owned(),
        );
    }
    if !(1..=WEIGHT_MAX).contains(&options.weight) {
        return flag(
            "--cluster.weight",
            format!("has to be from 1 to {WEIGHT_MAX}"),
        );
    }
    if options.zone.len() > NAME_BYTES_MAX {
        return flag(
            "--cluster.zone",
            format!("is longer than {NAME_BYTES_MAX} bytes"),
        );
    }
    Ok(())
}

fn join_addresses(options: &ClusterOptions, port: u16) -> Result<Vec<JoinAddress>, GossipError> {
    let parse = |text: &String| JoinAddress::parse(text, port);
    let all: Result<_, _> = options.join_addresses.iter().map(parse).collect();
    all.map_err(|reason| GossipError::Flag {
        flag: "--cluster.join-addresses",
        reason,
    })
}

/// The API's address for other nodes. A wildcard is replaced by the advertised gossip address.
fn http_address(api: SocketAddr, gossip: SocketAddr) -> Arc<str> {
    let ip = match api.ip() {
        ip if ip.is_unspecified() => gossip.ip(),
        ip => ip,
    };
    Arc::from(SocketAddr::new(ip, api.port()).to_string())
}

fn host_name() -> Result<Arc<str>, GossipError> {
    match nix::unistd::gethostname().unwrap_or_default().to_str() {
        Some(name) if !name.is_empty() => Ok(Arc::from(name)),
        _ => Err(GossipError::Flag {
            flag: "--cluster.node-name",
            reason: "required, because this host has no name".to_owned(),
        }),
    }
}

/// A new random key.
///
/// # Errors
/// The operating system gives no random bytes.
pub fn new_key() -> Result<Key, GossipError> {
    random()
}

fn random<const N: usize>() -> Result<[u8; N], GossipError> {
    let mut bytes = [0; N];
    let filled = SysRng.try_fill_bytes(&mut bytes);
    filled.map_err(|error| GossipError::Thread(std::io::Error::other(error.to_string())))?;
    Ok(bytes)
}
