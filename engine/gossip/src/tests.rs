//! Tests gossip threads over real sockets on loopback.

use super::*;
use ringscrape_cluster::member::{JobId, JobVersion};
use ringscrape_cluster::packet::Cause;
use ringscrape_cluster::state::{DesiredState, Event};
use ringscrape_cluster::timeline::Timeline;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::sync::mpsc;

const TIMEOUT: Duration = Duration::from_secs(30);
const DETECTION_MS: u64 = 2_000;

/// A gossip thread, and the state that the control loop would keep from its messages.
struct Member {
    thread: GossipThread,
    from: mpsc::Receiver<FromGossip>,
    timeline: Option<Arc<Timeline>>,
    events: Vec<Event>,
    failed: Option<String>,
    _folder: TempDir,
}

fn options(name: &str, join: &[SocketAddr]) -> ClusterOptions {
    ClusterOptions {
        cluster_name: "test".to_owned(),
        node_name: Some(name.to_owned()),
        listen_address: Some(([127, 0, 0, 1], 0).into()),
        join_addresses: join.iter().map(ToString::to_string).collect(),
        detection_time_ms: DETECTION_MS,
        ..ClusterOptions::default()
    }
}

fn key_file(folder: &TempDir, key: &str) -> Option<std::path::PathBuf> {
    let path = folder.path().join("key");
    std::fs::write(&path, key).unwrap();
    Some(path)
}

fn place(folder: &TempDir) -> Place {
    Place {
        storage_path: folder.path().to_owned(),
        api_address: ([127, 0, 0, 1], 9_090).into(),
    }
}

impl Member {
    fn start(options: ClusterOptions) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (control, from) = mpsc::channel(GOSSIP_MESSAGES_MAX);
        let thread = GossipThread::start(options, &place(&folder), control).unwrap();
        let member = Self {
            thread,
            from,
            timeline: None,
            events: Vec::new(),
            failed: None,
            _folder: folder,
        };
        let job = JobVersion {
            job: JobId(1),
            config_hash: 1,
            since_ms: 1,
        };
        let desired = DesiredState {
            is_active: true,
            weight: 1,
            jobs: [job].into(),
            heavy: None,
        };
        // A member that is refused may have ended already. Its reason is among its messages.
        let sent = member
            .thread
            .mailbox
            .try_send(ToGossip::DesiredState(desired));
        assert!(!matches!(sent, Err(mpsc::error::TrySendError::Full(_))));
        member
    }

    fn address(&self) -> SocketAddr {
        self.thread.gossip_address
    }

    /// Handles one message. Refuses a handover whose payload is `no`, and responds to each request
    /// with its own bytes.
    async fn take(&mut self) {
        match self.from.recv().await {
            Some(FromGossip::Timeline(timeline)) => self.timeline = Some(timeline),
            Some(FromGossip::Event(event)) => self.events.push(event),
            Some(FromGossip::ResumeShard(_)) => {}
            Some(FromGossip::HandOver { from, bytes, taken }) => {
                let reply = match bytes == b"no" {
                    true => Err(format!("not from {from}")),
                    false => Ok(()),
                };
                taken.send(reply).unwrap();
            }
            Some(FromGossip::Question { bytes, answer, .. }) => answer.send(Ok(bytes)).unwrap(),
            Some(FromGossip::Failed(reason)) => self.failed = Some(reason),
            None => std::future::pending().await,
        }
    }

    fn active(&self) -> Vec<&str> {
        let timeline = self.timeline.as_ref();
        let view = timeline.map(|timeline| timeline.view_at(ringscrape_runtime::clock::now_ms()));
        let members = view.map(|view| view.members()).unwrap_or_default();
        members.iter().map(|member| &*member.name).collect()
    }

    async fn status(&mut self) -> GossipStatus {
        request(&self.thread.mailbox, ToGossip::Status)
            .await
            .unwrap()
    }

    async fn wait_until_ended(&self) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.thread.is_finished() {
            assert!(Instant::now() < deadline, "the thread goes on");
            tokio::task::yield_now().await;
        }
    }
}

