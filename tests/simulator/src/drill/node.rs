//! Holds one node: what is on its disk, and the state of its process.

use super::custodian::Errands;
use super::disk::Volume;
use super::job::Job;
use super::open_wal::OpenWal;
use super::plan::Fault;
use super::shard::Shard;
use super::targets::{JOBS, ListId, Target};
use super::{Ms, SECOND, now};
use crate::network::NodeId;
use crate::process::{address, name};
use ringscrape_cluster::fitness::{CheckScope, Checks, Report};
use ringscrape_cluster::state::{DesiredState, Own};
use ringscrape_cluster::{State, Timeline};
use ringscrape_config::{EndpointConfig, hash_endpoint};
use ringscrape_custody::{Custody, PreviousRun, ReceiverPath, Run, Ticket, WalId, WalManifest};
use ringscrape_shard::internal::SharedDelivery;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The defaults of `--cluster.detection-time` and `--cluster.forget-after`.
pub(super) const DETECTION_MS: Ms = 2 * SECOND;
const FORGET_AFTER_MS: u64 = 45_000;

/// A new name adds this to the number in a node's name, so it exceeds the number of nodes.
pub const NEW_NAME: usize = 1_000;

/// Where a process is between its start and its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Off,
    Running,
    /// It hands its targets over.
    Leaving,
    /// Its control loop has ended. It sends its WAL until this time.
    Stopping(Ms),
    /// It gives its WALs away, until this ticket is finished.
    Departing(Option<Ticket>),
}

/// A node, and when its process was started.
pub(super) type Process = (NodeId, Ms);

/// A running health check.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) asked: CheckScope,
    pub(super) peers: Vec<(Arc<str>, Option<Report>)>,
    pub(super) over_ms: Ms,
}

/// A job's index and its targets.
pub(super) type Update = (usize, Vec<Target>);

/// A node. `volume` and `listed` outlast its process.
pub(super) struct Node {
    id: NodeId,
    pub(super) name: String,
    /// The number in the name of its next process.
    pub(super) number: usize,
    pub(super) volume: Volume,
    /// Whether the disk is thrown away after the planned stop.
    pub(super) is_disk_discarded: bool,
    /// The list that its discovery source serves for each job.
    pub(super) listed: [ListId; JOBS],
    /// When to start the process, if it is off.
    pub(super) start_ms: Option<Ms>,
    /// The incarnation under which it last gossiped, and when.
    pub(super) spoke: Option<(u64, Ms)>,

    pub(super) phase: Phase,
    /// Whether its host has gone with the process, and so swallows connections.
    pub(super) is_host_gone: bool,
    /// Until when it is busy with the requests so far, in µs.
    pub(super) busy_until_us: i64,
    pub(super) paused_ms: Option<Ms>,
    pub(super) started_ms: Ms,
    /// Whether it has the configuration of the restart or the reload.
    pub(super) is_rolled: bool,
    /// Whether that gives targets another label.
    pub(super) relabels: bool,
    pub(super) run: Run,
    /// Whether the latest write of `runs.json` has failed.
    pub(super) are_runs_old: bool,

    pub(super) state: State,
    /// Whether `state` has had an input since it was asked whom to contact.
    pub(super) has_news: bool,
    /// The failure detector's last verdict on each node: an incarnation, and whether it is up.
    pub(super) verdicts: BTreeMap<NodeId, (u64, bool)>,
    /// The names and incarnations that have been replaced before it has noticed their end.
    pub(super) vanished: Vec<(String, u64)>,
    pub(super) applied: Arc<Timeline>,
    pub(super) apply_ms: Ms,
    pub(super) proposed: Option<DesiredState>,

    /// The list that discovery last reported for each job.
    pub(super) discovered: [Option<ListId>; JOBS],
    pub(super) discover_ms: Ms,
    pub(super) jobs: [Job; JOBS],
    pub(super) shard: Shard,
    /// Set once it takes pushes.
    pub(super) relay: Option<Box<ringscrape_push::Relay>>,

    pub(super) endpoints: Vec<Arc<EndpointConfig>>,
    /// By the endpoints' identities.
    pub(super) links: BTreeMap<String, ReceiverPath>,
    pub(super) commons: SharedDelivery,
    pub(super) wals: BTreeMap<WalId, OpenWal>,
    pub(super) custody: Custody,
    pub(super) errands: Errands,
    /// The WALs that it offers when it departs, by id.
    pub(super) manifests: BTreeMap<String, WalManifest>,
    /// For the judge: who could have adopted them when it began to depart.
    pub(super) adopters: Vec<Process>,
    /// The WALs of which it has warned that no peer took them.
    pub(super) not_adopted: Vec<WalId>,

    pub(super) checks: Checks<Update>,
    pub(super) round: Option<Round>,
    /// The targets that it has kept over its crash, by key.
    pub(super) resumed: BTreeMap<u64, Target>,
    /// The health counters of the last check.
    pub(super) condition: Report,
}

