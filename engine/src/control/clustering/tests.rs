//! Tests how new owners wait for previous owners to send their samples, with real queues in
//! simulated shards.

use super::requests::{Request, Source};
use super::*;
use crate::import::tests::empty_scrape;
use crate::storage::read_json;
use crate::task;
use ringscrape_api::cluster::peers;
use ringscrape_config::Config;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_remote_write::{Now, QueueOptions, ShardQueue};
use ringscrape_shard::internal::Mailbox;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeMap;
use tempfile::TempDir;

/// A log that ends at this position, and has nothing to send.
struct Log(Position);

impl LogSource for Log {
    fn next(&mut self, from: Position) -> Next {
        match from < self.0 {
            true => Next::Skip { next: self.0 },
            false => Next::End,
        }
    }
}

/// A simulated shard whose log keeps growing and whose targets have all moved away.
async fn run_shard(mut messages: mpsc::Receiver<Message>) {
    let text = "remote_write: [{url: 'http://127.0.0.1/'}]";
    let config = Config::parse(Path::new("/r.yml"), text, &|_| None).unwrap();
    let mut log = Log(Position::default());
    let options = QueueOptions {
        endpoint: config.remote_write[0].clone(),
        low_water: log.0,
        highest_sent: log.0,
        run_start: log.0,
        isolation_requests_per_s: 1.0,
    };
    let mut queue = ShardQueue::new(options, Now::default());
    while let Some(message) = messages.recv().await {
        log.0.offset += 8;
        queue.poll(&mut log, Now::default(), 1, &mut Vec::new());
        match message {
            Message::LogEnd(answer) => drop(answer.send(log.0)),
            Message::HoldBack {
                handover,
                targets,
                at,
                ..
            } => {
                queue.hold(handover, &targets[0], log.0);
                let _ = at.send(log.0);
            }
            Message::Release { handover, lacking } if lacking.is_empty() => queue.let_go(handover),
            Message::Lacking(ends, answer) => {
                let lacking = |mark: &Vec<Position>| match queue.has_sent(mark[0], true, &|_| false)
                {
                    true => Vec::new(),
                    false => vec!["receiver".to_owned()],
                };
                let _ = answer.send(ends.iter().map(lacking).collect());
            }
            _ => {}
        }
    }
}

/// A fake transport to a single node with this storage directory. It answers as the release without
/// tagged requests under any name except `silent` and `restarted`.
#[derive(Debug)]
struct Link(mpsc::Sender<Query>, PathBuf);

impl peers::Peers for Link {
    fn ask(&self, node: &str, question: Vec<u8>) -> peers::Answering {
        let queries = self.0.clone();
        let reply = |bytes: Vec<u8>| -> peers::Answering { Box::pin(async { Ok(bytes) }) };
        match (
            node,
            requests::decode(&question).map(|(request, _)| request),
        ) {
            ("silent", _) => Box::pin(async { Err("no answer".to_owned()) }),
            ("restarted", Some(Request::MovedLogs)) => {
                reply(requests::encode(&moved_logs::read(&self.1), &[]))
            }
            ("restarted", Some(Request::AboutLog { .. })) => {
                reply(requests::encode(&None::<peers::Answer>, &[]))
            }
            _ => Box::pin(async move { Ok(peers::answer(&queries, &question).await) }),
        }
    }
}

struct Node {
    dir: TempDir,
    shard: Mailbox,
    marks: Marks,
    link: Arc<Link>,
    queries: Option<mpsc::Receiver<Query>>,
}

impl Node {
    fn new() -> Self {
        let (shard, messages) = mpsc::channel(16);
        task::spawn_local(run_shard(messages));
        let (link, queries) = mpsc::channel(16);
        let dir = TempDir::new().unwrap();
        Self {
            marks: Marks::new(vec![shard.clone()]),
            shard,
            link: Arc::new(Link(link, dir.path().to_owned())),
            dir,
            queries: Some(queries),
        }
    }

