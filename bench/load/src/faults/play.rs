//! Sets up a cluster, carries out a schedule of faults on it, and records what happens.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use serde_json::json;

use super::FaultArgs;
use super::evidence::{Counted, Evidence, Life, Ms, NUMBER, SECOND, now};
use super::exporters::{self, Active, Exporters};
use super::grpc::Gateway;
use super::node::{Node, PATIENCE, Site};
use super::plan::{Fault, Kind};
use super::receiver::{self, Proxy};
use crate::error::Error;
use crate::http::client;
use crate::process::Process;
use crate::sys;

const TARGETS: usize = 60;
/// The fault-free period at the end of a run. It is longer than the time allowed for catching up
/// after an outage.
const QUIET: Ms = 45 * SECOND;
/// The wait after the fault-free period, in which the last samples reach the receiver.
const DRAIN: Ms = 10 * SECOND;
/// The number of ports reserved for one run: three for the exporters, the proxy and Prometheus, and
/// two for each node.
const PORTS: u16 = 50;

/// Finds a block of free ports below the ephemeral range, and listens on the first.
///
/// That listener keeps other test runs from choosing the same block, even while a stopped node
/// leaves its ports free.
fn reserve(host: Ipv4Addr) -> Result<(TcpListener, u16), Error> {
    let is_free =
        |port| TcpListener::bind((host, port)).is_ok() && UdpSocket::bind((host, port)).is_ok();
    let mut blocks = (20_000..30_000).step_by(PORTS.into());
    let found = blocks.find_map(|first: u16| {
        let listener = TcpListener::bind((host, first)).ok()?;
        (first + 1..first + PORTS)
            .all(is_free)
            .then_some((listener, first))
    });
    found.ok_or_else(|| Error::Invalid(format!("cannot find {PORTS} free ports on {host}")))
}

/// The state of a fault-injection run in progress. Its times count from the Unix epoch, and are
/// made relative to the schedule's start when the run ends.
struct Stage {
    site: Site,
    prometheus: Process,
    exporters: SocketAddr,
    active: Active,
    nodes: Vec<Node>,
    /// The version number in each target's current URL.
    urls: Vec<u32>,
    /// The text of a discovery file with the current targets.
    discovery: String,
    rollout: u32,
    /// The node that the rolling restart is currently restarting, and since when.
    restarting: Option<(usize, Ms)>,
    polled: Ms,
    evidence: Evidence,
}

/// Runs `faults` with all files in `dir`. Every process has ended when this returns.
pub(super) fn play(
    args: &FaultArgs,
    faults: &[Fault],
    otlp: Option<&'static str>,
    dir: &Path,
) -> Result<Evidence, Error> {
    let (listener, first) = reserve(args.host)?;
    let address = |offset: usize| SocketAddr::from((args.host, first + offset as u16));
    let active = Active::default();
    let exporters = exporters::spawn("exporters", listener, Exporters::new(active.clone()))?;
    let listener =
        TcpListener::bind(address(1)).map_err(Error::io(format!("listen on {}", address(1))))?;
    let proxy = exporters::spawn("proxy", listener, Proxy::new(address(2), active.clone()))?;
    let gateway = (otlp == Some("otlp/grpc")).then(|| Gateway::start(args.host.into(), address(1)));
    let gateway = gateway.transpose().map_err(Error::io("serve gRPC"))?;
    let program = args.program.clone().map_or_else(std::env::current_exe, Ok);
    let site = Site {
        program: program.map_err(Error::io("find this program"))?,
        dir: dir.to_owned(),
        proxy: gateway
            .as_ref()
            .map_or(address(1), |gateway| gateway.address),
        otlp,
    };
    let count = faults
        .iter()
        .map(|fault| fault.node)
        .fold(args.nodes.into(), usize::max);
    let node = |number| {
        let small = faults
            .iter()
            .any(|fault| fault.kind == Kind::FullDisk && fault.node == number);
        Node::new(
            &site,
            number,
            address(1 + 2 * number),
            address(2 + 2 * number),
            small,
        )
    };
    let mut stage = Stage {
        nodes: (1..=count).map(node).collect::<Result<_, _>>()?,
        prometheus: receiver::start(&args.prometheus, address(2), dir)?,
        site,
        exporters: address(0),
        active,
        urls: Vec::new(),
        discovery: String::new(),
        rollout: 0,
        restarting: None,
        polled: 0,
        evidence: Evidence::default(),
    };
    stage.warm_up(args.nodes.into(), address(2))?;
    stage.perform(faults, args.duration.as_millis() as Ms)?;
    let mut evidence = std::mem::take(&mut stage.evidence);
    // Stop the nodes first: a sample that arrived after the proxy's records are taken would be in
    // Prometheus but not in those records.
    stage.nodes.clear();
    let proxy = proxy.stop()?;
    if let Some(trouble) = proxy.trouble {
        return Err(Error::Child(format!(
            "the results of the run cannot be checked: {trouble}"
        )));
    }
    evidence.traffic = proxy.traffic;
    evidence.scrapes = exporters.stop()?.scrapes;
    evidence.stored = receiver::stored(address(2), 7200)?;
    Ok(from_start(evidence))
}

