//! The gossip thread's event loop: passes datagrams, messages and the time to the protocol's state
//! machine (`Node`), and sends its output.

use super::directory::Listing;
use super::founding::Founding;
use super::incarnation::Incarnation;
use super::join::{self, Found, JoinAddress};
use super::mailbox::{FromGossip, GossipStatus, ToGossip};
use super::options::ClusterOptions;
use super::shared::{Core, JoinRound, now};
use super::sockets::Sockets;
use super::streams::{self, Shared};
use super::waiting::Waiting;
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
/// How long one attempt to contact all join addresses waits for those that do not answer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between a newly started node's attempts to join the cluster.
const JOIN_PAUSE_MS: u64 = 150;
/// A node without live peers retries its join addresses at least this often.
const LONELY_REJOIN_MS: u64 = 5_000;
/// A node says that it waits for the ring's store only after so long.
const STORE_PATIENCE_MS: u64 = 1_000;

/// The initial state of the gossip thread.
pub(super) struct Driver {
    pub(super) core: Core,
    pub(super) options: ClusterOptions,
    pub(super) incarnation: Incarnation,
    pub(super) founding: Founding,
    pub(super) join: Vec<JoinAddress>,
    pub(super) listing: Option<Listing>,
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
            shared: Shared {
                core: Rc::new(RefCell::new(self.core)),
                changed: Rc::default(),
                open: Rc::default(),
            },
            udp,
            tcp,
            options: self.options,
            incarnation: self.incarnation,
            founding: self.founding,
            lookup_errors: Vec::new(),
            has_said_why: false,
            join_addresses: self.join.into(),
            listing: self.listing,
            control,
            waiting: Waiting::default(),
            rounds: 0,
            started_ms: clock::monotonic_ms(),
            has_tried: false,
            is_about_to_found: false,
            found,
            next_join_ms: Some(0),
        };
        gossip_loop.run(messages, joins).await
    }
}

/// An event of a join round, which is one attempt to contact all join addresses.
enum Join {
    Found(Found),
    /// The attempt to join that has this number has timed out.
    TimedOut(u64),
}

struct GossipLoop {
    shared: Shared,
    udp: UdpSocket,
    tcp: TcpListener,
    options: ClusterOptions,
    incarnation: Incarnation,
    founding: Founding,
    /// The errors of the last look-up of the join addresses, which are logged only when new.
    lookup_errors: Vec<String>,
    /// Whether this node has logged why it waits before starting a new cluster.
    has_said_why: bool,
    join_addresses: Rc<[JoinAddress]>,
    listing: Option<Listing>,
    control: mpsc::Sender<FromGossip>,
    /// Messages that did not fit in the control loop's mailbox.
    waiting: Waiting,
    rounds: u64,
    started_ms: u64,
    /// Whether the first attempt to contact all join addresses, including its retries, is over.
    has_tried: bool,
    /// Whether the next attempt is the last one before this node founds a cluster.
    is_about_to_found: bool,
    found: mpsc::Sender<Join>,
    /// When to next try to contact all join addresses, in monotonic ms; `None` if an attempt is
    /// running or none is planned.
    next_join_ms: Option<u64>,
}

