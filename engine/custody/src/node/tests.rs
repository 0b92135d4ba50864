//! Tests single rules of custody, on nodes with one shard and a real queue but no records. The
//! simulator tests them together.

use super::*;
use crate::effects::PeerRequest;
use crate::effects::{FenceOpening, Member, ShardState};
use crate::manifest::WalManifest;
use ringscrape_config::Config;
use ringscrape_remote_write::LastAnswer;
use ringscrape_remote_write::internal::QueueSettings;
use ringscrape_remote_write::internal::{EndpointQueue, FenceWait, QueueState, Waiter};
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::scrape::Position;
use serde_json::json;
use std::sync::Arc;

const START_MS: i64 = 1_800_000_000_000;
const WAL: &str = "0123456789abcdef";

/// A WAL that ends at this position, and has nothing to send.
struct EmptyWal(Position);

impl LogSource for EmptyWal {
    fn next(&mut self, from: Position) -> Next {
        match from < self.0 {
            true => Next::Skip { next: self.0 },
            false => Next::End,
        }
    }
}

struct Node {
    custody: Custody,
    queue: EndpointQueue,
    end: EmptyWal,
    saved: Option<SavedFences>,
    is_discarded: bool,
    /// The queue state that the shard reports for the endpoint `receiver`. Unless that queue is
    /// drained, the endpoint has unacknowledged records.
    state: Option<QueueState>,
    behind: Vec<String>,
    /// The endpoints and tenants for which the latest partly opened fence stayed closed.
    unacknowledged: Vec<String>,
    /// For the ticket of each request that this node serves: the requester, and its own ticket.
    requesters: BTreeMap<Ticket, (&'static str, Ticket)>,
}

/// The nodes under test. A node that is not in `nodes`, or is in `unreachable`, does not respond.
#[derive(Default)]
struct Cluster {
    nodes: BTreeMap<&'static str, Node>,
    unreachable: Vec<&'static str>,
    /// The replies to successive `ListMembers` effects. The last one is repeated.
    members: Vec<Vec<&'static str>>,
    elapsed_ms: u64,
    /// How many watches have begun.
    watches: usize,
}

impl Cluster {
    fn now(&self) -> Now {
        Now {
            unix_ms: START_MS + self.elapsed_ms as i64,
            monotonic_ms: self.elapsed_ms,
        }
    }

    fn start(&mut self, name: &'static str, previous_run: PreviousRun) {
        let text = "remote_write: [{url: 'http://127.0.0.1/'}]";
        let config = Config::parse("/r.yml".as_ref(), text, &|_| None).unwrap();
        let options = QueueSettings {
            endpoint: config.endpoints()[0].clone(),
            low_water: Position::default(),
            highest_sent: Position::default(),
            run_start: Position::default(),
            isolation_requests_per_s: 1.0,
        };
        let node = Node {
            saved: Some(previous_run.fences.clone()),
            custody: Custody::new(name, 1, previous_run, self.now()),
            queue: EndpointQueue::new(options, &[], (Arc::default(), 1), Default::default()),
            end: EmptyWal(Position::default()),
            is_discarded: false,
            state: None,
            behind: Vec::new(),
            unacknowledged: Vec::new(),
            requesters: BTreeMap::new(),
        };
        self.kill(name);
        self.nodes.insert(name, node);
    }

    /// Ends a process, and with it the streams to and from it.
    fn kill(&mut self, name: &str) {
        let requesters = self.nodes.remove(name).map(|node| node.requesters);
        for node in self.nodes.values_mut() {
            node.requesters
                .retain(|_, (requester, _)| *requester != name);
        }
        for (requester, ticket) in requesters.into_iter().flat_map(BTreeMap::into_values) {
            if requester != name {
                self.with(requester, |custody, now| {
                    custody.reply(ticket, Reply::Failed, now)
                });
            }
        }
    }