/// Makes all times count from the start of the schedule.
fn from_start(mut evidence: Evidence) -> Evidence {
    let epoch = evidence.epoch;
    let traffic = &mut evidence.traffic;
    for set in [&mut traffic.markers, &mut traffic.refused_markers] {
        *set = std::mem::take(set)
            .into_iter()
            .map(|(series, at)| (series, at - epoch))
            .collect();
    }
    let mut times = vec![&mut evidence.end];
    times.extend(
        traffic
            .arrivals
            .iter_mut()
            .flat_map(|arrival| [&mut arrival.at, &mut arrival.timestamp]),
    );
    times.extend(
        evidence
            .faults
            .iter_mut()
            .flat_map(|fault| [&mut fault.from, &mut fault.to]),
    );
    times.extend(
        evidence
            .targets
            .iter_mut()
            .flat_map(|life| life.removed.iter_mut().chain([&mut life.added])),
    );
    times.extend(evidence.scrapes.iter_mut().map(|scrape| &mut scrape.at));
    times.extend(
        evidence
            .stored
            .iter_mut()
            .flat_map(|(_, samples)| samples)
            .map(|(at, _)| at),
    );
    times.extend(evidence.incidents.iter_mut().map(|(at, _)| at));
    times.into_iter().for_each(|time| *time -= epoch);
    evidence.scrapes.sort_by_key(|scrape| scrape.at);
    evidence
}

impl Stage {
    /// Starts the nodes one by one, and waits until they share the targets and samples arrive.
    fn warm_up(&mut self, nodes: usize, prometheus: SocketAddr) -> Result<(), Error> {
        self.add_targets(TARGETS);
        self.wait_for("Prometheus is ready", |_| {
            client::get(prometheus, "/-/ready").is_ok()
        })?;
        for index in 0..nodes {
            self.nodes[index].wanted = true;
            self.wait_for("a node is ready", |stage| stage.nodes[index].is_ready())?;
        }
        self.wait_for(
            "the nodes agree on the job and share its targets",
            |stage| {
                let owned = |node: &Node| node.metric("ringscrape_cluster_owned_targets") as usize;
                let agrees = |node: &Node| {
                    node.metric("cluster_node_gossip_alive_peers") == nodes as u64
                        && node.metric("ringscrape_cluster_drifted_jobs") == 0
                        && owned(node) > 0
                };
                stage.nodes[..nodes].iter().all(agrees)
                    && stage.nodes.iter().map(owned).sum::<usize>() == TARGETS
            },
        )?;
        self.idle(DRAIN)?;
        self.wait_for("samples of all targets arrive", |_| {
            let stored = receiver::stored(prometheus, 10).unwrap_or_default();
            stored
                .iter()
                .filter(|(series, _)| series.name == NUMBER)
                .count()
                == TARGETS
        })
    }

    fn wait_for(&mut self, what: &str, done: impl Fn(&Stage) -> bool) -> Result<(), Error> {
        let deadline = now() + PATIENCE;
        while !done(self) {
            if now() > deadline {
                return Err(Error::Child(format!("gave up waiting until {what}")));
            }
            self.tick()?;
            self.pause_briefly()?;
            self.nodes.iter_mut().try_for_each(Node::check)?;
        }
        Ok(())
    }

    fn idle(&mut self, time: Ms) -> Result<(), Error> {
        let end = now() + time;
        while now() < end {
            self.tick()?;
            self.pause_briefly()?;
        }
        Ok(())
    }

    fn pause_briefly(&mut self) -> Result<(), Error> {
        std::thread::sleep(Duration::from_millis(50));
        if sys::signalled() {
            return Err(Error::Child("interrupted".into()));
        }
        self.prometheus.check()
    }

    fn counted(&mut self) -> Counted {
        self.nodes.iter_mut().for_each(Node::poll);
        self.nodes.iter().fold(Counted::default(), |sum, node| {
            sum.with(node.counted(), u64::saturating_add)
        })
    }

    /// Begins and ends each fault at its time, and then waits through the final fault-free period.
    fn perform(&mut self, faults: &[Fault], length: Ms) -> Result<(), Error> {
        let before = self.counted();
        let epoch = now();
        let mut coming = faults.iter().peekable();
        while coming.peek().is_some() || now() < epoch + length || !self.active.lock().is_empty() {
            while let Some(fault) = coming.next_if(|fault| epoch + fault.from <= now()) {
                self.begin(Fault {
                    to: epoch + fault.to,
                    ..*fault
                });
            }
            self.tick()?;
            let active = self.active.lock().clone();
            for fault in active {
                if self.is_over(&fault) {
                    self.end(fault);
                }
            }
            self.pause_briefly()?;
        }
        self.idle(QUIET)?;
        self.evidence.epoch = epoch;
        self.evidence.end = now();
        self.idle(DRAIN)?;
        self.evidence.counted = self.counted().with(before, u64::saturating_sub);
        self.evidence.faults.sort_by_key(|fault| fault.from);
        Ok(())
    }

