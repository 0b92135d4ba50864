//! Runs the stores of several nodes on a real etcd or Consul that is killed, paused and wiped.

mod ring;
mod server;

use super::{PREFIX, open, settings};
use crate::kv::protocol::{Operation, Retry};
use crate::testing::{assert_fails, delete, put, put_if};
use crate::*;
use ring::nodes_that_start_together_agree_on_a_key;
use ringscrape_config::scraping_service::{ConsulSettings, EtcdSettings, EtcdTls};
use ringscrape_model::http_client::Secret;
use server::{Kind, Proxy, Server};
use std::io::Write;
use std::time::Duration;

const CONSUL_TOKEN: &str = "2b778dd9-f5f1-6f29-b4b4-9a5fa948757a";

/// Generates an etcd test and a Consul test for each scenario.
macro_rules! on_both_servers {
    ($($scenario:ident),* $(,)?) => {$(
        mod $scenario {
            use super::{Kind, Server};

            #[tokio::test]
            async fn etcd() {
                if let Some(server) = Server::start(Kind::Etcd) {
                    super::$scenario(server).await;
                }
            }

            #[tokio::test]
            #[ignore = "runs with --deep"]
            async fn consul() {
                if let Some(server) = Server::start(Kind::Consul) {
                    super::$scenario(server).await;
                }
            }
        }
    )*};
}

on_both_servers!(
    what_one_node_stores_all_know,
    writers_of_one_name_do_not_lose_each_others_changes,
    a_large_batch_is_all_or_nothing,
    a_batch_whose_writer_died_is_finished_by_another_node,
    the_server_is_killed_restarted_paused_and_wiped,
    values_of_grafana_agent_are_read_and_replaced,
    ten_thousand_configurations_are_stored_and_listed,
    nodes_that_start_together_agree_on_a_key,
);

fn etcd_settings(ports: &[u16]) -> EtcdSettings {
    EtcdSettings {
        endpoints: ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect(),
        dial_timeout_ms: 2_000,
        max_retries: 10,
        tls: None,
        username: String::new(),
        password: String::new(),
    }
}

/// A node's store with its storage folder.
struct Node {
    folder: tempfile::TempDir,
    store: StoreHandle,
}

impl Node {
    fn on_etcd(etcd: EtcdSettings) -> Self {
        Self::on(StoreKind::Etcd(etcd))
    }

    fn on(kind: StoreKind) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let store = open(kind, &folder);
        Self { folder, store }
    }
}

impl std::ops::Deref for Node {
    type Target = StoreHandle;

    fn deref(&self) -> &StoreHandle {
        &self.store
    }
}

fn consul_settings(port: u16, token: Option<&str>) -> StoreKind {
    StoreKind::Consul(ConsulSettings {
        host: format!("127.0.0.1:{port}"),
        acl_token: token.map(Secret::new),
        timeout_ms: 6_000,
        tls: None,
    })
}

/// A client that accesses the keys directly, as another program would.
fn client(server: &Server) -> Box<dyn kv::protocol::Server> {
    crate::server(&settings(server.store())).unwrap().unwrap()
}

/// Returns a predicate: the store is connected, and configuration `name` has the content `text`.
fn has(name: &str, text: &str) -> impl Fn(&StoreState) -> bool {
    move |state| state.is_connected && testing::has(name, text)(state)
}

async fn what_one_node_stores_all_know(server: Server) {
    let [a, b] = [0, 1].map(|_| Node::on(server.store()));
    b.until("connected", |state| state.is_connected).await;

    let made = a
        .apply(vec![put_if("hello/world", "1", Condition::Absent)])
        .await;
    assert_eq!(made.unwrap().outcomes, [Outcome::Created]);
    assert_eq!(a.names(), ["hello/world"], "a writer reads its own write");
    b.until("a put", has("hello/world", "1")).await;
    let revision = b.state.borrow().configs.by_name["hello/world"].revision;

    let conflict = b.apply(vec![
        put("x", "1"),
        put_if("hello/world", "2", Condition::Revision(revision - 1)),
    ]);
    let expected = StoreError::Conflict {
        name: "hello/world".into(),
        revision: Some(revision),
    };
    assert_eq!(conflict.await, Err(expected));
    let batch = vec![
        put("x", "1"),
        put_if("hello/world", "2", Condition::Revision(revision)),
        put_if("y", "1", Condition::Absent),
    ];
    let made = b.apply(batch.clone()).await.unwrap();
    assert_eq!(
        made.outcomes,
        [Outcome::Created, Outcome::Updated, Outcome::Created]
    );
    a.until("a batch", has("y", "1")).await;
    assert_eq!(a.names(), ["hello/world", "x", "y"]);

    let again = put("x", "1");
    let made = a.apply(vec![again]).await.unwrap();
    assert_eq!(made.outcomes, [Outcome::Unchanged]);
    let missing = a.apply(vec![delete("x"), delete("z")]);
    assert_eq!(missing.await, Err(StoreError::Missing("z".into())));
    a.apply(vec![delete("x")]).await.unwrap();
    b.until("a removal", |state| {
        !state.configs.by_name.contains_key("x")
    })
    .await;
    assert_eq!(*a.read().await.unwrap(), *b.read().await.unwrap());
    let reserved = a.put(".ringscrape/pending", "1").await;
    assert_fails(reserved, StoreError::Refused);
    let huge = a.put("huge", &"x".repeat(2 << 20)).await;
    assert_fails(huge, StoreError::Refused);
}

