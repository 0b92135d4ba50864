//! The gossip thread's event loop: passes datagrams, messages and the time to the protocol's state
//! machine (`Node`), and sends its output.

use super::bootstrap::Bootstrap;
use super::directory::DirectoryWatcher;
use super::incarnation::IncarnationFile;
use super::join::{self, JoinAddress, ResolvedAddresses};
use super::mailbox::{FromGossip, GossipStatus, ToGossip};
use super::options::ClusterOptions;
use super::shared::{GossipState, JoinRound, now};
use super::sockets::Sockets;
use super::streams::{self, StreamContext};
use super::waiting::PendingMessages;
use rand::seq::SliceRandom;
use ringscrape_cluster::exchange::Purpose;
use ringscrape_cluster::state::Event;
use ringscrape_cluster::timeline::Timeline;
use ringscrape_runtime::{clock, task};
use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::mpsc;
use tracing::{debug, info, warn};

/// The most datagrams that are read in one iteration of the loop.
const DATAGRAMS_PER_TURN: usize = 64;
/// How long one attempt to contact all join addresses waits for nodes that do not respond.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between a newly started node's attempts to join the cluster.
const JOIN_PAUSE_MS: u64 = 150;
/// A node without live peers retries its join addresses at least this often.
const REJOIN_WITHOUT_PEERS_MS: u64 = 5_000;
/// How long a node waits for the store of `lifecycler.ring` before it logs that it is waiting.
const STORE_WAIT_LOG_MS: u64 = 1_000;

/// The initial state of the gossip thread.
pub(super) struct Driver {
    pub(super) core: GossipState,
    pub(super) options: ClusterOptions,
    pub(super) incarnation: IncarnationFile,
    pub(super) bootstrap: Bootstrap,
    pub(super) join_addresses: Vec<JoinAddress>,
    pub(super) directory: Option<DirectoryWatcher>,
}

impl Driver {
    /// Runs the gossip loop, blocking until it is stopped.
    pub(super) fn run(self, sockets: Sockets, messages: mpsc::Receiver<ToGossip>) {
        let control = self.core.control.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let ended = match runtime {
            Ok(runtime) => {
                let local = tokio::task::LocalSet::new();
                let gossip = local.run_until(self.gossip_loop(sockets, messages));
                let ended = task::block_on(&runtime, gossip);
                // Do not wait for blocking calls.
                drop(local);
                runtime.shutdown_background();
                ended
            }
            Err(error) => Err(format!("cannot start the gossip runtime: {error}")),
        };
        if let Err(reason) = ended {
            // If the control loop is gone, the process is ending anyway.
            let _ = control.blocking_send(FromGossip::Failed(reason));
        }
    }

    async fn gossip_loop(
        self,
        sockets: Sockets,
        messages: mpsc::Receiver<ToGossip>,
    ) -> Result<(), String> {
        let failed = |error: std::io::Error| format!("cannot use the gossip socket: {error}");
        let udp = UdpSocket::from_std(sockets.udp).map_err(failed)?;
        let tcp = TcpListener::from_std(sockets.tcp).map_err(failed)?;
        let control = self.core.control.clone();
        let (found, joins) = mpsc::channel(1);
        let gossip_loop = GossipLoop {
            shared: StreamContext {
                core: Rc::new(RefCell::new(self.core)),
                changed: Rc::default(),
                open: Rc::default(),
            },
            udp,
            tcp,
            options: self.options,
            incarnation: self.incarnation,
            bootstrap: self.bootstrap,
            lookup_errors: Vec::new(),
            has_logged_wait: false,
            join_addresses: self.join_addresses.into(),
            directory: self.directory,
            control,
            pending_messages: PendingMessages::default(),
            join_rounds: 0,
            started_ms: clock::monotonic_ms(),
            is_first_join_over: false,
            is_about_to_bootstrap: false,
            join_events: found,
            next_join_ms: Some(0),
        };
        gossip_loop.run(messages, joins).await
    }
}