/// Handles the members' messages until a condition holds.
async fn until(what: &str, members: &mut [&mut Member], holds: impl Fn(&[&mut Member]) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds(members) {
        let left = deadline.saturating_duration_since(Instant::now());
        let next = futures_util::future::select_all(members.iter_mut().map(|m| Box::pin(m.take())));
        // Wake up regularly, because a scheduled membership change takes effect without any
        // message.
        let nap = left.min(Duration::from_millis(20));
        let _ = tokio::time::timeout(nap, next).await;
        if left.is_zero() {
            let seen: Vec<_> = members
                .iter()
                .map(|m| (m.active(), &m.events, &m.failed))
                .collect();
            panic!("not in time: {what}: {seen:?}");
        }
    }
}

/// Waits until each of `members`, which must be sorted by name, sees exactly these members as
/// active.
async fn converge(members: &mut [&mut Member]) {
    let names = Vec::from_iter(members.iter().map(|member| member.thread.name.to_string()));
    let agree = |all: &[&mut Member]| all.iter().all(|member| member.active() == names);
    until(&format!("{names:?} are active"), members, agree).await;
}

#[tokio::test]
async fn three_join_and_one_dies() {
    let mut a = Member::start(options("a", &[]));
    let join = [a.address()];
    let mut b = Member::start(options("b", &join));
    let mut c = Member::start(options("c", &join));
    converge(&mut [&mut a, &mut b, &mut c]).await;

    // Dropping the handle ends the thread without notice.
    let killed = Instant::now();
    drop(c);
    converge(&mut [&mut a, &mut b]).await;
    // Allow twice the usual time, since the host may be busy with other tests.
    assert!(
        killed.elapsed() < Duration::from_millis(3 * DETECTION_MS),
        "{:?}",
        killed.elapsed()
    );

    // Node c restarts under the same name, at another address.
    let mut c = Member::start(options("c", &[b.address()]));
    converge(&mut [&mut a, &mut b, &mut c]).await;
    let status = a.status().await;
    assert_eq!(status.snapshot.members.len(), 3);
    assert!(status.counters.datagrams_sent > 0 && status.counters.datagrams_received > 0);
    assert!(status.counters.refusals().all(|(_, count)| count == 0));
}

#[tokio::test]
async fn a_node_tries_all_join_addresses_before_it_founds_a_cluster() {
    let mut a = Member::start(options("a", &[]));
    converge(&mut [&mut a]).await;

    // The listener holds its port on one address, so the others refuse connections to that port.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let unused = (2..=200).map(|host| SocketAddr::from(([127, 0, 0, host], port)));
    let join = Vec::from_iter(unused.chain([a.address()]));
    let mut b = Member::start(ClusterOptions {
        max_join_peers: 1,
        ..options("b", &join)
    });
    converge(&mut [&mut a, &mut b]).await;
    let is_founded = |event: &Event| matches!(event, Event::Founded(_));
    assert!(!b.events.iter().any(is_founded), "{:?}", b.events);
}

#[tokio::test]
async fn a_third_of_all_streams_may_break() {
    let drops = |name, join: &[SocketAddr]| {
        let drop_exchanges = 0.33;
        Member::start(ClusterOptions {
            drop_exchanges,
            ..options(name, join)
        })
    };
    let mut a = drops("a", &[]);
    let join = [a.address()];
    let mut b = drops("b", &join);
    let mut c = drops("c", &join);
    converge(&mut [&mut a, &mut b, &mut c]).await;
}