async fn writers_of_one_name_do_not_lose_each_others_changes(server: Server) {
    let [a, b] = [0, 1].map(|_| Node::on(server.store()));
    let count = |node: StoreHandle| async move {
        for _ in 0..20 {
            loop {
                let read = node.read().await.unwrap();
                let before = read.by_name.get("n");
                let number: u64 =
                    before.map_or(0, |stored_config| stored_config.text.parse().unwrap());
                let condition = before.map_or(Condition::Absent, |stored_config| {
                    Condition::Revision(stored_config.revision)
                });
                let change = put_if("n", &(number + 1).to_string(), condition);
                match node.apply(vec![change]).await {
                    Ok(_) => break,
                    Err(StoreError::Conflict { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        }
    };
    tokio::join!(count(a.clone()), count(b.clone()));
    assert_eq!(&*a.read().await.unwrap().by_name["n"].text, "40");
}

async fn a_large_batch_is_all_or_nothing(server: Server) {
    let [a, b] = [0, 1].map(|_| Node::on(server.store()));
    b.until("connected", |state| state.is_connected).await;
    let orphan = [Operation::Put(
        format!("{PREFIX}.ringscrape/batch/00000000000001-1/0"),
        Vec::new(),
    )];
    client(&server)
        .commit(&[], &orphan, Retry::Always)
        .await
        .unwrap();
    let text = "x".repeat(9_000);
    let names: Vec<String> = (0..400).map(|n| format!("config-{n:03}")).collect();
    let mut seen = b.state.clone();
    let watching = tokio::spawn(async move {
        let mut counts = vec![];
        while counts.last() != Some(&399) {
            seen.changed().await.unwrap();
            counts.push(seen.borrow_and_update().configs.by_name.len());
        }
        counts
    });
    let batch: Vec<Change> = names
        .iter()
        .map(|name| put_if(name, &text, Condition::Absent))
        .collect();
    let made = a.apply(batch.clone()).await.unwrap();
    assert!(
        made.outcomes
            .iter()
            .all(|outcome| *outcome == Outcome::Created)
    );
    // A writer waits only for a second to read its own write, which a busy machine may exceed here.
    let has_all = |state: &StoreState| state.configs.by_name.len() == 400;
    a.until("the batch", has_all).await;
    let again = a.apply(batch).await;
    assert!(
        matches!(again, Err(StoreError::Conflict { .. })),
        "{again:?}"
    );
    // A batch with updates, a deletion and one failing condition changes nothing.
    let mut batch: Vec<Change> = names[1..].iter().map(|name| put(name, "2")).collect();
    batch.push(delete("config-000"));
    let mut wrong = batch.clone();
    wrong.push(put_if("other", "1", Condition::Present));
    assert!(a.apply(wrong).await.is_err());
    assert_eq!(&*a.read().await.unwrap().by_name["config-001"].text, &*text);
    let made = b.apply(batch).await.unwrap();
    assert_eq!(made.outcomes.last(), Some(&Outcome::Deleted));
    let counts = watching.await.unwrap();
    assert!(
        counts.iter().all(|count| [0, 400, 399].contains(count)),
        "{counts:?}"
    );
    let all = a.read().await.unwrap();
    assert!(
        all.by_name
            .values()
            .all(|stored_config| &*stored_config.text == "2")
    );
    assert!(client(&server).list().await.unwrap().batches.is_empty());
}

async fn a_batch_whose_writer_died_is_finished_by_another_node(server: Server) {
    let b = Node::on(server.store());
    b.until("connected", |state| state.is_connected).await;
    let writer = KvStore::new(client(&server), Publisher::new());
    let names: Vec<String> = (0..300).map(|n| format!("config-{n:03}")).collect();
    let batch: Vec<Change> = names.iter().map(|name| put(name, "1")).collect();
    writer.stage_and_commit("1-1", &batch).await.unwrap();
    assert!(b.names().is_empty());
    b.until("the batch", |state| !state.configs.by_name.is_empty())
        .await;
    assert_eq!(b.names().len(), 300);
    // Writes work again.
    b.put("x", "1").await.unwrap();
}

async fn the_server_is_killed_restarted_paused_and_wiped(mut server: Server) {
    let a = Node::on(server.store());
    a.put("a", "1").await.unwrap();

    server.kill();
    a.until("lost", |state| !state.is_connected).await;
    assert_eq!(a.names(), ["a"]);
    let refused = a.put("b", "1").await;
    assert_fails(refused, StoreError::NotConnected);
    let cold = open(server.store(), &a.folder);
    assert_eq!(
        cold.state.borrow().configs.by_name.len(),
        1,
        "from the disk"
    );
    drop(cold);
    server.run();
    a.until("connected again", |state| state.is_connected).await;
    a.put("b", "1").await.unwrap();
    assert_eq!(a.names(), ["a", "b"]);

    server.signal(nix::sys::signal::SIGSTOP);
    let paused = a.until("paused", |state| !state.is_connected);
    tokio::time::timeout(Duration::from_secs(20), paused)
        .await
        .unwrap();
    let unsure = a.put("c", "1").await;
    let may_be_written = matches!(
        unsure,
        Err(StoreError::NotConnected(_) | StoreError::Unconfirmed(_))
    );
    assert!(may_be_written, "{unsure:?}");
    assert_eq!(a.names(), ["a", "b"]);
    server.signal(nix::sys::signal::SIGCONT);
    a.until("goes on", |state| state.is_connected).await;
    let d = vec![put("d", "1")];
    a.apply(d).await.unwrap();
    let read = a.read().await.unwrap();
    assert_eq!(read.by_name, a.state.borrow().configs.by_name);

    let known = a.names();
    server.kill();
    server.wipe();
    server.run();
    a.until_error("lost its data").await;
    assert_eq!(a.names(), known);
    a.put("new", "1").await.unwrap();
    a.until("the new one", has("new", "1")).await;
    assert_eq!(a.names(), ["new"]);
}

#[tokio::test]
async fn history_is_compacted_while_a_node_is_away() {
    let Some(server) = Server::start(Kind::Etcd) else {
        return;
    };
    let dead = Proxy::to(server.port);
    dead.cut(true);
    let a = Node::on_etcd(etcd_settings(&[dead.port, server.port]));
    let proxy = Proxy::to(server.port);
    let b = Node::on_etcd(etcd_settings(&[proxy.port]));
    a.put("a", "1").await.unwrap();
    b.until("a put", has("a", "1")).await;
    proxy.cut(true);
    b.until("lost", |state| !state.is_connected).await;
    a.put("b", "1").await.unwrap();
    let last = a.apply(vec![delete("a")]).await.unwrap();
    let compact = format!(r#"{{"revision":"{}","physical":true}}"#, last.revision);
    server.call("kv/compaction", &compact);
    assert_eq!(b.names(), ["a"]);
    proxy.cut(false);
    b.until("caught up", has("b", "1")).await;
    assert_eq!(b.names(), ["b"]);
    // The watch keeps working after the compaction.
    a.put("c", "1").await.unwrap();
    b.until("a put", has("c", "1")).await;
}

async fn values_of_grafana_agent_are_read_and_replaced(server: Server) {
    let yaml = "scrape_configs:\n- job_name: agent\n";
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    gzip.write_all(yaml.as_bytes()).unwrap();
    let (agent, key) = (client(&server), format!("{PREFIX}from-agent"));
    let ring = Operation::Put("collectors/agent".to_owned(), vec![0]);
    let puts = [Operation::Put(key.clone(), gzip.finish().unwrap()), ring];
    agent.commit(&[], &puts, Retry::Always).await.unwrap();
    let a = Node::on(server.store());
    a.until("the agent's", has("from-agent", yaml)).await;
    assert_eq!(a.names(), ["from-agent"]);
    a.apply(vec![put_if("from-agent", "2", Condition::Present)])
        .await
        .unwrap();
    a.until("replaced", has("from-agent", "2")).await;
    agent
        .commit(&[], &[Operation::Delete(key)], Retry::Always)
        .await
        .unwrap();
    a.until("removed", |state| state.configs.by_name.is_empty())
        .await;
}

#[tokio::test]
async fn a_user_with_a_password() {
    let Some(server) = Server::start(Kind::Etcd) else {
        return;
    };
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"secret"}"#),
        ("auth/role/add", r#"{"name":"root"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
    ] {
        server.call(path, body);
    }
    let user = |password: &str| EtcdSettings {
        username: "root".to_owned(),
        password: password.to_owned(),
        ..etcd_settings(&[server.port])
    };
    let a = Node::on_etcd(user("secret"));
    a.put("a", "1").await.unwrap();
    a.until("a put", has("a", "1")).await;
    let wrong = Node::on_etcd(user("wrong"));
    let refused = wrong.put("b", "1").await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("authentication failed"), "{refused}");
    assert!(
        !refused.contains("wrong"),
        "no password in an error: {refused}"
    );
    wrong.until_error("authentication failed").await;
    let nobody = Node::on(server.store());
    nobody.until_error("user name").await;
}

#[tokio::test]
async fn with_tls_the_certificate_counts() {
    let (Some(server), Some(other)) = (Server::start(Kind::EtcdTls), Server::start(Kind::EtcdTls))
    else {
        return;
    };
    let with = |tls: EtcdTls| EtcdSettings {
        tls: Some(tls),
        ..etcd_settings(&[server.port])
    };
    // The server's self-signed certificate is also used as the CA and as the client certificate.
    let right = || EtcdTls {
        ca_path: Some(server.certificate()),
        cert_path: Some(server.certificate()),
        key_path: Some(server.key()),
        ..EtcdTls::default()
    };
    let a = Node::on_etcd(with(right()));
    a.until("connected", |state| state.is_connected).await;
    a.put("a", "1").await.unwrap();
    let others = EtcdTls {
        ca_path: Some(other.certificate()),
        ..right()
    };
    let stranger = Node::on_etcd(with(others.clone()));
    stranger.until_error("certificate").await;
    let refused = stranger.put("b", "1").await;
    assert_fails(refused, StoreError::NotConnected);
    let trusting = Node::on_etcd(with(EtcdTls {
        insecure_skip_verify: true,
        ..others
    }));
    trusting.until("the put", has("a", "1")).await;
    let wrong_name = Node::on_etcd(with(EtcdTls {
        server_name: "etcd.example".to_owned(),
        ..right()
    }));
    wrong_name.until_error("certificate").await;
    let nobody = Node::on_etcd(with(EtcdTls {
        cert_path: None,
        key_path: None,
        ..right()
    }));
    let refused = nobody.read().await;
    assert!(refused.is_err(), "a certificate is asked for");
    let missing = etcd::Etcd::new(
        &with(EtcdTls {
            ca_path: Some("/nowhere/ca.pem".into()),
            ..EtcdTls::default()
        }),
        PREFIX,
    );
    assert!(missing.is_err_and(|error| error.contains("/nowhere/ca.pem")));
}

async fn ten_thousand_configurations_are_stored_and_listed(server: Server) {
    let a = Node::on(server.store());
    let text = "scrape_configs:\n- job_name: x\n".repeat(10);
    let batch = (0..10_000).map(|n| put(&format!("config-{n}"), &text));
    let made = a.apply(batch.collect()).await.unwrap();
    assert_eq!(made.outcomes.len(), 10_000);
    a.until("all", |state| state.configs.by_name.len() == 10_000)
        .await;
    assert_eq!(a.read().await.unwrap().by_name.len(), 10_000);
    a.put("one", "1").await.unwrap();
}

#[tokio::test]
#[ignore = "runs with --deep"]
async fn consul_without_a_valid_token_is_an_error_and_no_empty_store() {
    let Some(server) = Server::start(Kind::Consul) else {
        return;
    };
    let largest = put("a", &"x".repeat(379_000));
    let batch = vec![largest, put("b ä?%", "1")];
    Node::on(server.store()).apply(batch).await.unwrap();
    for token in [None, Some("hush")] {
        let node = Node::on(consul_settings(server.port, token));
        node.until_error("acl_token").await;
        let error = node.put("c", "1").await.unwrap_err();
        assert!(
            matches!(&error, StoreError::Refused(text) if !text.contains("hush")),
            "{error}"
        );
    }
}