/// An event of a join round, which is one attempt to contact all join addresses.
enum JoinEvent {
    Resolved(ResolvedAddresses),
    /// The attempt to join that has this number has timed out.
    TimedOut(u64),
}

struct GossipLoop {
    shared: StreamContext,
    udp: UdpSocket,
    tcp: TcpListener,
    options: ClusterOptions,
    incarnation: IncarnationFile,
    bootstrap: Bootstrap,
    /// The errors of the last look-up of the join addresses, which are logged only when new.
    lookup_errors: Vec<String>,
    /// Whether this node has logged why it waits before starting a new cluster.
    has_logged_wait: bool,
    join_addresses: Rc<[JoinAddress]>,
    directory: Option<DirectoryWatcher>,
    control: mpsc::Sender<FromGossip>,
    /// Messages that did not fit in the control loop's mailbox.
    pending_messages: PendingMessages,
    join_rounds: u64,
    started_ms: u64,
    /// Whether the first attempt to contact all join addresses, including its retries, is over.
    is_first_join_over: bool,
    /// Whether the next attempt is the last one before this node bootstraps a cluster.
    is_about_to_bootstrap: bool,
    join_events: mpsc::Sender<JoinEvent>,
    /// When to next try to contact all join addresses, in monotonic ms; `None` if an attempt is
    /// running or none is planned.
    next_join_ms: Option<u64>,
}

