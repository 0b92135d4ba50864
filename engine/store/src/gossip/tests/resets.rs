//! Tests how a replica behaves after startup or after being discarded as stale, until it has
//! matched a peer's replica.

use super::*;

fn entries_of(disk: &mut DiskReplica, name: &str) -> Vec<Arc<Entry>> {
    write(disk, &[put(name, "1")]).unwrap().1
}

impl Shared {
    fn names(&self) -> Vec<String> {
        self.disk.lock().unwrap().configs.names()
    }
}

#[tokio::test]
async fn what_was_found_stale_is_forgotten_once() {
    let net = Arc::new(Net::default());
    let node = net.add_quiet("a");
    entries_of(&mut node.disk.lock().unwrap(), "old");
    // Two peers report the replica as stale at the same time.
    node.reset_replica(0).await.unwrap();
    assert_eq!(node.names(), [""; 0]);
    entries_of(&mut node.disk.lock().unwrap(), "new");
    node.reset_replica(0).await.unwrap();
    assert_eq!(node.names(), ["new"]);
    let stale = net.disks.open("a.stale");
    assert!(stale.configs.by_name.contains_key("old"));
    // Syncs made before the replica was reset no longer count towards a majority.
    let members = node.members().await.unwrap();
    assert_eq!(node.catch_up(&members).await, Ok(1));
    assert!(node.disk.lock().unwrap().check_generation(0).is_err());
}

#[tokio::test]
async fn a_replica_votes_only_after_a_sync() {
    let net = Arc::new(Net::default());
    let [a, b] = ["a", "b"].map(|name| net.add_quiet(name));
    let written = entries_of(&mut a.disk.lock().unwrap(), "x");
    let is_stored = |response| matches!(response, Answer::Stored { .. });
    let push = || Question::push(written.clone());
    assert!(!is_stored(b.respond(push()).await));
    assert_eq!(b.names(), [""; 0]);
    // A writer syncs with its peers first, even if it is new and they are empty.
    let members = a.members().await.unwrap();
    a.catch_up(&members).await.unwrap();
    assert_eq!(b.names(), ["x"]);
    assert!(is_stored(b.respond(push()).await));
    b.reset_replica(0).await.unwrap();
    assert!(!is_stored(b.respond(push()).await));
    b.sync(&"a".into()).await.unwrap();
    assert!(is_stored(b.respond(push()).await));
}

#[tokio::test]
async fn a_reset_replica_needs_a_majority_to_be_complete() {
    let net = Arc::new(Net::default());
    let [a, b, _c] = ["a", "b", "c"].map(|name| net.add_quiet(name));
    let is_complete = |node: &Shared| node.disk.lock().unwrap().is_complete;
    assert!(!is_complete(&a), "an empty file says nothing");
    let members = a.members().await.unwrap();
    a.catch_up(&members).await.unwrap();
    assert!(is_complete(&a), "a first start");
    a.with_disk(|disk, _| Ok(entries_of(disk, "x")))
        .await
        .unwrap();
    let published = a.publisher.state();
    a.reset_replica(0).await.unwrap();
    net.split(&[("a", 1), ("b", 1)]);
    net.counted
        .lock()
        .unwrap()
        .insert(1, ["a", "b", "c", "d", "e"].map(Arc::from).into());
    let members = a.members().await.unwrap();
    // Matching one other empty replica is not enough.
    a.sync(&"b".into()).await.unwrap();
    assert!(a.catch_up(&members).await.is_err());
    assert!(!is_complete(&a) && a.publish(&members).await.is_err());
    assert!(
        published.borrow().configs.by_name.contains_key("x"),
        "still in force"
    );
    entries_of(&mut b.disk.lock().unwrap(), "y");
    net.counted.lock().unwrap().clear();
    a.publish(&members_of_two(&members)).await.unwrap();
    assert_eq!(a.names(), ["y"]);
    let state = published.borrow();
    assert!(state.is_connected && state.configs.by_name.contains_key("y"));
}

fn members_of_two(members: &Members) -> Members {
    Members {
        counted: ["a", "b"].map(Arc::from).into(),
        ..members.clone()
    }
}

#[test]
fn a_file_with_entries_and_without_a_past_may_be_of_any_age() {
    let disks = Disks::default();
    let open = || disks.open("a");
    assert_eq!(open().replica.past().mark, None);
    entries_of(&mut open(), "x");
    let mut disk = open();
    assert_eq!(disk.replica.past().mark, Some(0));
    assert!(!disk.is_complete);
    disk.record_majority_contact(5, 0);
    let disk = open();
    assert_eq!(disk.replica.past().mark, Some(5), "it was saved");
    assert!(disk.is_complete);
}