impl GossipLoop {
    async fn run(
        mut self,
        mut messages: mpsc::Receiver<ToGossip>,
        mut joins: mpsc::Receiver<Join>,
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
                    Some(message) => self.take(message),
                    None => return Ok(()),
                },
                accepted = self.tcp.accept() => match accepted {
                    Ok((socket, from)) => streams::answer(&self.shared, socket, from),
                    Err(error) => {
                        warn!(%error, "cannot accept a connection on the gossip port");
                        // Probably out of file descriptors; avoid a busy loop.
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                },
                join = joins.recv() => match join {
                    Some(Join::Found(found)) => self.join(found),
                    Some(Join::TimedOut(number)) => self.time_out_round(number),
                    None => {}
                },
                () = self.shared.changed.notified() => {}
                () = Listing::changed(&mut self.listing) => self.follow_listing(),
                permit = control.reserve(), if !self.waiting.is_empty() => match permit {
                    Ok(permit) => {
                        if let Some(message) = self.waiting.pop() {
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
            core.node.receive(from, &bytes[..len], now(), &mut core.out);
        }
    }

    fn take(&mut self, message: ToGossip) {
        let core = &mut *self.shared.core.borrow_mut();
        // Run due timers first, so that the node notices that it was stalled before it answers
        // anything.
        if core.node.next_due_ms() <= clock::monotonic_ms() {
            core.node.tick(now(), &mut core.out);
        }
        match message {
            ToGossip::DesiredState(desired) => core.node.set_desired(desired, now(), &mut core.out),
            ToGossip::ForgetAfter(after_ms) => core.node.set_forget_after_ms(after_ms),
            ToGossip::Forget(name, answer) => {
                let _ = answer.send(core.node.forget(&name, now(), &mut core.out));
            }
            ToGossip::Status(answer) => {
                let now = now();
                core.streams.open = self.shared.open.borrow().count();
                let status = GossipStatus {
                    snapshot: core.node.snapshot(now),
                    counters: *core.node.counters(),
                    streams: core.streams,
                    now_ms: now.unix_ms,
                };
                let _ = answer.send(status);
            }
            ToGossip::ShardPaused(shard) => {
                if !core.node.is_standing_still() {
                    self.waiting.push(FromGossip::ResumeShard(shard));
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
            let (found, addresses) = (self.found.clone(), self.join_addresses.clone());
            task::spawn_local(async move {
                let looked_up = join::look_up(&addresses).await;
                // Sending fails only if the loop has ended.
                let _ = found.send(Join::Found(looked_up)).await;
            });
        }
        let shared = self.shared.clone();
        let core = &mut *shared.core.borrow_mut();
        if core.node.next_due_ms() <= monotonic_ms {
            core.node.tick(now(), &mut core.out);
        }
        for (to, bytes) in core.out.datagrams.drain(..) {
            if self.udp.try_send_to(&bytes, to).is_err() {
                core.streams.datagrams_unsent += 1;
            }
        }
        let peers = core.node.alive_count();
        shared.open.borrow_mut().allow_for(peers);
        let exchanges = std::mem::take(&mut core.out.exchanges);
        for (name, address) in exchanges {
            streams::exchange(&self.shared, name, address);
        }
        let timeline = core.node.timeline().clone();
        let events = core.node.take_events();
        let round_over = core.join.as_ref().is_some_and(|round| round.left == 0);
        for event in events {
            self.take_event(event, &timeline)?;
        }
        if round_over {
            self.end_round(core)?;
        }
        // Record that there are no peers only once this node is the cluster's sole member, not
        // while peers are merely unreachable.
        let has_peers = peers > 0;
        if has_peers || timeline.view_at(clock::now_ms()).members().len() == 1 {
            self.founding.set_has_peers(has_peers);
        }
        Ok(())
    }

    /// Queues an event for the control loop. Fails if the cluster refuses this node.
    fn take_event(&mut self, event: Event, timeline: &Arc<Timeline>) -> Result<(), String> {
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
        self.waiting.push(message);
        Ok(())
    }

    /// Contacts the listed nodes at once if this node is alone or has a new key.
    fn follow_listing(&mut self) {
        let core = &mut *self.shared.core.borrow_mut();
        let update = |one: &mut Listing| one.update_key(&mut core.node, &self.options.cluster_name);
        let has_new_key = self.listing.as_mut().is_some_and(update);
        if (has_new_key || core.node.alive_count() == 0) && self.next_join_ms.is_some() {
            self.next_join_ms = Some(0);
        }
    }

    /// Starts an attempt to join the cluster, by contacting the resolved join addresses.
    fn join(&mut self, found: Found) {
        let Found {
            mut addresses,
            errors,
        } = found;
        let shared = self.shared.clone();
        let core = &mut *shared.core.borrow_mut();
        for error in errors
            .iter()
            .filter(|one| !self.lookup_errors.contains(one))
        {
            warn!(%error, "a join address is not found in DNS");
        }
        self.founding
            .set_unresolved(addresses.is_empty() && !errors.is_empty());
        self.lookup_errors = errors;
        if let Some(listing) = &mut self.listing {
            let listed = listing.addresses();
            listing.update_key(&mut core.node, &self.options.cluster_name);
            self.founding.set_listed(listed.as_ref().map(Vec::len));
            addresses.extend(listed.unwrap_or_default());
        }
        addresses.shuffle(&mut core.rng);
        let known = addresses.len();
        match self.options.max_join_peers {
            _ if std::mem::take(&mut self.is_about_to_found) => {}
            // Most of the listed nodes may be dead.
            _ if self.listing.is_some() && core.node.alive_count() == 0 => {}
            0 => {}
            max => addresses.truncate(max),
        }
        self.rounds += 1;
        let before = core.out.exchanges.len();
        core.node.join(&addresses, now(), &mut core.out);
        let to_join = core.out.exchanges[before..].iter();
        let left = to_join.filter(|(name, _)| name.is_empty()).count();
        debug!(round = self.rounds, peers = left, "trying to join");
        core.join = Some(JoinRound {
            number: self.rounds,
            is_partial: addresses.len() < known,
            left,
            answered: 0,
            refusals: Vec::new(),
        });
        let (found, number) = (self.found.clone(), self.rounds);
        task::spawn_local(async move {
            tokio::time::sleep(JOIN_TIMEOUT).await;
            let _ = found.send(Join::TimedOut(number)).await;
        });
    }

    fn time_out_round(&mut self, number: u64) {
        let core = &mut *self.shared.core.borrow_mut();
        if let Some(round) = core.join.as_mut().filter(|round| round.number == number) {
            round.left = 0;
        }
    }

    /// Evaluates a finished attempt to contact all join addresses, and schedules the next one.
    fn end_round(&mut self, core: &mut Core) -> Result<(), String> {
        let Some(round) = core.join.take() else {
            return Ok(());
        };
        let is_first = !std::mem::replace(&mut self.has_tried, true);
        // The address of a dead node that is still listed may now belong to another cluster.
        let is_refused = !round.refusals.is_empty() && self.listing.is_none();
        let in_vain = round.answered == 0 && !is_refused;
        let waited_ms = clock::monotonic_ms() - self.started_ms;
        let delay_ms = self.founding.delay_ms();
        if is_first && in_vain && waited_ms < delay_ms && core.node.alive_count() == 0 {
            if let Some(reason) = self.founding.reason_to_wait()
                // A store usually answers a moment after the first attempt.
                && (self.listing.is_none() || waited_ms >= STORE_PATIENCE_MS)
                && !std::mem::replace(&mut self.has_said_why, true)
            {
                let limit = Duration::from_millis(delay_ms);
                info!(
                    reason,
                    ?limit,
                    "looking for other nodes before founding a cluster"
                );
            }
            // Retry before starting a second cluster: a TCP connection may have broken, or a peer
            // may still be starting.
            self.repeat_first_round();
            return Ok(());
        }
        // Of many nodes that start together, each meets only a few. Unless it asks the rest too,
        // every node with the lowest name among those few founds a cluster.
        if is_first && round.is_partial && core.node.would_found(now()) {
            self.is_about_to_found = true;
            self.repeat_first_round();
            return Ok(());
        }
        if round.answered == 0 && self.founding.knows_addresses() {
            core.streams.join_rounds_failed += 1;
            if let Some(refusal) = round.refusals.first() {
                if is_first && is_refused {
                    // Exit instead of founding a second cluster that would scrape the same targets.
                    return Err(format!("cannot join the cluster: {refusal}"));
                }
                warn!(%refusal, "the nodes at the join addresses refuse this node");
            } else if is_first && self.listing.is_some() {
                warn!(
                    "no node that the store of `lifecycler.ring` lists answers; if they run, let \
                     them reach each other's gossip port (UDP and TCP), or each scrapes all targets"
                );
            } else if is_first {
                info!("no join address answers: this may be the first node");
            }
        }
        core.node.join_round_over(now(), &mut core.out);
        let is_lonely = core.node.alive_count() == 0;
        let interval_ms = match self.options.rejoin_interval_ms {
            _ if self.join_addresses.is_empty() && self.listing.is_none() => None,
            0 => None,
            interval_ms if is_lonely => Some(interval_ms.min(LONELY_REJOIN_MS)),
            interval_ms => Some(interval_ms),
        };
        self.next_join_ms = interval_ms.map(|ms| clock::monotonic_ms().saturating_add(ms));
        self.shared.changed.notify_one();
        Ok(())
    }

    fn repeat_first_round(&mut self) {
        self.has_tried = false;
        self.next_join_ms = Some(clock::monotonic_ms() + JOIN_PAUSE_MS);
        self.shared.changed.notify_one();
    }

    fn leave(&mut self) -> Result<(), String> {
        let core = &mut *self.shared.core.borrow_mut();
        core.node.leave(now(), &mut core.out);
        for (to, bytes) in core.out.datagrams.drain(..) {
            // If this datagram is lost, the peers' failure detectors notice that this node has
            // stopped.
            let _ = self.udp.try_send_to(&bytes, to);
        }
        Ok(())
    }
}
