//! Tests which assignments the shards get as the cluster's target ownership and the settings
//! change.

use super::{found, new_route};
use crate::control::jobs::version::shared_hash;
use crate::control::jobs::{Change, ConfiguredJob, Jobs};
use proptest::prelude::*;
use ringscrape_assignment::shard_of;
use ringscrape_cluster::member::{JobId, JobVersion, Stage};
use ringscrape_cluster::view::Active;
use ringscrape_cluster::{Timeline, View};
use ringscrape_config::Config;
use ringscrape_shard::internal::{CompactAssignment, Ending, OwnSlots};
use ringscrape_target::Identity;
use ringscrape_wal::definition::Route;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

mod borrowing;
mod crashes;
mod replicas;
mod upgrade;

const SHARDS: usize = 2;
const TARGETS: usize = 30;
/// How long before it takes effect a change of target ownership is announced.
const LEAD_MS: i64 = 3_000;
/// How long after a change takes effect the nodes recompute their assignments.
const LATE_MS: i64 = 7;

/// The configuration with one version of the test's only job. 0: defaults; 1: another interval and
/// fewer targets; 2: an extra label; 3: not clustered; 4: two replicas; 5: another path;
/// 6: one replica with a label.
fn config(version: usize) -> Config {
    let more = [
        "",
        "  scrape_interval: 30s\n  relabel_configs: [{source_labels: [__address__], \
         regex: 'h[0-7]:1', action: drop}]\n",
        "  relabel_configs: [{target_label: more, replacement: x}]\n",
        "  clustering: {enabled: false}\n",
        "  clustering: {replication_factor: 2, replica_label: r}\n",
        "  metrics_path: /other\n",
        "  clustering: {replica_label: r}\n",
    ];
    let text = format!("scrape_configs:\n- job_name: j\n{}", more[version]);
    Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap()
}

fn hash(version: usize) -> u64 {
    shared_hash(&config(version).scrape_configs[0], Identity::Labels)
}

fn view(members: &[(&str, &[JobVersion])]) -> Arc<View> {
    let active = |(name, jobs): &(&str, &[JobVersion])| Active {
        name: Arc::from(*name),
        zone: "".into(),
        stage: Stage {
            from_ms: 0,
            is_active: true,
            weight: 1,
            jobs: (*jobs).into(),
            heavy: [].into(),
        },
    };
    Arc::new(View::new(members.iter().map(active).collect()))
}

/// A test node, with a model of the assignments that its shards hold.
struct Node {
    name: &'static str,
    jobs: Jobs,
    route: Arc<Route>,
    /// The shards' current and next assignment of each key.
    assigned: BTreeMap<u64, (CompactAssignment, Option<CompactAssignment>)>,
    /// The assignments and removals sent since the test last cleared them.
    messages: Vec<(u64, Option<CompactAssignment>, Option<Ending>)>,
}

impl Node {
    fn new(name: &'static str, version: usize, now_ms: i64) -> Self {
        let mut node = Self {
            name,
            jobs: Jobs::new(SHARDS),
            route: new_route(),
            assigned: BTreeMap::new(),
            messages: Vec::new(),
        };
        node.timeline(vec![(0, view(&[]))], now_ms);
        assert!(
            node.jobs.names_awaiting_discovery(true).is_empty(),
            "there is no job yet"
        );
        node.configure(version, now_ms);
        assert_eq!(
            node.jobs.names_awaiting_discovery(true).len(),
            node.jobs.job_versions().len()
        );
        node.discover(TARGETS, now_ms);
        assert!(node.jobs.names_awaiting_discovery(true).is_empty());
        node
    }

    fn configured(&self, version: usize) -> Vec<ConfiguredJob> {
        let configs = config(version).scrape_configs;
        let configured = |config| ConfiguredJob {
            config,
            route: self.route.clone(),
            stored_in: None,
            position: 0,
        };
        configs.into_iter().map(configured).collect()
    }

    fn configure(&mut self, version: usize, now_ms: i64) {
        let configured = self.configured(version);
        let changes = self.jobs.apply(&configured, 0, now_ms);
        self.take(changes, now_ms);
    }

    fn discover(&mut self, targets: usize, now_ms: i64) {
        let changes = self.jobs.update(found("j", targets), now_ms);
        self.take(changes, now_ms);
    }

    fn timeline(&mut self, views: Vec<(i64, Arc<View>)>, now_ms: i64) {
        let timeline = Timeline::new(self.name.into(), views);
        let changes = self.jobs.set_timeline(Some(Arc::new(timeline)), now_ms);
        self.take(changes, now_ms);
    }