    fn predecessors(&self, other: &Node) -> Predecessors {
        Predecessors::new(
            self.dir.path(),
            vec![self.shard.clone()],
            other.link.clone(),
            tokio::sync::watch::channel(Vec::new()).1,
        )
    }

    fn start_answering(&mut self) {
        let (own, mut queries) = (self.marks.clone(), self.queries.take().unwrap());
        task::spawn(async move {
            while let Some(query) = queries.recv().await {
                match query {
                    Query::Marks(ids, answer) => own.open(ids, answer).await,
                    Query::Lacking { marks, answer } => own.lacking(marks, answer).await,
                    _ => panic!("an unexpected question"),
                }
            }
        });
    }

    async fn hand_over(&self, target: u64, to: &Predecessors) {
        let (gossip, mut sent) = mpsc::channel(1);
        let peers = gossip::GossipPeers {
            me: "me".into(),
            mailbox: gossip,
            loopback: mpsc::channel(1).0.downgrade(),
        };
        Outgoing::new(Arc::new(peers), self.marks.clone())
            .send("other".into(), vec![empty_scrape(target, 0)]);
        let Some(ToGossip::HandOver { bytes, done, .. }) = sent.recv().await else {
            panic!("no handover");
        };
        let id = handover::id(&bytes);
        to.follow(
            Source::own_log_of("other"),
            id,
            vec![[target].into()],
            predecessors::Cause::Handover,
        )
        .await;
        done.send(Ok(())).unwrap();
    }