    fn begin(&mut self, fault: Fault) {
        let node = &mut self.nodes[fault.node.saturating_sub(1)];
        // Read the node's counters now, since killing it loses them. Note the time before the kill,
        // since reaping the process is slow.
        node.poll();
        let from = now();
        match fault.kind {
            Kind::Join => node.wanted = true,
            Kind::Leave => node.leave(),
            Kind::Kill => _ = node.kill(),
            Kind::KillForGood => _ = self.evidence.stranded.insert(fault.node, node.kill()),
            Kind::Pause => node.pause(true),
            Kind::FullDisk => node.disk.iter().for_each(|disk| disk.set_full(true)),
            Kind::Rollout => self.rollout += 1,
            // Delayed service discovery has an effect only if the targets change.
            Kind::Targets | Kind::DiscoveryLate => self.change_targets(fault.detail as usize),
            Kind::ReceiverAll | Kind::ReceiverOne | Kind::DiscoveryEmpty | Kind::Unreachable => {}
        }
        self.active.lock().push(Fault { from, ..fault });
    }

    fn is_over(&self, fault: &Fault) -> bool {
        let is_old = |node: &Node| node.wanted && node.rollout != self.rollout;
        match fault.kind {
            _ if now() < fault.to => false,
            Kind::Rollout => self.restarting.is_none() && !self.nodes.iter().any(is_old),
            Kind::Leave => !self.nodes[fault.node - 1].is_stopping(),
            _ => true,
        }
    }

    fn end(&mut self, fault: Fault) {
        let node = &mut self.nodes[fault.node.saturating_sub(1)];
        match fault.kind {
            Kind::Kill => node.wanted = true,
            Kind::Pause => node.pause(false),
            Kind::FullDisk => node.disk.iter().for_each(|disk| disk.set_full(false)),
            _ => {}
        }
        self.active.lock().retain(|other| *other != fault);
        self.evidence.faults.push(Fault { to: now(), ..fault });
    }

    /// Starts the nodes that should be running, updates their service discovery files, and polls
    /// their counters.
    fn tick(&mut self) -> Result<(), Error> {
        let poll = now() >= self.polled + SECOND;
        if poll {
            self.polled = now();
        }
        for index in 0..self.nodes.len() {
            let others = self
                .nodes
                .iter()
                .filter(|node| node.wanted && node.number != index + 1);
            let peers = Vec::from_iter(others.map(|node| node.gossip.to_string()));
            let node = &mut self.nodes[index];
            let suffers = |kind| self.active.find(kind, index + 1).is_some();
            if suffers(Kind::DiscoveryEmpty) {
                node.discover("[]")?;
            } else if !suffers(Kind::DiscoveryLate) {
                node.discover(&self.discovery)?;
            }
            if poll || node.is_stopping() {
                node.poll();
            }
            if poll && suffers(Kind::FullDisk) {
                node.disk.iter().for_each(|disk| disk.set_full(true));
            }
            self.evidence
                .incidents
                .extend(node.watch().map(|text| (now(), text)));
            if node.is_due() {
                node.start(&self.site, self.rollout, &peers)?;
            }
        }
        self.roll();
        Ok(())
    }

    /// Continues a rolling restart: once the previously restarted node is ready, restarts the next
    /// one that has an old configuration.
    fn roll(&mut self) {
        if let Some((index, since)) = self.restarting {
            let node = &self.nodes[index];
            if node.wanted && !node.is_ready() {
                if now() < since + PATIENCE {
                    return;
                }
                let text = format!("node-{} did not get ready after its restart", node.number);
                self.evidence.incidents.push((now(), text));
            }
        }
        let next = self
            .nodes
            .iter()
            .position(|node| node.is_running() && node.rollout != self.rollout);
        self.restarting = next.map(|index| (index, now()));
        if let Some(index) = next {
            self.nodes[index].stop();
        }
    }

    /// Removes a tenth of the targets, gives a fifth a new URL, and adds some.
    fn change_targets(&mut self, detail: usize) {
        let lives = self.evidence.targets.iter_mut().enumerate();
        for (target, life) in lives.filter(|(_, life)| life.removed.is_none()) {
            match (target + detail) % 10 {
                0 => life.removed = Some(now()),
                1 | 2 => self.urls[target] += 1,
                _ => {}
            }
        }
        self.add_targets(TARGETS / 10);
    }

    fn add_targets(&mut self, count: usize) {
        let life = Life {
            added: now(),
            removed: None,
        };
        self.evidence
            .targets
            .extend(std::iter::repeat_n(life, count));
        self.urls.resize(self.evidence.targets.len(), 0);
        let lives = self.evidence.targets.iter().enumerate();
        let groups = lives
            .filter(|(_, life)| life.removed.is_none())
            .map(|(target, _)| {
                let path = format!("/{}/{target}", self.urls[target]);
                let labels = json!({"__metrics_path__": path, "instance": format!("t{target}")});
                json!({"targets": [self.exporters.to_string()], "labels": labels})
            });
        self.discovery = serde_json::Value::from_iter(groups).to_string();
    }
}