impl Node {
    /// A node with an empty disk, whose process would have been started now.
    pub(super) fn new(number: usize, restart: Option<Fault>, seed: u64, now_ms: Ms) -> Self {
        let own = Own {
            name: name(number).into(),
            gossip_address: address(number),
            http_address: "".into(),
            zone: "".into(),
            software: "".into(),
            incarnation: now_ms as u64,
            detection_ms: DETECTION_MS as u64,
            seed,
            wait_for_size: 0,
            wait_timeout_ms: 0,
        };
        let mut state = State::new(own, now(now_ms));
        state.set_forget_after_ms(FORGET_AFTER_MS);
        let has_new_jobs = restart.is_some_and(|fault| fault.changes_jobs());
        Self {
            id: number % NEW_NAME,
            name: name(number),
            number,
            volume: Volume::default(),
            is_disk_discarded: false,
            listed: Default::default(),
            start_ms: None,
            spoke: None,
            phase: Phase::Off,
            relay: None,
            is_host_gone: false,
            busy_until_us: 0,
            paused_ms: None,
            started_ms: now_ms,
            is_rolled: restart.is_some(),
            relabels: restart.is_some_and(|fault| fault.relabels()),
            run: Run::new(&name(number), Default::default(), seed, now(now_ms)),
            are_runs_old: false,
            applied: state.timeline().clone(),
            state,
            has_news: false,
            verdicts: Default::default(),
            vanished: Vec::new(),
            apply_ms: Ms::MAX,
            proposed: None,
            discovered: Default::default(),
            discover_ms: now_ms + (seed % 500) as Ms,
            jobs: std::array::from_fn(|job| Job::new(job, 1 + u64::from(has_new_jobs))),
            shard: Shard::default(),
            endpoints: Vec::new(),
            links: BTreeMap::new(),
            commons: SharedDelivery::default(),
            wals: BTreeMap::new(),
            custody: Custody::new(&name(number), 1, PreviousRun::default(), now(now_ms)),
            errands: Errands::default(),
            manifests: BTreeMap::new(),
            adopters: Vec::new(),
            not_adopted: Vec::new(),
            checks: Checks::new(false, now(now_ms).monotonic_ms),
            round: None,
            resumed: BTreeMap::new(),
            condition: Report::default(),
        }
    }

    /// Starts this new process on the disk of the `old` one.
    pub(super) fn start_after(&mut self, old: &mut Self) {
        let now_ms = self.started_ms;
        self.listed = old.listed;
        self.spoke = old.spoke.filter(|_| old.name == self.name);
        self.volume = std::mem::take(&mut old.volume);
        self.run = Run::new(
            &self.name,
            self.volume.runs.clone(),
            self.run.disk_id(),
            now(now_ms),
        );
        self.checks = Checks::new(self.is_crash_looping(now_ms), now(now_ms).monotonic_ms);
        self.phase = Phase::Running;
    }

    pub(super) fn set_endpoints(&mut self, endpoints: &[Arc<EndpointConfig>]) {
        let mut before = std::mem::take(&mut self.links);
        for endpoint in endpoints {
            let hash = hash_endpoint(endpoint);
            let known = before
                .remove(&endpoint.identity)
                .filter(|link| link.report(0).hash == hash);
            let link = known.unwrap_or_else(|| ReceiverPath::new(endpoint));
            self.links.insert(endpoint.identity.clone(), link);
        }
        self.endpoints = endpoints.to_vec();
    }

    pub(super) fn process(&self) -> Process {
        (self.id, self.started_ms)
    }

    pub(super) fn own_wal(&mut self) -> &mut OpenWal {
        self.wals.get_mut(&None).expect("the log is closed")
    }

    pub(super) fn is_crash_looping(&self, now_ms: Ms) -> bool {
        self.run.is_crash_looping(now(now_ms))
    }

    /// Whether the process runs and is not paused.
    pub(super) fn is_up(&self) -> bool {
        self.phase != Phase::Off && self.paused_ms.is_none()
    }

    /// Whether the process is up, and its control loop has not ended.
    pub(super) fn is_serving(&self) -> bool {
        self.is_up() && matches!(self.phase, Phase::Running | Phase::Leaving)
    }

    /// Whether the node has its share of the targets.
    pub(super) fn is_ready(&self, now_ms: Ms) -> bool {
        let timeline = self.state.timeline();
        self.phase != Phase::Off && timeline.view_at(now_ms).index_of(timeline.me()).is_some()
    }
}

/// The node with this name.
pub(super) fn id_of(name: &str) -> NodeId {
    let number = name
        .rsplit('-')
        .next()
        .and_then(|digits| digits.parse::<usize>().ok());
    number.expect("a name has no number") % NEW_NAME
}