#[tokio::test]
async fn wrong_keys_and_names_are_refused_with_a_reason() {
    let folder = tempfile::tempdir().unwrap();
    let key_a = key_file(&folder, &"0a".repeat(32));
    let with_key = |name: &str, join: &[SocketAddr], key_file: &Option<std::path::PathBuf>| {
        let key_file = key_file.clone();
        Member::start(ClusterOptions {
            key_file,
            ..options(name, join)
        })
    };
    let mut a = with_key("a", &[], &key_a);
    let join = [a.address()];
    let mut b = with_key("b", &join, &key_a);
    converge(&mut [&mut a, &mut b]).await;

    let other = tempfile::tempdir().unwrap();
    let mut wrong_key = with_key("x", &join, &key_file(&other, &"0b".repeat(32)));
    let mut no_key = Member::start(options("y", &join));
    let mut wrong_name = Member::start(ClusterOptions {
        cluster_name: "other".to_owned(),
        key_file: key_a.clone(),
        ..options("z", &join)
    });
    let mut namesake = with_key("b", &join, &key_a);
    let cases = [
        (&mut wrong_key, "an unknown key"),
        (&mut no_key, "an unknown key"),
        (&mut wrong_name, "another cluster name"),
        (&mut namesake, "node names have to be unique"),
    ];
    for (member, reason) in cases {
        until(reason, &mut [&mut *member, &mut a, &mut b], |all| {
            all[0].failed.is_some()
        })
        .await;
        let failed = member.failed.clone().unwrap_or_default();
        assert!(failed.contains(reason), "{failed}");
        member.wait_until_ended().await;
    }
    assert_eq!(a.active(), ["a", "b"]);
    assert_eq!(b.active(), ["a", "b"]);
    let refused = a.status().await.counters;
    let of = |cause| {
        refused
            .refusals()
            .find(|(c, _)| *c == cause)
            .map(|(_, n)| n)
    };
    assert!(
        of(Cause::Key) >= Some(2) && of(Cause::ClusterName) >= Some(1),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_handover_and_a_request() {
    let mut a = Member::start(options("a", &[]));
    let mut b = Member::start(options("b", &[a.address()]));
    converge(&mut [&mut a, &mut b]).await;
    let mailbox = &a.thread.mailbox;
    let hand_over = |bytes| {
        let to = Arc::from("b");
        request(mailbox, |done| ToGossip::HandOver { to, bytes, done })
    };
    let large = responded(hand_over(vec![7; 20 << 20]), &mut b).await;
    assert_eq!(large, Ok(Ok(())));
    let refused = responded(hand_over(b"no".to_vec()), &mut b).await;
    assert!(refused.unwrap().unwrap_err().contains("not from a"));

    let ask = |to: &str| ask_peer(mailbox.clone(), to.into(), b"who?".to_vec());
    assert_eq!(responded(ask("b"), &mut b).await.unwrap(), b"who?");
    let unknown = responded(ask("nobody"), &mut b).await;
    assert!(unknown.unwrap_err().contains("nobody"));
}

#[tokio::test]
async fn requests_wait_for_a_place_and_keep_no_node_from_joining() {
    let mut a = Member::start(options("a", &[]));
    let names = ["b", "c", "d"];
    let [mut b, mut c, mut d] = names.map(|name| Member::start(options(name, &[a.address()])));
    converge(&mut [&mut a, &mut b, &mut c, &mut d]).await;
    let ask = |number: u8| {
        let to = names[usize::from(number) % 3].into();
        tokio::spawn(ask_peer(a.thread.mailbox.clone(), to, vec![number]))
    };
    // The peers do not read their mailboxes yet, so these take all of the 76 permits.
    let deadline = Instant::now() + TIMEOUT;
    let asked = Vec::from_iter((0..90).map(ask));
    while a.status().await.streams.open < 76 {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut e = Member::start(options("e", &[a.address()]));
    while a.status().await.snapshot.members.len() < 5 {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut replies = std::pin::pin!(futures_util::future::join_all(asked));
    let replies = loop {
        tokio::select! {
            replies = &mut replies => break replies,
            () = b.take() => {}
            () = c.take() => {}
            () = d.take() => {}
            () = e.take() => {}
        }
    };
    for (number, reply) in (0..).zip(replies) {
        assert_eq!(reply.unwrap(), Ok(vec![number]));
    }
}

/// Waits for a reply while the member `by` handles its messages.
async fn responded<T>(reply: impl Future<Output = T>, by: &mut Member) -> T {
    let mut reply = std::pin::pin!(reply);
    loop {
        tokio::select! {
            reply = &mut reply => return reply,
            () = by.take() => {}
            () = tokio::time::sleep(TIMEOUT) => panic!("no answer"),
        }
    }
}

#[tokio::test]
async fn garbage_on_both_sockets_does_no_harm() {
    let mut a = Member::start(options("a", &[]));
    let to = a.address();
    let sent = tokio::task::spawn_blocking(move || {
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        for len in 0..3_000_usize {
            udp.send_to(&vec![0xc7; len], to).unwrap();
        }
        // Send a length prefix without a frame, an HTTP request, and no bytes at all.
        let claims: [&[u8]; 3] = [&u32::MAX.to_be_bytes(), b"GET / HTTP/1.1\r\n\r\n", &[]];
        for claim in claims {
            let mut tcp = TcpStream::connect(to).unwrap();
            let mut rest = Vec::new();
            // The node must close or reset the connection without replying.
            let _ = tcp.write_all(claim);
            let _ = tcp.shutdown(std::net::Shutdown::Write);
            let _ = tcp.read_to_end(&mut rest);
            assert_eq!(rest, b"");
        }
        let many: Vec<TcpStream> = (0..200).map(|_| TcpStream::connect(to).unwrap()).collect();
        many.len()
    });
    assert_eq!(sent.await.unwrap(), 200);
    let mut b = Member::start(options("b", &[to]));
    converge(&mut [&mut a, &mut b]).await;
    let status = a.status().await;
    let refused = status.counters.refusals();
    assert!(refused.map(|(_, count)| count).sum::<u64>() > 0);
    assert!(
        status.streams.turned_away > 0 && status.streams.failed > 0,
        "{:?}",
        status.streams
    );
    // Connections that send nothing count as open streams until they are closed.
    let counted = async {
        let mut silent = Vec::new();
        while a.status().await.streams.open < 3 {
            silent.push(TcpStream::connect(to).unwrap());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        drop(silent);
        while a.status().await.streams.open > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, counted).await.is_ok());
}

#[tokio::test]
async fn a_stop_is_told_to_others() {
    let mut a = Member::start(options("a", &[]));
    let mut b = Member::start(options("b", &[a.address()]));
    converge(&mut [&mut a, &mut b]).await;
    b.thread.mailbox.send(ToGossip::Stop).await.unwrap();
    b.wait_until_ended().await;
    converge(&mut [&mut a]).await;
}

#[test]
fn flags_that_make_no_sense_are_named() {
    let folder = tempfile::tempdir().unwrap();
    let refused = |flag: &str, spoil: fn(&mut ClusterOptions)| {
        let mut options = options("a", &[]);
        spoil(&mut options);
        let (control, _from) = mpsc::channel(GOSSIP_MESSAGES_MAX);
        let error = GossipThread::start(options, &place(&folder), control).unwrap_err();
        assert!(error.to_string().contains(flag), "{error}");
    };
    refused("--cluster.node-name", |o| o.node_name = Some("a b".into()));
    refused("--cluster.detection-time", |o| o.detection_time_ms = 5);
    refused("--cluster.weight", |o| o.weight = 0);
    refused("--cluster.weight", |o| o.weight = 1 << 30);
    refused("--cluster.zone", |o| o.zone = "z".repeat(200));
    refused("--cluster.join-addresses", |o| {
        o.join_addresses = vec!["http://a".into()]
    });
    refused("--cluster.key-file", |o| {
        o.listen_address = Some(([0, 0, 0, 0], 0).into());
        o.advertise_address = Some("127.0.0.1".into());
    });
    refused("--cluster.advertise-address", |o| {
        o.listen_address = Some(([0, 0, 0, 0], 0).into());
        o.advertise_interfaces = vec!["none".into()];
    });
}