    /// Applies changes as the shards do.
    fn take(&mut self, changes: Vec<Change>, now_ms: i64) {
        for (shard, (removed, added)) in changes.into_iter().flat_map(|c| c.into_iter().enumerate())
        {
            for removal in removed {
                assert_eq!(shard_of(removal.key, SHARDS), shard);
                self.assigned.remove(&removal.key);
                self.messages
                    .push((removal.key, None, Some(removal.series)));
            }
            for assignment in added {
                let key = assignment.target.key.0;
                assert_eq!(shard_of(key, SHARDS), shard);
                let message = (key, Some(assignment.clone()), None);
                self.messages.push(message);
                if let Some((first, second)) = self.assigned.get_mut(&key)
                    && let Some(due) = second.take_if(|next| next.slots.from_ms <= now_ms)
                {
                    *first = due;
                }
                match self.assigned.get_mut(&key) {
                    Some((first, second))
                        if first.slots.until.as_ref().map(|until| until.at_ms)
                            == Some(assignment.slots.from_ms) =>
                    {
                        *second = Some(assignment);
                    }
                    _ => {
                        self.assigned.insert(key, (assignment, None));
                    }
                }
            }
        }
    }

    /// The settings hash of each assignment under which this node would make the target's scrape
    /// that is scheduled at `slot_ms`.
    fn scrapes(&self, key: u64, slot_ms: i64) -> Vec<u64> {
        let Some((first, second)) = self.assigned.get(&key) else {
            return Vec::new();
        };
        let covers = |assignment: &&CompactAssignment| {
            let until = assignment.slots.until.as_ref();
            assignment.slots.from_ms <= slot_ms && until.is_none_or(|until| slot_ms < until.at_ms)
        };
        let all = [Some(first), second.as_ref()].into_iter().flatten();
        all.filter(covers)
            .map(|assignment| shared_hash(&assignment.target.scrape_config, Identity::Labels))
            .collect()
    }

    /// For each message sent to the shards, the period in which it tells them to scrape. All
    /// messages must be assignments.
    fn sent_slots(&self) -> impl Iterator<Item = &OwnSlots> {
        let messages = self.messages.iter();
        messages.map(|(_, message, _)| &message.as_ref().unwrap().slots)
    }

    fn sent_only_removals(&self, ending: &Ending) -> bool {
        let mut messages = self.messages.iter();
        messages.all(|(.., sent)| sent.as_ref() == Some(ending))
    }

    fn versions(&self) -> Vec<JobVersion> {
        self.jobs.job_versions().to_vec()
    }
}

fn keys(version: usize) -> BTreeSet<u64> {
    let job = &config(version).scrape_configs[0];
    let built = ringscrape_target::targets(job, &found("j", TARGETS).groups);
    built.targets.iter().map(|target| target.key.0).collect()
}

/// What one node does in a cluster change: whether it is active, and which version of the job's
/// settings it has from then on.
type Act = (bool, usize);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    /// Nodes join, leave and change the job's settings at agreed times. Each scheduled scrape is
    /// made only by the target's owner at that time, with the agreed settings.
    #[test]
    fn each_slot_is_scraped_once_by_the_settings_agreed_on(
        acts in prop::collection::vec(
            prop::array::uniform3((prop::bool::weighted(0.7), 0usize..3)), 1..6),
    ) {
        let start_ms = 1_000_000;
        let mut nodes = ["a", "b", "c"].map(|name| Node::new(name, 0, start_ms));
        let all_keys: [BTreeSet<u64>; 3] = [keys(0), keys(1), keys(2)];
        let mut views = vec![(0, view(&[("a", &nodes[0].versions())]))];
        for node in &mut nodes {
            node.timeline(views.clone(), start_ms);
        }
        let mut now_ms = start_ms;
        for acts in acts {
            // Nodes reload, agree on a switch time, and recompute their assignments after it.
            now_ms += 4_000;
            let acts: [Act; 3] = acts;
            for (node, (_, version)) in nodes.iter_mut().zip(acts) {
                node.configure(version, now_ms);
            }
            let versions: Vec<_> = nodes.iter().map(Node::versions).collect();
            let mut members = Vec::new();
            for ((node, versions), (is_active, _)) in nodes.iter().zip(&versions).zip(acts) {
                if is_active {
                    members.push((node.name, &versions[..]));
                }
            }
            let switch_ms = now_ms + LEAD_MS;
            views.push((switch_ms, view(&members)));
            for node in &mut nodes {
                node.timeline(views.clone(), now_ms + 1);
            }
            let timeline = Timeline::new("".into(), views.clone());
            for slot_ms in [now_ms + 2, switch_ms - 1, switch_ms, switch_ms + LATE_MS,
                switch_ms + 900, switch_ms + 3_900]
            {
                if slot_ms == switch_ms + LATE_MS {
                    for node in &mut nodes {
                        node.timeline(views.clone(), slot_ms);
                    }
                }
                let view = timeline.view_at(slot_ms);
                let agreed = view.job(JobId::new("j")).map(|job| job.config_hash);
                for key in all_keys.iter().flatten() {
                    let mut scraped: Vec<_> = Vec::new();
                    for node in &nodes {
                        let by = node.scrapes(*key, slot_ms);
                        scraped.extend(by.into_iter().map(|by| (node.name, by)));
                    }
                    let has = (0..3).find(|version| Some(hash(*version)) == agreed);
                    let wanted = has.filter(|version| all_keys[*version].contains(key));
                    let owner = view
                        .owner(JobId::new("j"), ringscrape_cluster::TargetKey(*key))
                        .filter(|_| wanted.is_some());
                    let wanted: Vec<_> = owner.into_iter().zip(agreed).collect();
                    prop_assert_eq!(scraped, wanted, "at {} of {}", slot_ms, switch_ms);
                }
            }
            now_ms = switch_ms + 4_000;
            // Repeating the same inputs sends no new messages.
            for node in &mut nodes {
                node.messages.clear();
                node.timeline(views.clone(), now_ms);
                node.discover(TARGETS, now_ms);
                prop_assert_eq!(node.messages.len(), 0);
            }
        }
    }
}