    fn of(names: &[&'static str]) -> Self {
        let mut cluster = Self::default();
        names
            .iter()
            .for_each(|name| cluster.start(name, PreviousRun::default()));
        cluster
    }

    fn with<T>(&mut self, name: &str, call: impl FnOnce(&mut Custody, Now) -> T) -> T {
        let now = self.now();
        call(&mut self.nodes.get_mut(name).unwrap().custody, now)
    }

    fn hand_over(&mut self, from: &'static str, to: &str, target: u64) {
        if self.nodes.contains_key(from) {
            self.with(from, |custody, _| custody.end_probation(false));
        }
        self.run(0);
        let source = WalLocation::own_wal_of(from);
        self.with(to, |custody, now| {
            custody.close_handover_fence(source, &[(target, 0)], now)
        });
        self.run(0);
    }

    /// The nodes that the saved fences of this one wait for.
    fn waits_for(&self, name: &str) -> Vec<String> {
        let file = serde_json::to_value(&self.nodes[name].saved).unwrap();
        file.as_object().unwrap().keys().cloned().collect()
    }

    /// Gives a node's shard the receiver's latest response, and its oldest unsent sample.
    fn set_state(&mut self, name: &str, status: u16, oldest_ms: Option<i64>) {
        let text = "".into();
        let at_ms = self.now().unix_ms;
        let mut state = QueueState {
            identity: "receiver".to_owned(),
            is_drained: oldest_ms.is_none(),
            response: Some(LastAnswer {
                status,
                text,
                since_ms: at_ms,
                at_ms,
            }),
            ..QueueState::default()
        };
        state.stats.timestamp_ms_oldest_pending = oldest_ms;
        self.nodes.get_mut(name).unwrap().state = Some(state);
    }

    fn run(&mut self, seconds: u64) {
        let until_ms = self.elapsed_ms + seconds * 1_000;
        loop {
            let mut effects = Vec::new();
            for (name, node) in &mut self.nodes {
                effects.extend(
                    node.custody
                        .take_effects()
                        .into_iter()
                        .map(|effect| (*name, effect)),
                );
            }
            if effects.is_empty() && self.elapsed_ms == until_ms {
                return;
            } else if effects.is_empty() {
                self.elapsed_ms += 100;
                let now = self.now();
                self.nodes
                    .values_mut()
                    .for_each(|node| node.custody.tick(now));
            }
            for (name, effect) in effects {
                if let Some((ticket, reply)) = self.carry_out(name, effect) {
                    self.with(name, |custody, now| custody.reply(ticket, reply, now));
                }
            }
        }
    }

    fn carry_out(&mut self, name: &'static str, effect: Effect) -> Option<(Ticket, Reply)> {
        self.watches += usize::from(matches!(effect, Effect::AskPeer(.., PeerRequest::Watch(_))));
        let mut reachable = Vec::from_iter(self.nodes.keys().map(|name| name.to_string()));
        reachable.retain(|name| !self.unreachable.contains(&name.as_str()));
        let node = self.nodes.get_mut(name).unwrap();
        Some(match effect {
            Effect::AskShards(ticket, _, request) => (ticket, node.ask_shard(request)),
            Effect::OpenFence(_, fence, FenceOpening::Full) => {
                node.queue.open_fence(fence, &[]);
                return None;
            }
            Effect::AskPeer(ticket, peer, request) if reachable.contains(&peer) => {
                let asked = self.with(&peer, |custody, now| custody.respond(request, now));
                self.nodes
                    .get_mut(&*peer)
                    .unwrap()
                    .requesters
                    .insert(asked, (name, ticket));
                return None;
            }
            Effect::AskPeer(ticket, ..) => (ticket, Reply::Failed),
            Effect::Finished(ticket, reply) => {
                let (requester, ticket) = node.requesters.remove(&ticket)?;
                self.with(requester, |custody, now| custody.reply(ticket, reply, now));
                return None;
            }
            Effect::BroadcastNotice(ticket, mut peers, notice) => {
                peers.retain(|peer| reachable.contains(peer));
                for peer in &peers {
                    self.with(peer, |custody, now| {
                        custody.respond(PeerRequest::Notify(notice.clone()), now)
                    });
                }
                (ticket, Reply::NoticeConfirmed(peers.into_iter().collect()))
            }
            Effect::ListMembers(ticket) => {
                let names = self.members.first().cloned().unwrap_or_default();
                self.members.drain(..usize::from(self.members.len() > 1));
                let member = |name: &str| Member {
                    name: name.to_owned(),
                    is_running: true,
                    is_active: true,
                    sends_notices: name != "old",
                };
                (
                    ticket,
                    Reply::Members(names.into_iter().map(member).collect()),
                )
            }
            Effect::SaveFences(ticket, _, fences) => {
                node.saved = Some(fences);
                (ticket, Reply::Done)
            }
            Effect::CopyWal {
                ticket,
                node,
                allows_missing_endpoints: false,
                ..
            } if node == "unlike" => (ticket, Reply::Unsupported),
            Effect::SaveMoves(ticket, _) | Effect::CopyWal { ticket, .. } => (ticket, Reply::Done),
            Effect::DiscardWal(ticket, _) => {
                node.is_discarded = true;
                (ticket, Reply::Positions(vec![node.end.0]))
            }
            Effect::OpenFence(_, _, opening) => {
                node.unacknowledged = opening.unacknowledged().to_vec();
                return None;
            }
            Effect::CancelRequest(ticket) => {
                let requesters = self.nodes.values_mut().map(|node| &mut node.requesters);
                requesters.for_each(|all| all.retain(|_, requester| *requester != (name, ticket)));
                (ticket, Reply::Failed)
            }
            Effect::DeletePartialWal(_) | Effect::Log(_) => return None,
            other => panic!("these nodes have no jobs: {other:?}"),
        })
    }
}

impl Node {
    /// Replies like a shard whose WAL keeps growing, and whose targets have all moved away.
    fn ask_shard(&mut self, request: ShardRequest) -> Reply {
        self.end.0.offset += 8;
        self.queue
            .poll(&mut self.end, Default::default(), 1, &mut Vec::new());
        let unacknowledged = |awaited: &FenceWait| {
            let requester = Waiter {
                fences_below: awaited.fences_below,
                targets: awaited.targets.as_deref(),
                ..Waiter::FOR_ALL
            };
            match self.queue.unacknowledged(awaited.ends[0], true, requester) {
                Some(_) if self.state.iter().all(|state| state.is_drained) => Vec::new(),
                _ => vec!["receiver".to_owned()],
            }
        };
        match request {
            ShardRequest::EndPosition => Reply::Positions(vec![self.end.0]),
            ShardRequest::Unacknowledged(marks) => {
                Reply::ShardsUnacknowledged(vec![marks.iter().map(unacknowledged).collect()])
            }
            ShardRequest::CloseFence { fence, targets, .. } => {
                self.queue.close_fence(fence, &targets[0], self.end.0);
                Reply::Positions(vec![self.end.0])
            }
            ShardRequest::QueueStates(_) => Reply::ShardStates(vec![ShardState {
                lagging: self.behind.clone(),
                awaits_first_success: false,
                endpoints: Vec::from_iter(self.state.clone()),
            }]),
        }
    }
}

fn previous_run(fences: serde_json::Value) -> PreviousRun {
    PreviousRun {
        fences: serde_json::from_value(fences).unwrap(),
        ..PreviousRun::default()
    }
}

fn parts() -> serde_json::Value {
    json!([{"targets": [1], "segment": 0, "offset": 0}])
}

fn manifest(id: &str, bytes: u64) -> WalManifest {
    let mut manifest = WalManifest::default();
    manifest.log = id.to_owned();
    manifest.files = vec![("1.wal".to_owned(), bytes)];
    manifest
}

fn adopted_by(node: &str) -> WalLocation {
    let node = node.to_owned();
    let wal = Some(WAL.to_owned());
    WalLocation { node, log: wal }
}

#[test]
fn nodes_that_swap_targets_do_not_wait_for_each_other_for_ever() {
    let mut cluster = Cluster::of(&["a", "b"]);
    cluster.hand_over("a", "b", 1);
    cluster.hand_over("b", "a", 2);
    // Both hold samples back before their first requests.
    assert_eq!(
        [cluster.waits_for("a"), cluster.waits_for("b")],
        [["b"], ["a"]]
    );
    cluster.run(5);
    assert!(cluster.waits_for("a").is_empty() && cluster.waits_for("b").is_empty());
}

#[test]
fn a_handover_is_confirmed_only_when_its_fence_is_saved() {
    let mut cluster = Cluster::of(&["a"]);
    cluster.run(0);
    cluster.with("a", |custody, now| {
        let mut handovers = Vec::new();
        let mut saving = Vec::new();
        // The second handover arrives while the first one's fence is being saved.
        for id in [1, 2] {
            handovers.push(custody.close_handover_fence(
                WalLocation::own_wal_of("b"),
                &[(id, 0)],
                now,
            ));
            let [Effect::AskShards(ticket, ..)] = custody.take_effects()[..] else {
                panic!("the fence is not closed first");
            };
            custody.reply(ticket, Reply::Positions(vec![Position::default()]), now);
            saving.extend(custody.take_effects());
        }
        for (handover, count) in handovers.into_iter().zip([1, 2]) {
            let [Effect::SaveFences(ticket, None, fences)] = &saving[..] else {
                panic!("{saving:?}");
            };
            assert_eq!(json!(fences)["b"].as_array().unwrap().len(), count);
            custody.reply(*ticket, Reply::Done, now);
            saving = custody.take_effects();
            assert!(
                matches!(saving.remove(0), Effect::Finished(ticket, Reply::Done)
                    if ticket == handover)
            );
        }
    });
}

#[test]
fn a_restored_fence_stays_in_the_file_exactly_until_it_opens() {
    let mut cluster = Cluster::of(&["other"]);
    let fence = json!([{"mark": null, "parts": parts()}]);
    cluster.start("a", previous_run(json!({"other": fence, "silent": fence})));
    cluster.run(5);
    assert_eq!(cluster.waits_for("a"), ["silent"]);
    cluster.with("a", |custody, now| {
        custody.respond(PeerRequest::ForgetNode("silent".into()), now)
    });
    cluster.run(0);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn a_fence_of_another_number_of_shards_is_closed_again() {
    let mut cluster = Cluster::default();
    let parts = json!([parts()[0], parts()[0]]);
    cluster.start(
        "a",
        previous_run(json!({"b": [{"mark": null, "parts": parts}]})),
    );
    let effects = cluster.with("a", |custody, _| custody.effects.clone());
    let is_hold = |effect: &Effect| {
        matches!(
            effect,
            Effect::AskShards(_, _, ShardRequest::CloseFence { .. })
        )
    };
    assert!(effects.iter().any(is_hold), "{effects:?}");
    cluster.run(5);
    assert_eq!(cluster.waits_for("a"), ["b"]);
}

#[test]
fn after_all_nodes_have_stopped_one_that_saw_no_outage_waits_for_the_others() {
    let mut cluster = Cluster::of(&["sent"]);
    let previous_run = PreviousRun {
        was_last_to_stop: true,
        peers: [("sent".into(), 0), ("silent".into(), 0)].into(),
        ..PreviousRun::default()
    };
    cluster.start("a", previous_run);
    cluster.run(29);
    assert_eq!(cluster.waits_for("a"), ["silent"]);
    cluster.run(3);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn a_fence_of_an_older_release_is_not_waited_for_by_an_earlier_one() {
    let mut cluster = Cluster::default();
    let id = crate::marks::fence_id_at(START_MS - 9_000);
    cluster.start(
        "a",
        previous_run(json!({"b": [{"id": id, "parts": parts()}]})),
    );
    let fence = json!([{"id": 7, "parts": parts(), "since_ms": START_MS - 5_000}]);
    cluster.start("b", previous_run(json!({"a": fence})));
    cluster.run(5);
    assert!(cluster.waits_for("a").is_empty() && cluster.waits_for("b").is_empty());
}

#[test]
fn the_wait_for_a_silent_node_goes_on_after_a_restart() {
    let mut cluster = Cluster::of(&["a"]);
    cluster.hand_over("silent", "a", 1);
    cluster.run(25);
    cluster.start("a", previous_run(json!(cluster.nodes["a"].saved)));
    cluster.run(9);
    assert_eq!(cluster.waits_for("a"), ["silent"]);
    cluster.run(5);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn a_crashed_node_is_waited_for_half_a_minute_although_the_receivers_work() {
    let mut cluster = Cluster::of(&["a"]);
    cluster.hand_over("killed", "a", 1);
    cluster.with("a", |custody, now| custody.on_peer_crashed("killed", now));
    cluster.run(29);
    assert_eq!(cluster.waits_for("a"), ["killed"]);
    cluster.run(3);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn a_target_waits_for_the_owner_before_one_that_crashes() {
    let mut cluster = Cluster::of(&["first", "second", "third"]);
    cluster.members = vec![vec!["first"]];
    // The first owner has a backlog, because it waits for a node that is expected back.
    cluster.hand_over("silent", "first", 1);
    let node = "silent".to_owned();
    cluster.with("first", |custody, _| {
        custody.receive_notice(StopNotice::Stays { node })
    });
    for (from, to) in [("first", "second"), ("second", "third")] {
        cluster.run(3);
        cluster.hand_over(from, to, 1);
    }
    cluster.run(3);
    cluster.kill("second");
    cluster.with("third", |custody, now| {
        custody.on_peer_crashed("second", now)
    });
    cluster.run(60);
    assert_eq!(cluster.waits_for("third"), ["first"]);
}

#[test]
fn a_target_in_an_adopted_wal_waits_for_the_owner_before_one_that_crashes() {
    let mut cluster = Cluster::of(&["first", "adopter"]);
    cluster.members = vec![vec!["first"]];
    cluster.set_state("first", 204, Some(0));
    let fence = json!({"parts": parts(), "id": crate::marks::fence_id_at(START_MS)});
    let fences = previous_run(json!({"second": [fence]})).fences;
    cluster.with("adopter", |custody, now| {
        custody.adopt(manifest(WAL, 0), fences, now)
    });
    cluster.with("adopter", |custody, now| {
        custody.on_peer_crashed("second", now)
    });
    cluster.run(60);
    assert_eq!(cluster.waits_for("adopter"), ["first"]);
}

#[test]
fn a_resumed_node_lets_its_peers_go_first_but_not_those_that_it_hands_over_to() {
    for (hands_over, waits_for) in [(false, &[][..]), (true, &["a"][..])] {
        let mut cluster = Cluster::of(&["a", "next", "silent"]);
        cluster.members = vec![vec!["next", "silent"]];
        cluster.unreachable = vec!["silent"];
        cluster.with("a", Custody::resume_after_crash);
        cluster.run(1);
        if hands_over {
            cluster.hand_over("a", "next", 1);
        }
        cluster.run(1);
        assert_eq!(cluster.waits_for("a"), ["silent"]);
        assert_eq!(cluster.waits_for("next"), waits_for);
        cluster.unreachable.clear();
        cluster.run(5);
        assert!(cluster.waits_for("a").is_empty() && cluster.waits_for("next").is_empty());
    }
}

#[test]
fn a_silent_node_counts_as_crashed_unless_it_is_expected_back() {
    for (heard_ms, waits_s) in [(None, 30), (Some(START_MS), 30), (Some(i64::MAX), 300)] {
        let mut cluster = Cluster::of(&["a"]);
        cluster.hand_over("silent", "a", 1);
        if let Some(at_ms) = heard_ms {
            let node = "silent".to_owned();
            cluster.with("a", |custody, _| {
                custody.apply_notice(&StopNotice::Stays { node }, at_ms)
            });
        }
        cluster.run(waits_s - 1);
        assert_eq!(cluster.waits_for("a"), ["silent"]);
        cluster.run(5);
        assert!(cluster.waits_for("a").is_empty());
    }
}

#[test]
fn a_fence_follows_a_wal_that_moved_without_a_notice_before_its_node_restarted() {
    // A fence from after the move is for the WAL of the node's next run, which is sent.
    for (since_ms, waits_for) in [(START_MS - 1, &["silent"][..]), (START_MS + 1, &[][..])] {
        for wal in [None, Some(WAL.to_owned())] {
            let mut cluster = Cluster::default();
            let fence = json!([{"parts": parts(), "log": wal, "since_ms": since_ms}]);
            cluster.start("a", previous_run(json!({"restarted": fence})));
            let node = "restarted".to_owned();
            let to = adopted_by("silent");
            let at_ms = START_MS;
            let from = WalLocation { node, log: wal };
            let moves = vec![MovedWal { from, to, at_ms }];
            cluster.start(
                "restarted",
                PreviousRun {
                    moves,
                    ..PreviousRun::default()
                },
            );
            cluster.run(5);
            assert_eq!(cluster.waits_for("a"), waits_for);
        }
    }
}

#[test]
fn a_node_with_a_new_disk_tells_where_the_wal_of_its_old_one_went() {
    let mut cluster = Cluster::of(&["witness", "replaced"]);
    cluster.members = vec![vec!["witness"]];
    let from = WalLocation::own_wal_of("replaced");
    let to = adopted_by("silent");
    cluster.with("witness", |custody, _| {
        custody.receive_notice(StopNotice::Moved { from, to })
    });
    let fence = json!([{"parts": parts(), "since_ms": START_MS - 1}]);
    cluster.start("a", previous_run(json!({"replaced": fence})));
    cluster.run(1);
    assert_eq!(cluster.waits_for("a"), ["silent"]);
}

#[test]
fn an_adopted_wal_follows_the_wals_that_moved_while_it_was_copied() {
    let mut cluster = Cluster::of(&["a"]);
    let from = WalLocation::own_wal_of("b");
    let to = adopted_by("c");
    cluster.with("a", |custody, now| {
        custody.respond(PeerRequest::Notify(StopNotice::Moved { from, to }), now)
    });
    let fences = previous_run(json!({"b": [{"parts": parts(), "since_ms": START_MS - 1}]})).fences;
    cluster.with("a", |custody, now| {
        custody.adopt(manifest("1", 0), fences, now)
    });
    cluster.run(1);
    assert_eq!(cluster.waits_for("a"), ["c"]);
}

#[test]
fn an_adopted_wal_is_not_called_sent_before_its_shards_send() {
    let mut cluster = Cluster::of(&["b"]);
    cluster.with("b", |custody, now| {
        custody.adopt(manifest(WAL, 0), SavedFences::default(), now)
    });
    cluster.start(
        "a",
        previous_run(json!({"b": [{"parts": parts(), "log": WAL}]})),
    );
    cluster.run(20);
    assert_eq!(cluster.waits_for("a"), ["b"]);
    cluster.with("b", |custody, now| {
        custody.record_adopted_stats(WAL, true, 0, now)
    });
    cluster.run(2);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn a_wal_goes_to_the_peer_that_has_the_least_to_send() {
    for (busy, idle) in [("b", "c"), ("c", "b")] {
        let has_adopted = (WalLocation::own_wal_of("d"), adopted_by(busy));
        let has_restarted = (WalLocation::own_wal_of(idle), adopted_by("d"));
        for (from, to) in [has_adopted, has_restarted] {
            let mut cluster = Cluster::of(&["a", "b", "c"]);
            cluster.members = vec![vec!["b", "c"]];
            cluster.with("a", |custody, now| {
                custody.respond(PeerRequest::Notify(StopNotice::Moved { from, to }), now);
                let id = WAL.replace('0', "f");
                let kept = vec![7];
                custody.depart(
                    Some(OwnWal {
                        id,
                        retained_keys: kept,
                    }),
                    now,
                );
            });
            cluster.run(0);
            assert_eq!(cluster.waits_for("a"), [idle]);
        }
    }
}

#[test]
fn a_wal_stays_unless_the_adopter_and_all_older_nodes_hear_of_its_move() {
    for (deaf, is_discarded) in [("other", true), ("adopter", false), ("old", false)] {
        let mut cluster = Cluster::of(&["a", "adopter", "other", "old"]);
        // The adopter is declared dead during the copy.
        cluster.unreachable = vec![deaf];
        cluster.members = vec![vec!["adopter"], vec!["other", "old"]];
        let id = WAL.to_owned();
        let kept = vec![7];
        cluster.with("a", |custody, now| {
            custody.depart(
                Some(OwnWal {
                    id,
                    retained_keys: kept,
                }),
                now,
            )
        });
        cluster.run(0);
        assert_eq!(cluster.nodes["a"].is_discarded, is_discarded, "{deaf}");
        // The targets that stay wait for the adopter in the next run.
        assert_eq!(cluster.waits_for("a") == ["adopter"], is_discarded);
    }
}

/// The minute in which b stops waiting for a, if that is within three hours. `each` is called twice
/// a minute to set the nodes' states.
fn minute_given_up(each: impl Fn(&mut Cluster, i64)) -> Option<i64> {
    let mut cluster = Cluster::of(&["a", "b"]);
    cluster.hand_over("a", "b", 1);
    (0..360).map(|half| half / 2).find(|minute| {
        each(&mut cluster, *minute);
        cluster.run(30);
        cluster.waits_for("b").is_empty()
    })
}

#[test]
fn the_hour_of_a_holder_begins_when_it_stops_advancing() {
    let minute = minute_given_up(|all, minute| all.set_state("a", 204, Some(minute.min(80))));
    assert!(matches!(minute, Some(140..145)), "{minute:?}");
}

#[test]
fn the_hour_of_a_holder_stands_still_while_this_node_cannot_send() {
    let minute = minute_given_up(|all, minute| {
        all.set_state("a", 0, Some(0));
        let unreached = (30..110).contains(&minute).then(|| "receiver".to_owned());
        all.with("b", |custody, now| {
            custody.set_unreachable_endpoints(Vec::from_iter(unreached), now)
        });
    });
    assert!(matches!(minute, Some(140..145)), "{minute:?}");
}

#[test]
fn a_throttled_holder_is_blamed_only_once_this_node_gets_through() {
    for status in [429, 503] {
        let minute = minute_given_up(|all, minute| {
            all.set_state("a", status, Some(0));
            if minute >= 80 {
                all.set_state("b", 204, None);
            }
        });
        assert!(matches!(minute, Some(140..145)), "{minute:?}");
    }
}

#[test]
fn a_holder_is_not_blamed_for_waiting_but_two_cannot_excuse_each_other() {
    let mut cluster = Cluster::of(&["a", "b"]);
    for (from, to, target) in [("a", "b", 1), ("b", "a", 2)] {
        cluster.set_state(from, 401, Some(0));
        cluster.hand_over(from, to, target);
        cluster.run(1);
    }
    cluster.run(115 * 60);
    assert!(cluster.waits_for("b").is_empty());
    assert_eq!(cluster.waits_for("a"), ["b"]);
    cluster.run(15 * 60);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn a_silent_node_is_waited_for_until_an_outage_ends_or_for_a_week() {
    for (stays, ends) in [(false, true), (true, true), (true, false)] {
        let mut cluster = Cluster::of(&["a"]);
        cluster.hand_over("silent", "a", 1);
        cluster.with("a", |custody, now| {
            custody.set_unreachable_endpoints(vec!["receiver".to_owned()], now);
            let node = "silent".to_owned();
            match stays {
                true => custody.receive_notice(StopNotice::Stays { node }),
                false => custody.on_peer_crashed(&node, now),
            }
        });
        cluster.run(1);
        cluster.elapsed_ms += crate::fences::GIVE_UP_AFTER_MS as u64 - 20_000;
        cluster.run(10);
        assert_eq!(cluster.waits_for("a"), ["silent"]);
        assert!(cluster.with("a", |custody, now| custody.needs_probes(now)));
        match ends {
            true => cluster.with("a", |custody, now| {
                custody.set_unreachable_endpoints(Vec::new(), now)
            }),
            false => cluster.run(18),
        }
        cluster.run(2);
        assert!(cluster.waits_for("a").is_empty());
    }
}

#[test]
fn the_wait_for_a_dead_node_is_skipped_on_request_and_by_fresh_first() {
    let text = "remote_write: [{name: plain, url: 'http://127.0.0.1/'},
        {name: fresh, url: 'http://127.0.0.1/', fresh_first: {out_of_order_time_window: 1h}}]";
    let config = Config::parse("/r.yml".as_ref(), text, &|_| None).unwrap();
    let mut cluster = Cluster::of(&["a"]);
    cluster.hand_over("killed", "a", 1);
    cluster.hand_over("slow", "a", 2);
    cluster.with("a", |custody, now| {
        custody.set_endpoints(&config.endpoints());
        custody.on_peer_crashed("killed", now);
    });
    cluster.run(1);
    assert_eq!(cluster.nodes["a"].unacknowledged, ["plain"]);
    assert_eq!(cluster.waits_for("a"), ["killed", "slow"]);
    cluster.with("a", |custody, _| custody.skip_crash_wait());
    cluster.run(1);
    assert_eq!(cluster.waits_for("a"), ["slow"]);
}

#[test]
fn nothing_waits_for_a_sent_wal_that_the_disk_is_slow_to_delete() {
    let mut cluster = Cluster::of(&["b"]);
    cluster.set_state("b", 204, Some(0));
    cluster.with("b", |custody, now| {
        custody.adopt(manifest(WAL, 0), SavedFences::default(), now);
        assert!(custody.record_adopted_stats(WAL, false, 0, now) && custody.is_sent(WAL));
        assert!(
            !custody
                .manifests("own", |_| true, Vec::new(), now)
                .contains_key(WAL)
        );
    });
    cluster.start(
        "a",
        previous_run(json!({"b": [{"parts": parts(), "log": WAL}]})),
    );
    cluster.run(1);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn bytes_limit_adoption_and_a_copy_that_has_ceased_frees_them() {
    let mut cluster = Cluster::of(&["a"]);
    let takes = |cluster: &mut Cluster, id: u64, bytes| {
        let manifest = manifest(&id.to_string(), bytes);
        cluster.with("a", |custody, now| {
            custody.accept_offer(manifest, false, 1_000, now).is_ok()
        })
    };
    assert!((0..100).all(|id| takes(&mut cluster, id, 10)));
    cluster.run(59);
    assert!(!takes(&mut cluster, 100, 1));
    assert!(cluster.with("a", |custody, now| {
        custody.continue_receiving("0", now).is_ok()
    }));
    cluster.run(2);
    assert!(cluster.with("a", |custody, now| {
        custody.continue_receiving("1", now).is_err()
    }));
    assert!(!takes(&mut cluster, 100, 991) && takes(&mut cluster, 100, 990));
    cluster.with("a", |custody, _| custody.stop_adopting());
    assert_eq!(
        cluster.with("a", |custody, now| custody.continue_receiving("0", now)),
        Err(REFUSAL_STOPPING)
    );
}

#[test]
fn retention_takes_from_the_oldest_adopted_wal_first() {
    Cluster::of(&["a"]).with("a", |custody, now| {
        let ids = ["oldest", "middle", "newest"];
        for (id, closed_ms) in ids.into_iter().zip(0..) {
            let mut manifest = manifest(id, 999);
            manifest.closed_ms = closed_ms;
            custody.adopt(manifest, SavedFences::default(), now);
            custody.record_adopted_stats(id, true, 100, now);
        }
        assert_eq!(ids.map(|id| custody.capacity_for(id, 150)), [0, 50, 150]);
    });
}

#[test]
fn a_backlog_without_an_endpoint_is_kept_for_a_day_and_takes_no_other_with_it() {
    let mut cluster = Cluster::of(&["a"]);
    let mut manifest = manifest(WAL, 0);
    manifest.endpoints.insert("deleted".to_owned(), 1);
    cluster.with("a", |custody, now| {
        assert_eq!(
            custody.accept_offer(manifest.clone(), false, 0, now),
            Err(REFUSAL_MISSING_ENDPOINT)
        );
        assert_eq!(
            custody
                .accept_offer(manifest.clone(), true, 0, now)
                .unwrap(),
            ["deleted"]
        );
        custody.adopt(manifest, SavedFences::default(), now);
        assert_eq!(custody.sending_endpoints(WAL, now), []);
    });
    for (hours, has_backlog, is_sent) in [(23, false, false), (48, true, false), (48, false, true)]
    {
        cluster.elapsed_ms = hours * 3_600_000;
        assert_eq!(
            cluster.with("a", |custody, now| custody.record_adopted_stats(
                WAL,
                has_backlog,
                0,
                now
            )),
            is_sent
        );
    }
}

#[test]
fn a_peer_that_lacks_an_endpoint_gets_a_wal_only_if_no_other_takes_it() {
    for (peers, adopter) in [
        (vec!["b", "unlike"], "b"),
        (vec!["unlike", "b"], "b"),
        (vec!["unlike"], "unlike"),
    ] {
        let mut cluster = Cluster::of(&["a", "b", "unlike"]);
        cluster.members = vec![peers];
        let id = WAL.to_owned();
        let kept = vec![7];
        cluster.with("a", |custody, now| {
            custody.depart(
                Some(OwnWal {
                    id,
                    retained_keys: kept,
                }),
                now,
            )
        });
        cluster.run(0);
        assert_eq!(cluster.waits_for("a"), [adopter]);
    }
}

#[test]
fn a_handover_is_confirmed_although_the_disk_hangs() {
    let mut cluster = Cluster::of(&["a"]);
    let from = WalLocation::own_wal_of("b");
    let ticket = cluster.with("a", |custody, now| {
        custody.close_handover_fence(from, &[(1, 0)], now)
    });
    for (elapsed_ms, expected) in [(2_000, false), (4_000, true), (6_000, false)] {
        cluster.elapsed_ms = elapsed_ms;
        cluster.with("a", Custody::tick);
        let effects = cluster.with("a", |custody, _| custody.take_effects());
        let confirms =
            |effect: &Effect| matches!(effect, Effect::Finished(own, _) if *own == ticket);
        assert_eq!(effects.iter().any(confirms), expected);
    }
}

#[test]
fn fences_follow_a_disk_to_its_new_name_unless_it_is_a_copy() {
    for (members, expected) in [(vec!["a"], "new"), (vec!["a", "old"], "old")] {
        let mut cluster = Cluster::of(&["a"]);
        cluster.members = vec![members];
        cluster.hand_over("old", "a", 1);
        let name = Some("old".to_owned());
        cluster.start(
            "new",
            PreviousRun {
                name,
                ..PreviousRun::default()
            },
        );
        cluster.set_state("new", 503, Some(0));
        cluster.run(5);
        assert_eq!(cluster.waits_for("a"), [expected]);
    }
}

#[test]
fn a_late_mark_ends_where_a_later_fence_begins() {
    let mut cluster = Cluster::of(&["a"]);
    cluster.run(1);
    let id = crate::marks::fence_id_at(cluster.now().unix_ms);
    cluster.run(1);
    cluster.hand_over("silent", "a", 1);
    let fence = cluster.nodes["a"].end.0;
    cluster.run(20);
    cluster.with("a", |custody, now| {
        custody.respond(PeerRequest::Marks(OWN_WAL, vec![id]), now);
        let [Effect::AskShards(ticket, ..)] = custody.take_effects()[..] else {
            panic!("the shards are not asked");
        };
        custody.reply(ticket, Reply::Positions(vec![Position::new(9, 0)]), now);
        let [Effect::Finished(_, Reply::Marks(marks))] = &custody.take_effects()[..] else {
            panic!("the question is not answered");
        };
        assert_eq!(marks[0].positions(), [fence]);
    });
}

#[test]
fn a_node_without_a_quorum_waits_longer_only_after_an_outage() {
    for (outage, waits) in [(vec![], false), (vec!["receiver".to_owned()], true)] {
        let mut cluster = Cluster::of(&["a"]);
        cluster.hand_over("b", "a", 1);
        cluster.with("a", |custody, now| {
            custody.set_unreachable_endpoints(outage, now);
            custody.on_cluster_event(&Event::Isolated(true), now);
            custody.on_peer_crashed("b", now);
        });
        cluster.run(900);
        cluster.with("a", |custody, now| {
            custody.set_unreachable_endpoints(Vec::new(), now)
        });
        cluster.run(400);
        assert_eq!(!cluster.waits_for("a").is_empty(), waits);
        cluster.run(220);
        assert!(cluster.waits_for("a").is_empty());
    }
}

#[test]
fn without_a_quorum_the_wait_for_a_dead_node_begins_with_the_takeover() {
    let mut cluster = Cluster::of(&["a"]);
    cluster.hand_over("b", "a", 1);
    cluster.run(25);
    cluster.with("a", |custody, now| {
        let name = "b".into();
        let by_command = false;
        custody.on_cluster_event(&Event::Forgot { name, by_command }, now);
        custody.on_peer_crashed("b", now);
    });
    cluster.run(28);
    assert!(!cluster.waits_for("a").is_empty());
    cluster.run(5);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn a_fence_that_has_opened_for_healthy_tenants_does_so_again_after_a_restart() {
    let mut cluster = Cluster::of(&["a"]);
    cluster.hand_over("b", "a", 1);
    // After the restart, only the failing tenant makes requests.
    for status in [204, 503] {
        cluster.with("a", |custody, now| custody.on_peer_crashed("b", now));
        cluster.set_state("a", status, Some(START_MS));
        let node = cluster.nodes.get_mut("a").unwrap();
        node.state.as_mut().unwrap().stats.batches_pending = 1;
        node.behind = vec!["receiver\0failing".to_owned()];
        cluster.run(40);
        assert_eq!(cluster.nodes["a"].unacknowledged, ["receiver\0failing"]);
        cluster.start("a", previous_run(json!(cluster.nodes["a"].saved)));
    }
}

#[test]
fn a_peer_can_show_that_only_one_tenant_fails() {
    for (status, is_whole_kept) in [(204, false), (503, true)] {
        let mut cluster = Cluster::of(&["a", "peer"]);
        cluster.members = vec![vec!["peer"]];
        cluster.hand_over("b", "a", 1);
        cluster.with("a", |custody, now| custody.on_peer_crashed("b", now));
        cluster.run(25);
        cluster.set_state("a", 503, Some(START_MS));
        cluster.set_state("peer", status, Some(START_MS));
        let error = cluster.nodes["a"].state.clone().unwrap().response;
        for node in cluster.nodes.values_mut() {
            let state = node.state.as_mut().unwrap();
            state.stats.batches_pending = 1;
            state.error = error.clone();
            node.behind = vec!["receiver\0failing".to_owned()];
        }
        cluster.run(10);
        let is_kept = |entry| {
            cluster.nodes["a"]
                .unacknowledged
                .iter()
                .any(|blocked| blocked == entry)
        };
        assert_eq!(
            ["receiver\0failing", "receiver"].map(is_kept),
            [true, is_whole_kept]
        );
    }
}

#[test]
fn a_bootstrap_node_waits_for_a_previous_owner_that_is_slow_to_stop() {
    for (members, has_told, seconds) in [
        (vec![], false, 15),
        (vec!["b"], true, 15),
        (vec!["b"], false, 200),
    ] {
        let mut cluster = Cluster::of(&["a"]);
        cluster.members = vec![vec!["b"]];
        cluster.with("a", |custody, now| {
            custody.bootstrap_fence_id = Some(crate::marks::fence_id_at(now.unix_ms));
            custody.wait_for_all_wals(now);
        });
        cluster.run(120);
        assert!(cluster.waits_for("a").contains(&"b".to_owned()));
        cluster.members = vec![members];
        if has_told {
            cluster.with("a", |custody, _| {
                custody.receive_notice(StopNotice::Stays { node: "b".into() })
            });
        }
        cluster.run(seconds);
        assert!(!cluster.waits_for("a").contains(&"b".to_owned()));
    }
}

#[test]
fn a_watch_stays_open_until_there_is_news() {
    let mut cluster = Cluster::of(&["a", "b"]);
    cluster.set_state("b", 503, Some(0));
    (1..=20).for_each(|target| cluster.hand_over("b", "a", target));
    cluster.run(83);
    assert!((10..=12).contains(&cluster.watches), "{}", cluster.watches);
    cluster.set_state("b", 204, None);
    cluster.run(1);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn failures_make_watches_rarer_and_slowness_adds_none() {
    let mut cluster = Cluster::of(&["a"]);
    cluster.hand_over("silent", "a", 1);
    let counts = [(); 3].map(|()| {
        cluster.run(8);
        std::mem::take(&mut cluster.watches)
    });
    assert_eq!(counts, [7, 1, 1]);
    // This watch never gets a reply.
    cluster.hand_over("slow", "a", 2);
    cluster.with("a", Custody::tick);
    assert!(
        !cluster
            .with("a", |custody, _| custody.take_effects())
            .is_empty()
    );
    cluster.hand_over("slow", "a", 3);
    cluster.run(8);
    assert_eq!(cluster.watches, 1);
}

#[test]
fn the_wait_for_a_holder_that_dies_begins_when_its_watch_fails() {
    let mut cluster = Cluster::of(&["a", "b"]);
    cluster.set_state("b", 503, Some(0));
    cluster.hand_over("b", "a", 1);
    cluster.run(7);
    cluster.kill("b");
    cluster.with("a", |custody, now| custody.on_peer_crashed("b", now));
    cluster.run(29);
    assert!(cluster.waits_for("a").contains(&"b".to_owned()));
    cluster.run(2);
    assert!(cluster.waits_for("a").is_empty());
}

#[test]
fn a_holder_that_is_merely_slow_to_send_is_no_sign_of_backlogs() {
    for (behind, is_sign) in [(vec![], false), (vec!["receiver".to_owned()], true)] {
        let mut cluster = Cluster::of(&["a", "b"]);
        cluster.set_state("b", 204, Some(START_MS));
        cluster.hand_over("b", "a", 1);
        cluster.run(3);
        cluster.nodes.get_mut("b").unwrap().behind = behind;
        cluster.run(2);
        assert_eq!(
            cluster.with("a", |custody, now| custody.wals[&OWN_WAL]
                .awaits_backlog(now)),
            is_sign
        );
    }
}

#[test]
fn a_backlog_that_was_awaited_until_a_moment_ago_is_a_sign_of_others() {
    for (later_s, waits_for) in [(10, &["crashed", "other"][..]), (130, &["crashed"][..])] {
        let mut cluster = Cluster::of(&["a", "b"]);
        cluster.members = vec![vec!["other"]];
        cluster.set_state("b", 204, Some(START_MS));
        cluster.nodes.get_mut("b").unwrap().behind = vec!["receiver".to_owned()];
        cluster.hand_over("b", "a", 1);
        cluster.run(3);
        cluster.set_state("b", 204, None);
        cluster.nodes.get_mut("b").unwrap().behind.clear();
        cluster.run(later_s);
        assert!(cluster.waits_for("a").is_empty());

        cluster.hand_over("crashed", "a", 2);
        cluster.with("a", |custody, now| custody.on_peer_crashed("crashed", now));
        cluster.run(0);
        assert_eq!(cluster.waits_for("a"), waits_for);
    }
}

#[test]
fn the_shards_get_one_fence_for_all_wals_also_after_a_restart() {
    let mut cluster = Cluster::of(&["a"]);
    cluster.members = vec![vec!["b", "c", "d"]];
    cluster.with("a", Custody::wait_for_all_wals);
    for _restart in 0..2 {
        cluster.run(0);
        assert_eq!(cluster.waits_for("a"), ["b", "c", "d"]);
        let numbers = cluster.with("a", |custody, _| {
            BTreeSet::from_iter(custody.all_waits().map(|wait| wait.number))
        });
        assert_eq!(numbers.len(), 1);
        cluster.start("a", previous_run(json!(cluster.nodes["a"].saved)));
    }
}

#[test]
fn a_handover_waits_only_for_the_fences_of_its_own_targets() {
    let mut cluster = Cluster::of(&["a", "same", "other", "rekeyed"]);
    cluster.hand_over("silent", "a", 1);
    cluster.run(1);
    cluster.hand_over("a", "same", 1);
    cluster.hand_over("a", "other", 2);
    cluster.with("rekeyed", |custody, now| {
        custody.rekeyed_ms = Some(now.unix_ms)
    });
    cluster.hand_over("a", "rekeyed", 3);
    cluster.run(2);
    let waits = ["same", "other", "rekeyed"].map(|node| !cluster.waits_for(node).is_empty());
    assert_eq!(waits, [true, false, true]);
}