    /// Returns once `handovers.json` lists exactly these nodes as the previous owners being waited
    /// for.
    async fn until_waits_for(&self, nodes: &[&str]) {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let saved: BTreeMap<String, serde_json::Value> =
                read_json(&self.dir.path().join("handovers.json"));
            if saved.keys().eq(nodes) {
                return;
            }
            assert!(Instant::now() < deadline, "not {nodes:?}: {saved:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(flavor = "local")]
async fn nodes_that_swap_targets_do_not_wait_for_each_other_for_ever() {
    let (mut a, mut b) = (Node::new(), Node::new());
    let (of_a, of_b) = (a.predecessors(&b), b.predecessors(&a));
    a.hand_over(1, &of_b).await;
    b.hand_over(2, &of_a).await;
    // The nodes' questions to each other arrive only after both are already holding samples back.
    a.until_waits_for(&["other"]).await;
    b.until_waits_for(&["other"]).await;
    a.start_answering();
    b.start_answering();
    a.until_waits_for(&[]).await;
    b.until_waits_for(&[]).await;
}

#[tokio::test(flavor = "local")]
async fn a_resumed_wait_stays_in_the_file_exactly_until_it_ends() {
    let (node, mut other) = (Node::new(), Node::new());
    let wait = r#"[{"mark": null, "parts": [{"targets": [1], "segment": 0, "offset": 0}]}]"#;
    let text = format!(r#"{{"other": {wait}, "silent": {wait}}}"#);
    std::fs::write(node.dir.path().join("handovers.json"), text).unwrap();
    other.start_answering();
    let predecessors = node.predecessors(&other);
    predecessors.resume().await;
    node.until_waits_for(&["silent"]).await;
    predecessors.forget("silent").await;
    node.until_waits_for(&[]).await;
}

#[tokio::test(flavor = "local")]
async fn only_a_takeover_before_the_comeback_gets_its_mark() {
    let (own, before_ms) = (Node::new().marks, clock::now_ms() - 1);
    own.record_comeback().await;
    let [before, after] = [before_ms, clock::now_ms()].map(marks::takeover_id);
    // The comeback is recorded by a task.
    let recorded = async {
        loop {
            let (answer, answered) = tokio::sync::oneshot::channel();
            own.open(vec![before, after, 7], answer).await;
            let marks = answered.await.unwrap();
            if marks[0].ends != marks[2].ends {
                return marks;
            }
        }
    };
    let marks = tokio::time::timeout(Duration::from_secs(60), recorded);
    let marks = marks.await.unwrap();
    assert_eq!(marks[0].ends, [(0, 8)]);
    assert_eq!(marks[1].ends, marks[2].ends);
}

#[tokio::test(flavor = "local")]
async fn no_mark_covers_a_later_run_that_waits_for_its_peers() {
    let (own, now_ms) = (Node::new().marks, clock::now_ms());
    let id = |ago_s: i64| marks::restart_id(now_ms - ago_s * 1_000);
    let starts = [(id(40), 1), (id(20), 2)];
    own.note_restarts(
        starts
            .into_iter()
            .map(|(id, at)| (id, vec![Position::new(at, 0)])),
    );
    let (answer, answered) = tokio::sync::oneshot::channel();
    let (takeover, handover) = (marks::takeover_id(now_ms - 30_000), 7);
    own.open(
        vec![id(50), id(40), id(30), id(10), takeover, handover],
        answer,
    )
    .await;
    let segments = answered
        .await
        .unwrap()
        .into_iter()
        .map(|mark| mark.ends[0].0);
    assert_eq!(Vec::from_iter(segments), [1, 1, 2, 2, 2, 1]);
}

#[tokio::test(flavor = "local")]
async fn a_silent_node_has_vanished_unless_it_is_expected_back() {
    let node = Node::new();
    let waiting = node.predecessors(&node);
    let (source, targets) = (Source::own_log_of("silent"), vec![[1u64].into()]);
    (waiting.follow(source, 1, targets, predecessors::Cause::Handover)).await;
    node.until_waits_for(&["silent"]).await;
    assert!(waiting.vanished(Duration::MAX).is_empty());
    waiting.expect_back("silent", 0);
    assert!(waiting.vanished(Duration::ZERO).contains("silent"));
    waiting.expect_back("silent", i64::MAX);
    assert!(waiting.vanished(Duration::ZERO).is_empty());
}

#[tokio::test(flavor = "local")]
async fn a_wait_follows_a_log_that_moved_without_a_notice_before_its_node_restarted() {
    let at_ms = clock::now_ms();
    // A wait that began after the move is for the log of the node's next run, which is sent.
    for (since_ms, waits_for) in [(at_ms - 1, &["silent"][..]), (at_ms + 1, &[][..])] {
        for log in [None, Some("0123456789abcdef")] {
            let (node, mut other) = (Node::new(), Node::new());
            let source = |node: &str, log: Option<&str>| Source {
                node: node.to_owned(),
                log: log.map(str::to_owned),
            };
            let from = source("restarted", log);
            let to = source("silent", Some("0123456789abcdef"));
            let moved = moved_logs::MovedLog { from, to, at_ms };
            moved_logs::add(other.dir.path(), moved).await.unwrap();
            let parts = serde_json::json!([{"targets": [1], "segment": 0, "offset": 0}]);
            let wait = serde_json::json!({"parts": parts, "log": log, "since_ms": since_ms});
            let text = serde_json::json!({"restarted": [wait]}).to_string();
            std::fs::write(node.dir.path().join("handovers.json"), text).unwrap();
            other.start_answering();
            node.predecessors(&other).resume().await;
            node.until_waits_for(waits_for).await;
        }
    }
}

#[tokio::test(flavor = "local")]
async fn an_adopter_that_does_not_count_as_running_must_still_hear_of_the_move() {
    let (mailbox, mut sent) = mpsc::channel(1);
    let peers = gossip::GossipPeers {
        me: "me".into(),
        mailbox,
        loopback: mpsc::channel(1).0.downgrade(),
    };
    // No member is known to run, and none answers.
    let (asked, mut names) = mpsc::unbounded_channel();
    task::spawn(async move {
        while let Some(message) = sent.recv().await {
            if let ToGossip::Ask { to, .. } = message {
                asked.send(to).unwrap();
            }
        }
    });
    let (from, to) = (Source::own_log_of("me"), Source::own_log_of("adopter"));
    let notice = Request::LogMoved { from, to };
    assert!(peers.tell_all(&notice).await);
    assert!(!peers.tell_all_and("adopter", &notice).await);
    drop(peers);
    assert_eq!(names.recv().await.as_deref(), Some("adopter"));
}