/// Two nodes that share the job, and the ownership `View`s that they were given, each with its
/// start time.
fn two_nodes() -> (Node, Node, Vec<(i64, Arc<View>)>) {
    let mut a = Node::new("a", 0, 1_000);
    let mut b = Node::new("b", 0, 1_000);
    let views = vec![(0, view(&[("a", &a.versions()), ("b", &b.versions())]))];
    a.timeline(views.clone(), 2_000);
    b.timeline(views.clone(), 2_000);
    assert_eq!(a.assigned.len() + b.assigned.len(), TARGETS);
    a.messages.clear();
    b.messages.clear();
    (a, b, views)
}

#[test]
fn a_join_reassigns_only_the_targets_that_move() {
    let (mut a, mut b, mut views) = two_nodes();
    let mut c = Node::new("c", 0, 3_000);
    assert!(c.assigned.is_empty());
    let of_a = a.versions();
    let of_b = b.versions();
    let of_c = c.versions();
    let joined = view(&[("a", &of_a), ("b", &of_b), ("c", &of_c)]);
    views.push((10_000, joined));
    for node in [&mut a, &mut b, &mut c] {
        node.timeline(views.clone(), 7_000);
    }
    let moved = a.messages.len() + b.messages.len();
    assert_eq!(moved, c.assigned.len());
    assert!(moved > 0 && moved < TARGETS * 2 / 3);
    for slots in a.sent_slots().chain(b.sent_slots()) {
        let until = slots.until.clone().unwrap();
        assert_eq!(until.at_ms, 10_000);
        assert_eq!(until.series, Ending::HandOverTo("c".into()));
    }
    for (first, _) in c.assigned.values() {
        assert!(first.slots.from_ms == 10_000 && !first.slots.after_crash);
    }

    // The shards end the assignments without another message.
    let had = a.jobs.active_count();
    let moved = a.messages.len();
    a.messages.clear();
    a.timeline(views.clone(), 10_001);
    assert!(a.messages.is_empty());
    assert_eq!(a.jobs.active_count(), had - moved);
    // The join is called off, so the targets stay.
    let mut b_stays = views.clone();
    b_stays.pop();
    b.messages.clear();
    b.timeline(b_stays, 9_000);
    assert!(b.sent_slots().all(|slots| slots.until.is_none()));
}

#[test]
fn a_crash_is_taken_over_from_where_it_was() {
    let (mut a, b, mut views) = two_nodes();
    views.push((50_000, view(&[("a", &a.versions())])));
    a.timeline(views.clone(), 53_000);
    assert_eq!(a.messages.len(), b.assigned.len());
    for slots in a.sent_slots() {
        assert_eq!((slots.from_ms, slots.after_crash), (50_000, true));
    }
    // A later change does not count the scrapes missed through the crash a second time.
    a.messages.clear();
    a.route = new_route();
    a.configure(0, 54_000);
    assert_eq!(a.messages.len(), TARGETS);
    assert!(a.sent_slots().all(|slots| !slots.after_crash));
    // A node that has just started scrapes from now on, since it cannot tell what was missed.
    let mut fresh = Node::new("a", 0, 60_000);
    fresh.timeline(views, 60_000);
    for (first, _) in fresh.assigned.values() {
        assert!(first.slots.from_ms == 60_000 && !first.slots.after_crash);
    }
}

#[test]
fn a_node_that_is_dead_for_the_others_lets_go_without_markers() {
    let (mut a, b, mut views) = two_nodes();
    let scraped = a.assigned.len();
    views.push((50_000, view(&[("b", &b.versions())])));
    a.timeline(views, 51_000);
    assert_eq!(a.messages.len(), scraped);
    assert!(a.sent_only_removals(&Ending::ContinuedElsewhere));
    assert!(a.assigned.is_empty());
}