impl GossipLoop {
    async fn run(
        mut self,
        mut messages: mpsc::Receiver<ToGossip>,
        mut joins: mpsc::Receiver<JoinEvent>,
    ) -> Result<(), String> {
        loop {
            // Read datagrams before running timers: if this process was stalled, the queued ones
            // show which peers are alive.
            self.read_datagrams();
            self.run_due_work()?;
            let wait_ms = self.next_due_ms().saturating_sub(clock::monotonic_ms());
            let sleep = tokio::time::sleep(Duration::from_millis(wait_ms.min(60_000)));
            let control = self.control.clone();
            tokio::select! {
                // The next iteration reads the datagram.
                _ = self.udp.readable() => {}
                message = messages.recv() => match message {
                    Some(ToGossip::Stop) => return self.leave(),
                    Some(message) => self.handle_message(message),
                    None => return Ok(()),
                },
                accepted = self.tcp.accept() => match accepted {
                    Ok((socket, from)) => streams::respond(&self.shared, socket, from),
                    Err(error) => {
                        warn!(%error, "cannot accept a connection on the gossip port");
                        // Probably out of file descriptors; avoid a busy loop.
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                },
                join = joins.recv() => match join {
                    Some(JoinEvent::Resolved(found)) => self.start_join_round(found),
                    Some(JoinEvent::TimedOut(number)) => self.time_out_round(number),
                    None => {}
                },
                () = self.shared.changed.notified() => {}
                () = DirectoryWatcher::changed(&mut self.directory) => {
                    self.handle_directory_change()
                }
                permit = control.reserve(), if !self.pending_messages.is_empty() => match permit {
                    Ok(permit) => {
                        if let Some(message) = self.pending_messages.pop() {
                            permit.send(message);
                        }
                    }
                    Err(_) => return Ok(()),
                },
                () = sleep => {}
            }
            if self.control.is_closed() {
                return Ok(());
            }
        }
    }

    fn next_due_ms(&self) -> u64 {
        let join_ms = self.next_join_ms.unwrap_or(u64::MAX);
        self.shared.core.borrow().node.next_due_ms().min(join_ms)
    }

    fn read_datagrams(&mut self) {
        // Larger than any valid datagram, so an oversized one is recognised.
        let mut bytes = [0; 1_500];
        let core = &mut *self.shared.core.borrow_mut();
        for _ in 0..DATAGRAMS_PER_TURN {
            // The socket is empty, or reports an error of an earlier send.
            let Ok((len, from)) = self.udp.try_recv_from(&mut bytes) else {
                break;
            };
            core.node
                .receive(from, &bytes[..len], now(), &mut core.outbox);
        }
    }

    fn handle_message(&mut self, message: ToGossip) {
        let core = &mut *self.shared.core.borrow_mut();
        // Run due timers first, so that the node notices that it was stalled before it responds to
        // anything.
        if core.node.next_due_ms() <= clock::monotonic_ms() {
            core.node.tick(now(), &mut core.outbox);
        }
        match message {
            ToGossip::DesiredState(desired) => {
                core.node.set_desired(desired, now(), &mut core.outbox)
            }
            ToGossip::ForgetAfter(after_ms) => core.node.set_forget_after_ms(after_ms),
            ToGossip::Forget(name, reply) => {
                let _ = reply.send(core.node.forget(&name, now(), &mut core.outbox));
            }
            ToGossip::Status(reply) => {
                let now = now();
                core.streams.open = self.shared.open.borrow().count();
                let status = GossipStatus {
                    snapshot: core.node.snapshot(now),
                    counters: *core.node.counters(),
                    streams: core.streams,
                    now_ms: now.unix_ms,
                };
                let _ = reply.send(status);
            }
            ToGossip::ShardPaused(shard) => {
                if !core.node.is_standing_still() {
                    self.pending_messages.push(FromGossip::ResumeShard(shard));
                }
            }
            ToGossip::HandOver { to, bytes, done } => {
                let address = core.node.address_of(&to);
                let shared = self.shared.clone();
                task::spawn_local(async move {
                    let purpose = Purpose::Handover(to.clone(), bytes);
                    let never = pin!(std::future::pending());
                    let result = streams::ask_node(&shared, &to, address, purpose, never).await;
                    let _ = done.send(result.map(|_| ()));
                });
            }
            ToGossip::Ask {
                to,
                question,
                mut answer,
            } => {
                let address = core.node.address_of(&to);
                let shared = self.shared.clone();
                task::spawn_local(async move {
                    let purpose = Purpose::Question(to.clone(), question);
                    let result =
                        streams::ask_node(&shared, &to, address, purpose, pin!(answer.closed()))
                            .await;
                    let _ = answer.send(result.map(Option::unwrap_or_default));
                });
            }
            ToGossip::Stop => {}
        }
    }

    /// Runs the timers that are due, sends the node's outgoing messages, and queues its events for
    /// the control loop.
    fn run_due_work(&mut self) -> Result<(), String> {
        let monotonic_ms = clock::monotonic_ms();
        if self
            .next_join_ms
            .is_some_and(|due_ms| due_ms <= monotonic_ms)
        {
            self.next_join_ms = None;
            let found = self.join_events.clone();
            let addresses = self.join_addresses.clone();
            task::spawn_local(async move {
                let looked_up = join::look_up(&addresses).await;
                // Sending fails only if the loop has ended.
                let _ = found.send(JoinEvent::Resolved(looked_up)).await;
            });
        }
        let shared = self.shared.clone();
        let core = &mut *shared.core.borrow_mut();
        if core.node.next_due_ms() <= monotonic_ms {
            core.node.tick(now(), &mut core.outbox);
        }
        for (to, bytes) in core.outbox.datagrams.drain(..) {
            if self.udp.try_send_to(&bytes, to).is_err() {
                core.streams.datagrams_unsent += 1;
            }
        }
        let peers = core.node.alive_count();
        shared.open.borrow_mut().raise_limit(peers);
        let exchanges = std::mem::take(&mut core.outbox.exchanges);
        for (name, address) in exchanges {
            streams::exchange(&self.shared, name, address);
        }
        let timeline = core.node.timeline().clone();
        let events = core.node.take_events();
        let round_over = core
            .join_round
            .as_ref()
            .is_some_and(|round| round.pending_count == 0);
        for event in events {
            self.handle_event(event, &timeline)?;
        }
        if round_over {
            self.end_round(core)?;
        }
        // Record that there are no peers only once this node is the cluster's sole member, not
        // while peers are merely unreachable.
        let has_peers = peers > 0;
        if has_peers || timeline.view_at(clock::now_ms()).members().len() == 1 {
            self.bootstrap.set_has_peers(has_peers);
        }
        Ok(())
    }

    /// Queues an event for the control loop. Fails if the cluster refuses this node.
    fn handle_event(&mut self, event: Event, timeline: &Arc<Timeline>) -> Result<(), String> {
        let message = match event {
            Event::TimelineChanged => FromGossip::Timeline(timeline.clone()),
            Event::Refused(refusal) => return Err(refusal.to_string()),
            event => {
                if let Event::Died { incarnation, .. } | Event::IncarnationRaised(incarnation) =
                    event
                {
                    self.incarnation.store(incarnation);
                }
                FromGossip::Event(event)
            }
        };
        self.pending_messages.push(message);
        Ok(())
    }

    /// Handles a change in the store's directory: contacts the listed nodes at once if this node is
    /// alone or has got a new key.
    fn handle_directory_change(&mut self) {
        let core = &mut *self.shared.core.borrow_mut();
        let update = |listing: &mut DirectoryWatcher| {
            listing.update_key(&mut core.node, &self.options.cluster_name)
        };
        let has_new_key = self.directory.as_mut().is_some_and(update);
        if (has_new_key || core.node.alive_count() == 0) && self.next_join_ms.is_some() {
            self.next_join_ms = Some(0);
        }
    }

    /// Starts an attempt to join the cluster, by contacting the resolved join addresses.
    fn start_join_round(&mut self, found: ResolvedAddresses) {
        let ResolvedAddresses {
            mut addresses,
            errors,
        } = found;
        let shared = self.shared.clone();
        let core = &mut *shared.core.borrow_mut();
        for error in errors
            .iter()
            .filter(|error| !self.lookup_errors.contains(error))
        {
            warn!(%error, "a join address is not found in DNS");
        }
        self.bootstrap
            .set_unresolved(addresses.is_empty() && !errors.is_empty());
        self.lookup_errors = errors;
        if let Some(listing) = &mut self.directory {
            let listed = listing.addresses();
            listing.update_key(&mut core.node, &self.options.cluster_name);
            self.bootstrap
                .set_listed_peers(listed.as_ref().map(Vec::len));
            addresses.extend(listed.unwrap_or_default());
        }
        addresses.shuffle(&mut core.rng);
        let known = addresses.len();
        match self.options.max_join_peers {
            _ if std::mem::take(&mut self.is_about_to_bootstrap) => {}
            // Try all addresses, because most of the nodes that the store lists may be dead.
            _ if self.directory.is_some() && core.node.alive_count() == 0 => {}
            0 => {}
            max => addresses.truncate(max),
        }
        self.join_rounds += 1;
        let before = core.outbox.exchanges.len();
        core.node.join(&addresses, now(), &mut core.outbox);
        let to_join = core.outbox.exchanges[before..].iter();
        let left = to_join.filter(|(name, _)| name.is_empty()).count();
        debug!(round = self.join_rounds, peers = left, "trying to join");
        core.join_round = Some(JoinRound {
            number: self.join_rounds,
            is_partial: addresses.len() < known,
            pending_count: left,
            response_count: 0,
            refusals: Vec::new(),
        });
        let found = self.join_events.clone();
        let number = self.join_rounds;
        task::spawn_local(async move {
            tokio::time::sleep(JOIN_TIMEOUT).await;
            let _ = found.send(JoinEvent::TimedOut(number)).await;
        });
    }

    fn time_out_round(&mut self, number: u64) {
        let core = &mut *self.shared.core.borrow_mut();
        if let Some(round) = core
            .join_round
            .as_mut()
            .filter(|round| round.number == number)
        {
            round.pending_count = 0;
        }
    }

    /// Evaluates a finished attempt to contact all join addresses, and schedules the next one.
    fn end_round(&mut self, core: &mut GossipState) -> Result<(), String> {
        let Some(round) = core.join_round.take() else {
            return Ok(());
        };
        let is_first = !std::mem::replace(&mut self.is_first_join_over, true);
        // The address of a dead node that is still listed may now belong to another cluster.
        let is_refused = !round.refusals.is_empty() && self.directory.is_none();
        let has_no_response = round.response_count == 0 && !is_refused;
        let waited_ms = clock::monotonic_ms() - self.started_ms;
        let delay_ms = self.bootstrap.delay_ms();
        if is_first && has_no_response && waited_ms < delay_ms && core.node.alive_count() == 0 {
            if let Some(reason) = self.bootstrap.reason_to_wait()
                // The store usually responds a moment after the first attempt, so do not log yet.
                && (self.directory.is_none() || waited_ms >= STORE_WAIT_LOG_MS)
                && !std::mem::replace(&mut self.has_logged_wait, true)
            {
                let limit = Duration::from_millis(delay_ms);
                info!(
                    reason,
                    ?limit,
                    "looking for other nodes before bootstrapping a cluster"
                );
            }
            // Retry before starting a second cluster: a TCP connection may have broken, or a peer
            // may still be starting.
            self.repeat_first_round();
            return Ok(());
        }
        // When many nodes start together, each contacts only a few. Try all addresses before
        // bootstrapping, or every node that has the lowest name among its few would bootstrap a
        // cluster of its own.
        if is_first && round.is_partial && core.node.would_bootstrap(now()) {
            self.is_about_to_bootstrap = true;
            self.repeat_first_round();
            return Ok(());
        }
        if round.response_count == 0 && self.bootstrap.knows_addresses() {
            core.streams.join_rounds_failed += 1;
            if let Some(refusal) = round.refusals.first() {
                if is_first && is_refused {
                    // Exit instead of bootstrapping a second cluster that would scrape the same
                    // targets.
                    return Err(format!("cannot join the cluster: {refusal}"));
                }
                warn!(%refusal, "the nodes at the join addresses refuse this node");
            } else if is_first && self.directory.is_some() {
                warn!(
                    "no node that the store of `lifecycler.ring` lists responds; if they run, let \
                     them reach each other's gossip port (UDP and TCP), or each scrapes all targets"
                );
            } else if is_first {
                info!("no join address responds: this may be the first node");
            }
        }
        core.node.join_round_over(now(), &mut core.outbox);
        let has_no_peers = core.node.alive_count() == 0;
        let interval_ms = match self.options.rejoin_interval_ms {
            _ if self.join_addresses.is_empty() && self.directory.is_none() => None,
            0 => None,
            interval_ms if has_no_peers => Some(interval_ms.min(REJOIN_WITHOUT_PEERS_MS)),
            interval_ms => Some(interval_ms),
        };
        self.next_join_ms = interval_ms.map(|ms| clock::monotonic_ms().saturating_add(ms));
        self.shared.changed.notify_one();
        Ok(())
    }

    fn repeat_first_round(&mut self) {
        self.is_first_join_over = false;
        self.next_join_ms = Some(clock::monotonic_ms() + JOIN_PAUSE_MS);
        self.shared.changed.notify_one();
    }

    fn leave(&mut self) -> Result<(), String> {
        let core = &mut *self.shared.core.borrow_mut();
        core.node.leave(now(), &mut core.outbox);
        for (to, bytes) in core.outbox.datagrams.drain(..) {
            // If this datagram is lost, the peers' failure detectors notice that this node has
            // stopped.
            let _ = self.udp.try_send_to(&bytes, to);
        }
        Ok(())
    }
}
