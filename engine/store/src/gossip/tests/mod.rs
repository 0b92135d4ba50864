//! Tests the stores of several nodes over an in-memory network that can be partitioned.

mod resets;
mod threads;

use super::links::BoxFuture;
use super::*;
use crate::testing::{assert_fails, delete, has, put, put_if};
use crate::{Condition, Outcome, StoreHandle, driver};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

#[derive(Default)]
struct Net {
    disks: Disks,
    nodes: Mutex<BTreeMap<Arc<str>, mpsc::Sender<StoreQuestion>>>,
    /// Each node's side of a network partition.
    sides: Mutex<BTreeMap<Arc<str>, u8>>,
    /// For each side of a partition, the nodes that it counts towards a quorum; all nodes by
    /// default.
    counted: Mutex<BTreeMap<u8, BTreeSet<Arc<str>>>>,
    /// Nodes that refuse to store what other nodes send them.
    deaf: Mutex<BTreeSet<Arc<str>>>,
}

struct TestLinks {
    me: Arc<str>,
    net: Arc<Net>,
}

impl Net {
    fn side(&self, name: &str) -> u8 {
        self.sides.lock().unwrap().get(name).copied().unwrap_or(0)
    }

    fn split(&self, sides: &[(&str, u8)]) {
        let sides = sides.iter().map(|(name, side)| (Arc::from(*name), *side));
        *self.sides.lock().unwrap() = sides.collect();
    }

    fn members(&self, me: &str) -> Members {
        let all: BTreeSet<Arc<str>> = self.nodes.lock().unwrap().keys().cloned().collect();
        let side = self.side(me);
        let counted = self.counted.lock().unwrap().get(&side).cloned();
        let counted = counted.unwrap_or_else(|| all.clone());
        Members {
            present: counted
                .iter()
                .filter(|name| self.side(name) == side)
                .count(),
            others: all.into_iter().filter(|name| **name != *me).collect(),
            counted,
            ..Members::default()
        }
    }
}

impl PeerTransport for TestLinks {
    fn node_name(&self) -> &Arc<str> {
        &self.me
    }

    fn members(&self) -> BoxFuture<Result<Members, String>> {
        let members = self.net.members(&self.me);
        Box::pin(async move { Ok(members) })
    }

    fn send_request(&self, to: &Arc<str>, request: Vec<u8>) -> BoxFuture<Result<Vec<u8>, String>> {
        let is_cut = self.net.side(&self.me) != self.net.side(to);
        let is_deaf = self.net.deaf.lock().unwrap().contains(to);
        let node = self.net.nodes.lock().unwrap().get(to).cloned();
        Box::pin(async move {
            let asked = packing::decompress(request.clone()).await.unwrap();
            let asked = Question::read(&asked).unwrap();
            let is_exchange = matches!(asked, Question::Exchange { .. });
            let node = node.filter(|_| !(is_cut || is_deaf && is_exchange));
            let node = node.ok_or_else(|| "not reached".to_owned())?;
            let (reply, response) = oneshot::channel();
            let bytes = request;
            let sent = node
                .send(StoreQuestion {
                    bytes,
                    answer: reply,
                })
                .await;
            sent.map_err(|_| "gone".to_owned())?;
            response.await.unwrap_or_else(|_| Err("gone".to_owned()))
        })
    }
}

impl Net {
    /// Adds a node that answers requests but runs no anti-entropy rounds.
    fn add_quiet(self: &Arc<Self>, name: &str) -> Arc<Shared> {
        let (sender, requests) = mpsc::channel(64);
        let me = Arc::from(name);
        let net = self.clone();
        self.nodes.lock().unwrap().insert(Arc::clone(&me), sender);
        let links = TestLinks { me, net };
        Gossip::start(self.disks.file(name), links, requests, Publisher::new()).0
    }

    fn add(self: &Arc<Self>, name: &str) -> StoreHandle {
        let shared = self.add_quiet(name);
        driver::start(Gossip(shared.clone()), shared.publisher.clone(), None)
    }
}