#[test]
fn what_discovery_loses_ends_where_it_is_scraped() {
    let (mut a, mut b, _) = two_nodes();
    for node in [&mut a, &mut b] {
        node.discover(TARGETS / 2, 3_000);
        assert!(node.sent_only_removals(&Ending::Stale));
    }
    assert_eq!(a.messages.len() + b.messages.len(), TARGETS / 2);
    a.messages.clear();
    a.discover(TARGETS, 4_000);
    assert!(!a.messages.is_empty());
    assert!(a.sent_slots().all(|slots| slots.from_ms == 4_000));
}

#[test]
fn targets_that_new_settings_lack_end_when_they_take_effect() {
    let (mut a, mut b, mut views) = two_nodes();
    let gone: BTreeSet<u64> = keys(0).difference(&keys(1)).copied().collect();
    for node in [&mut a, &mut b] {
        node.configure(1, 5_000);
        assert!(node.messages.is_empty(), "not yet in force");
    }
    views.push((9_000, view(&[("a", &a.versions()), ("b", &b.versions())])));
    let mut ended = BTreeSet::new();
    for node in [&mut a, &mut b] {
        node.timeline(views.clone(), 6_000);
        for (key, (first, second)) in &node.assigned {
            let until = first.slots.until.clone().unwrap();
            assert_eq!(until.at_ms, 9_000);
            if until.series == Ending::Stale {
                assert!(second.is_none());
                ended.insert(*key);
            } else {
                let second = second.as_ref().unwrap();
                assert_eq!(
                    (second.slots.from_ms, second.target.interval_ms),
                    (9_000, 30_000)
                );
            }
        }
    }
    assert_eq!(ended, gone);
}

#[test]
fn a_job_that_is_removed_everywhere_ends_and_one_that_stays_elsewhere_moves() {
    let (mut a, b, mut views) = two_nodes();
    let changes = a.jobs.apply(&[], 0, 5_000);
    a.take(changes, 5_000);
    assert!(a.messages.is_empty(), "the cluster still counts on it");
    assert!(a.versions().is_empty());
    let mut elsewhere = views.clone();
    elsewhere.push((9_000, view(&[("a", &[]), ("b", &b.versions())])));
    a.timeline(elsewhere, 6_000);
    let scraped = a.assigned.len();
    let series = |node: &Node| -> Vec<_> {
        let assigned = node.assigned.values();
        assigned
            .map(|(assigned, _)| assigned.slots.until.clone().unwrap().series)
            .collect()
    };
    assert_eq!(series(&a), vec![Ending::HandOverTo("b".into()); scraped]);
    views.push((9_000, view(&[("a", &[]), ("b", &[])])));
    a.timeline(views.clone(), 7_000);
    assert_eq!(series(&a), vec![Ending::Stale; scraped]);
    a.messages.clear();
    a.timeline(views, 9_001);
    assert!(a.messages.is_empty());
    assert_eq!(a.jobs.stats().len(), 0);
}

#[test]
fn a_job_that_is_not_shared_is_each_nodes_own() {
    let mut a = Node::new("a", 3, 1_000);
    assert!(a.versions().is_empty());
    assert_eq!(a.assigned.len(), TARGETS);
    // The job becomes shared among the nodes once the cluster has agreed to that, without a gap in
    // scraping.
    a.configure(0, 2_000);
    let views = vec![(0, view(&[])), (6_000, view(&[("a", &a.versions())]))];
    assert_eq!(a.assigned.len(), TARGETS);
    a.timeline(views.clone(), 3_000);
    for key in keys(0) {
        assert_eq!(a.scrapes(key, 5_999), [hash(3)]);
        assert_eq!(a.scrapes(key, 6_000), [hash(0)]);
    }
    a.timeline(views, 6_001);
    assert!(
        a.assigned
            .values()
            .all(|(assigned, _)| assigned.slots.until.is_some())
    );
    assert_eq!(a.jobs.active_count(), TARGETS);
}

#[test]
fn without_a_cluster_everything_is_scraped_from_now_on() {
    let mut a = Node::new("a", 0, 1_000);
    assert!(a.assigned.is_empty());
    let changes = a.jobs.set_timeline(None, 2_000);
    a.take(changes, 2_000);
    assert_eq!(a.assigned.len(), TARGETS);
    a.messages.clear();
    a.configure(1, 3_000);
    let ended = a.messages.iter().filter(|(_, _, ending)| ending.is_some());
    assert_eq!(ended.count(), keys(0).len() - keys(1).len());
    let changed = |(assigned, next): &(CompactAssignment, Option<CompactAssignment>)| {
        assigned.target.interval_ms == 30_000 && assigned.slots.until.is_none() && next.is_none()
    };
    assert!(a.assigned.values().all(changed));
}