/// A folder with the file of each node.
#[derive(Clone)]
struct Disks(Arc<tempfile::TempDir>);

impl Default for Disks {
    fn default() -> Self {
        Self(Arc::new(tempfile::tempdir().unwrap()))
    }
}

impl Disks {
    fn file(&self, node: &str) -> PathBuf {
        self.0.path().join(node)
    }

    fn open(&self, node: &str) -> DiskReplica {
        let mut disk = DiskReplica::new(self.file(node), node.into());
        disk.open().unwrap();
        disk
    }
}

#[tokio::test]
async fn two_hundred_members_take_a_configuration_and_pass_it_to_a_new_one() {
    let net = Arc::new(Net::default());
    let members = Vec::from_iter((1..200).map(|number| net.add_quiet(&format!("n{number}"))));
    net.add("first").apply(vec![put("x", "1")]).await.unwrap();
    net.add("new")
        .until("the configuration", has("x", "1"))
        .await;
    for member in members {
        let is_stored = || member.with_disk(|disk, _| Ok(!disk.configs.by_name.is_empty()));
        let stored = async {
            while !is_stored().await.unwrap() {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), stored)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn what_one_node_stores_all_have_and_keep() {
    let net = Arc::new(Net::default());
    let [a, b, c] = ["a", "b", "c"].map(|name| net.add(name));
    let made = a
        .apply(vec![put_if("x", "1", Condition::Absent)])
        .await
        .unwrap();
    assert_eq!(made.outcomes, [Outcome::Created]);
    assert_eq!(a.text("x").as_deref(), Some("1"));
    let made_elsewhere = b.apply(vec![put_if("x", "2", Condition::Absent)]).await;
    let expected = StoreError::Conflict {
        name: "x".into(),
        revision: Some(made.revision),
    };
    assert_eq!(made_elsewhere, Err(expected), "a majority knows of it");
    let updated = b
        .apply(vec![put_if("x", "2", Condition::Revision(made.revision))])
        .await;
    assert!(updated.unwrap().revision > made.revision);
    for node in [&a, &b, &c] {
        node.until("an update", has("x", "2")).await;
    }
    c.apply(vec![delete("x")]).await.unwrap();
    a.until("a removal", |state| state.configs.by_name.is_empty())
        .await;
    let missing = b.apply(vec![delete("x")]).await;
    assert_eq!(missing, Err(StoreError::Missing("x".into())));
    b.put("y", "1").await.unwrap();
    // Stop all nodes and restart one alone. It must load the data from its own disk.
    drop((a, b, c));
    let alone = Arc::new(Net {
        disks: net.disks.clone(),
        ..Net::default()
    });
    let b = alone.add("b");
    assert_eq!(b.text("y").as_deref(), Some("1"));
    assert_eq!(b.text("x"), None);
}

#[tokio::test]
async fn a_side_without_a_majority_takes_nothing_and_catches_up_when_healed() {
    let net = Arc::new(Net::default());
    let [a, b, c] = ["a", "b", "c"].map(|name| net.add(name));
    a.put("x", "1").await.unwrap();
    c.until("a put", has("x", "1")).await;
    net.split(&[("c", 1)]);
    c.until("cut off", |state| !state.is_connected).await;
    assert_eq!(c.text("x").as_deref(), Some("1"), "it stays in force");
    let refused = c.put("x", "of c").await;
    assert_fails(refused, StoreError::NotConnected);
    assert!(c.read().await.is_err());
    b.put("x", "2").await.unwrap();
    a.put("y", "1").await.unwrap();
    assert_eq!(c.text("x").as_deref(), Some("1"));
    net.split(&[]);
    c.until("caught up", has("y", "1")).await;
    c.until("caught up", has("x", "2")).await;
    c.until("connected", |state| state.is_connected).await;
    assert_eq!(*c.read().await.unwrap(), *a.read().await.unwrap());
    // A new node receives all stored configurations.
    let d = net.add("d");
    d.until("a new node", has("y", "1")).await;
}

#[tokio::test]
async fn the_higher_of_two_concurrent_writes_wins() {
    let net = Arc::new(Net::default());
    let nodes = ["a", "b", "c", "d"].map(|name| net.add(name));
    let [a, _, c, _] = &nodes;
    a.put("x", "0").await.unwrap();
    net.split(&[("c", 1), ("d", 1)]);
    let halves = c.put("x", "half").await;
    assert!(
        matches!(halves, Err(StoreError::NotConnected(_))),
        "neither half is a majority"
    );
    // Each half of the partition counts only its own nodes towards a quorum, like two separate
    // clusters that later merge.
    let side = |names: [&str; 2]| names.into_iter().map(Arc::from).collect();
    let counted = BTreeMap::from([(0, side(["a", "b"])), (1, side(["c", "d"]))]);
    *net.counted.lock().unwrap() = counted;
    let of_a = a.put("x", "of a").await.unwrap().revision;
    let of_c = c.put("x", "of c").await.unwrap().revision;
    a.put("y", "of a").await.unwrap();
    assert_ne!(of_a, of_c, "a revision means one content");
    net.counted.lock().unwrap().clear();
    net.split(&[]);
    let winner = if of_a > of_c { "of a" } else { "of c" };
    for node in &nodes {
        node.until("healed", has("y", "of a")).await;
        node.until("healed", has("x", winner)).await;
    }
}

#[tokio::test]
async fn a_write_that_no_majority_stored_is_not_confirmed_and_may_appear() {
    let net = Arc::new(Net::default());
    let [a, b, c] = ["a", "b", "c"].map(|name| net.add(name));
    a.read().await.unwrap();
    *net.deaf.lock().unwrap() = BTreeSet::from(["b".into(), "c".into()]);
    let unsure = a.put("x", "1").await;
    assert_fails(unsure, StoreError::Unconfirmed);
    net.deaf.lock().unwrap().clear();
    b.until("it appears", has("x", "1")).await;
    c.until("it appears", has("x", "1")).await;
    // A write succeeds even if one of the three nodes stores nothing.
    *net.deaf.lock().unwrap() = BTreeSet::from(["c".into()]);
    a.put("x", "2").await.unwrap();
}

fn take(disk: &mut DiskReplica, entries: &[Arc<Entry>]) {
    let held = entries.iter().cloned().map(Held::from).collect();
    let verdict = disk.replica.judge(held);
    disk.store(&verdict).unwrap();
}

#[tokio::test]
async fn a_node_that_was_away_for_too_long_forgets_what_it_had() {
    let net = Arc::new(Net::default());
    let mut disks = ["a", "b", "c"].map(|name| net.disks.open(name));
    let (made, entries) = write(&mut disks[0], &[put("removed", "1")]).unwrap();
    take(&mut disks[1], &entries);
    take(&mut disks[2], &entries);
    let all_touch = |disks: &mut [DiskReplica], revision, elapsed_ms| {
        let each = disks.iter_mut();
        each.for_each(|disk| disk.record_majority_contact(revision, elapsed_ms));
    };
    all_touch(&mut disks, made.revision, 0);
    // The third node misses the deletion.
    let (made, entries) = write(&mut disks[0], &[delete("removed")]).unwrap();
    take(&mut disks[1], &entries);
    all_touch(&mut disks[..2], made.revision, REMOVAL_LIFETIME_MS);
    assert_eq!(disks[0].replica.entries().count(), 0, "it is forgotten");
    drop(disks);
    let [a, _b] = ["a", "b"].map(|name| net.add(name));
    let put_x = a.put("x", "1").await;
    assert!(
        put_x.unwrap().revision > made.revision,
        "also of what is forgotten"
    );
    let c = net.add("c");
    assert_eq!(
        c.text("removed").as_deref(),
        Some("1"),
        "in force until the others answer"
    );
    c.until("forgotten", |state| {
        !state.configs.by_name.contains_key("removed")
    })
    .await;
    c.until("caught up", has("x", "1")).await;
    assert!(net.disks.file("c.stale").exists());
    assert_eq!(a.read().await.unwrap().by_name.len(), 1);
}

#[test]
fn ages_and_members_outlive_a_start() {
    let disks = Disks::default();
    let open = || disks.open("a");
    let mut disk = open();
    write(&mut disk, &[put("x", "1")]).unwrap();
    let (made, _) = write(&mut disk, &[delete("x")]).unwrap();
    let half_ms = REMOVAL_LIFETIME_MS / 2;
    disk.record_majority_contact(made.revision, half_ms);
    let name = |name: &str| Arc::from(name);
    let both = || Members {
        counted: [name("a"), name("b")].into(),
        living: [name("a"), name("b")].into(),
        ..Members::default()
    };
    disk.add_recent_members(&mut both(), 1_000);
    // These large writes make the store compact its file.
    for text in ["2", "3"] {
        let large = text.repeat(2 << 20);
        write(&mut disk, &[put("large", &large)]).unwrap();
    }
    drop(disk);
    let mut disk = open();
    let held = disk.replica.held("x").unwrap();
    assert_eq!((held.age_ms, held.entry.content.is_none()), (half_ms, true));
    let past = disk.replica.past();
    assert_eq!((past.mark, past.forgotten), (Some(made.revision), 0));
    let mut alone = Members::default();
    disk.add_recent_members(&mut alone, 2_000);
    assert_eq!((alone.counted.len(), alone.present), (2, 1));
    disk.record_majority_contact(made.revision, half_ms);
    assert!(disk.replica.get("x").is_none());
    let revision = disk.replica.revision();
    drop(disk);
    let disk = open();
    assert_eq!(disk.replica.past().forgotten, made.revision);
    assert_eq!(disk.replica.revision(), revision);
}

#[tokio::test]
async fn ten_thousand_at_once() {
    let net = Arc::new(Net::default());
    let [a, b, _c] = ["a", "b", "c"].map(|name| net.add(name));
    let text = "scrape_configs:\n- job_name: x\n".repeat(60);
    let batch = (0..10_000).map(|n| put(&format!("config-{n}"), &text));
    a.apply(batch.collect()).await.unwrap();
    b.until("all", |state| state.configs.by_name.len() == 10_000)
        .await;
    b.put("one", "1").await.unwrap();
    let d = net.add("d");
    d.until("a new node", |state| state.configs.by_name.len() == 10_001)
        .await;

    // A large batch that does not compress is refused before anything is stored.
    let mut random = vec![0; 24 << 20];
    rand::TryRng::try_fill_bytes(&mut rand::rngs::SysRng, &mut random).unwrap();
    let text: String = random
        .iter()
        .map(|byte| char::from(b' ' + byte % 64))
        .collect();
    let refused = a.put("random", &text).await;
    assert_fails(refused, StoreError::Refused);
}

#[test]
fn a_damaged_file_is_moved_aside_and_what_can_be_read_stays() {
    let disks = Disks::default();
    let file = disks.file("a");
    let open = || disks.open("a");
    let mut disk = open();
    let mut lens = Vec::new();
    for name in ["x", "y", "z"] {
        write(&mut disk, &[put(name, "1")]).unwrap();
        lens.push(std::fs::metadata(&file).unwrap().len() as usize);
    }
    let mut bytes = std::fs::read(&file).unwrap();
    for cut in 0..bytes.len() {
        std::fs::write(&file, &bytes[..cut]).unwrap();
        let whole = lens.iter().filter(|len| **len <= cut).count();
        assert_eq!(open().configs.by_name.len(), whole, "cut at {cut}");
    }
    bytes[lens[0] + 14] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    let disk = open();
    assert!(!disk.is_complete && disk.configs.by_name.len() == 2);
    assert_eq!(
        std::fs::read(file.with_extension("damaged")).unwrap(),
        bytes
    );
}
