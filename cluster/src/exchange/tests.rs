//! Tests streams between two nodes with valid, replayed and malformed frames.

use super::*;
use crate::member::{Founder, HeavyTarget, JobId, Planned, Stage, ZoneId};
use crate::membership::Detection;
use crate::node::{Node, Outbox, Settings};
use crate::packet::Key;
use crate::placement_key::Replica;
use crate::state::{Cluster, Crash, MemberVersion, Own, Part, Side};
use proptest::prelude::*;

const NOW: Now = Now {
    unix_ms: 1_700_000_000_000,
    monotonic_ms: 5_000,
};

fn node_with(name: &str, cluster: &str, keys: &[Key]) -> Node {
    let number = name.as_bytes()[0];
    let settings = Settings {
        own: Own {
            name: name.into(),
            gossip_address: SocketAddr::from(([10, 0, 0, number], 7_946)),
            http_address: "10.0.0.1:9090".into(),
            zone: "".into(),
            software: "1".into(),
            incarnation: 1_000 + u64::from(number),
            detection_ms: 2_000,
            seed: 1,
            wait_for_size: 0,
            wait_timeout_ms: 0,
        },
        detection: Detection::within_ms(2_000),
        keys: Keys::new(cluster, keys),
        random: [number; 32],
    };
    Node::new(settings, NOW).unwrap()
}

fn node(name: &str) -> Node {
    node_with(name, "test", &[[1; 32]])
}

fn handover(bytes: &[u8]) -> Purpose {
    Purpose::Handover("b".into(), bytes.to_vec())
}

fn request(to: &str, bytes: &[u8]) -> Purpose {
    Purpose::Question(to.into(), bytes.to_vec())
}

/// Runs a stream to its end. Returns its frames, and the outcomes for the node that opened it
/// (`asker`) and the node that accepted it (`answerer`).
fn talk(requester: &mut Node, answerer: &mut Node, purpose: Purpose) -> (Vec<Vec<u8>>, Then, Then) {
    let (mut asking, first) = requester.ask(purpose, NOW);
    let mut responding = Stream::answering();
    let mut frames = vec![first];
    let mut out = Outbox::default();
    let mut thens = [Then::Wait, Then::Wait];
    loop {
        let is_answerer = frames.len() % 2 == 1;
        let frame = &frames[frames.len() - 1];
        let taken = match is_answerer {
            true => answerer.take(&mut responding, frame, NOW, &mut out),
            false => requester.take(&mut asking, frame, NOW, &mut out),
        };
        let mut send = taken.send;
        let verdict = match &taken.then {
            Then::Handover { bytes, .. } if bytes == b"no" => Some(Err("busy".to_owned())),
            Then::Handover { .. } => Some(Ok(None)),
            Then::Question { bytes, .. } => Some(Ok(Some([&bytes[..], b"!"].concat()))),
            _ => None,
        };
        if let Some(verdict) = verdict {
            send = Some(answerer.verdict(&mut responding, verdict, NOW));
        }
        thens[usize::from(is_answerer)] = taken.then;
        match send {
            Some(frame) => frames.push(frame),
            None => break,
        }
    }
    let [requester, answerer] = thens;
    (frames, requester, answerer)
}

#[test]
fn four_frames_each() {
    let mut a = node("a");
    let mut b = node("b");
    let (frames, requester, answerer) = talk(&mut a, &mut b, Purpose::Exchange);
    assert_eq!(
        (frames.len(), requester, answerer),
        (4, Then::Over(None), Then::Over(None))
    );
    assert_eq!(
        b.address_of("a"),
        Some(SocketAddr::from(([10, 0, 0, b'a'], 7_946)))
    );
    assert_eq!(
        a.address_of("b"),
        Some(SocketAddr::from(([10, 0, 0, b'b'], 7_946)))
    );

    let bytes = vec![7; 1_000_000];
    let (frames, requester, answerer) = talk(&mut a, &mut b, handover(&bytes));
    assert_eq!((frames.len(), requester), (4, Then::Over(None)));
    let from = Arc::from("a");
    assert_eq!(answerer, Then::Handover { from, bytes });

    let (_, requester, _) = talk(&mut a, &mut b, handover(b"no"));
    assert_eq!(requester, Then::Failed(Failure::Refused("busy".to_owned())));

    let (_, requester, _) = talk(&mut a, &mut b, request("b", b"who"));
    assert_eq!(requester, Then::Over(Some(b"who!".to_vec())));
}

/// An address may have passed to another node, which must not receive requests meant for the
/// previous one.
#[test]
fn no_request_is_sent_to_a_node_with_another_name() {
    for purpose in [
        Purpose::Handover("c".into(), b"targets".to_vec()),
        request("c", b"who"),
    ] {
        let (frames, requester, answerer) = talk(&mut node("a"), &mut node("b"), purpose);
        assert_eq!(requester, Then::Failed(Failure::Another("b".into())));
        assert_eq!((frames.len(), answerer), (2, Then::Wait));
    }
}

#[test]
fn peers_of_other_clusters_get_the_cause_of_refusal() {
    let cases = [
        (node_with("b", "other", &[[1; 32]]), Cause::ClusterName),
        (node_with("b", "test", &[[2; 32]]), Cause::Key),
        (node_with("b", "test", &[]), Cause::Key),
    ];
    for (mut stranger, cause) in cases {
        let (frames, requester, answerer) = talk(&mut stranger, &mut node("a"), Purpose::Exchange);
        assert_eq!(frames.len(), 2);
        assert_eq!(requester, Then::Failed(Failure::RefusedByPeer(cause)));
        assert_eq!(answerer, Then::Failed(Failure::Unreadable(cause)));
    }
    let (_, mut first) = node("b").ask(Purpose::Exchange, NOW);
    first[2] += 1;
    let mut out = Outbox::default();
    let mut take = |frame: &[u8]| node("a").take(&mut Stream::answering(), frame, NOW, &mut out);
    let taken = take(&first);
    assert_eq!(
        taken.send.and_then(|frame| read_refusal(&frame)),
        Some(Cause::Version)
    );
    // Traffic of another protocol gets no reply.
    let garbage = b"GET /metrics HTTP/1.1\r\nHost: a\r\nAccept: */*\r\n\r\n and more";
    assert_eq!(take(garbage).send, None);
}

#[test]
fn a_node_does_not_talk_to_itself() {
    let (_, requester, _) = talk(&mut node("a"), &mut node("a"), Purpose::Exchange);
    assert_eq!(requester, Then::Failed(Failure::Own));
    let (_, _, answerer) = talk(&mut node("a"), &mut node("a"), request("a", &[1]));
    assert_eq!(answerer, Then::Failed(Failure::Own));
}

#[test]
fn replayed_frames_are_refused() {
    for purpose in [Purpose::Exchange, handover(b"targets")] {
        let mut a = node("a");
        let mut b = node("b");
        let (frames, ..) = talk(&mut a, &mut b, purpose.clone());
        let mut out = Outbox::default();

        // Replay the frames to the accepting node, which has chosen a different random number this
        // time.
        let mut stream = Stream::answering();
        let mut fresh = node("c");
        assert_eq!(
            fresh.take(&mut stream, &frames[0], NOW, &mut out).then,
            Then::Wait
        );
        let taken = fresh.take(&mut stream, &frames[2], NOW, &mut out);
        assert_eq!(taken.then, Then::Failed(Failure::OutOfTurn));
        assert_eq!(
            fresh.address_of("a"),
            None,
            "nothing was taken from the first frame"
        );

        // Replay the frames to the opening node, whose new stream also has a different random
        // number.
        let (mut stream, _) = a.ask(purpose, NOW);
        let taken = a.take(&mut stream, &frames[1], NOW, &mut out);
        assert_eq!(taken.then, Then::Failed(Failure::OutOfTurn));
    }
}

#[test]
fn frames_out_of_turn_end_the_stream() {
    let mut a = node("a");
    let mut b = node("b");
    let (frames, ..) = talk(&mut a, &mut b, Purpose::Exchange);
    let mut out = Outbox::default();
    for frame in &frames[1..] {
        let mut stream = Stream::answering();
        let taken = b.take(&mut stream, frame, NOW, &mut out);
        assert_eq!(taken.then, Then::Failed(Failure::OutOfTurn));
        let taken = b.take(&mut stream, &frames[0], NOW, &mut out);
        assert_eq!(taken.then, Then::Failed(Failure::OutOfTurn), "it is over");
    }
}

fn stage() -> Stage {
    let heavy = |key| HeavyTarget {
        key,
        job: JobId(1),
        zone: ZoneId(7),
        replica: Replica { index: 1, count: 2 },
        samples_per_s: 3,
    };
    Stage {
        from_ms: 5,
        is_active: true,
        weight: 2,
        jobs: [JobId(1), JobId(2)].map(crate::fixtures::job).into(),
        heavy: [heavy(1), heavy(9)].into(),
    }
}

fn member() -> Member {
    let address = SocketAddr::from(([10, 0, 0, 1], 7_946));
    Member {
        name: "m".into(),
        incarnation: 4,
        version: 3,
        founder: Founder {
            founded_ms: 1,
            id: u64::MAX,
        },
        gossip_address: address,
        http_address: "10.0.0.1:9090".into(),
        zone: "z".into(),
        software: "1".into(),
        now: stage(),
        next: Some(Planned {
            stage: stage(),
            is_agreed: true,
            proposed_ms: 1,
        }),
    }
}

fn crash() -> Crash {
    Crash {
        name: "c".into(),
        incarnation: 3,
        until_ms: 5,
        made_ms: 6,
        by: "m".into(),
        by_incarnation: 4,
        side: Side {
            members: 3,
            lowest: "a".into(),
        },
    }
}

fn summary() -> Summary {
    let cluster = Cluster {
        founder: member().founder,
        size_class: 3,
    };
    Summary {
        name: "m".into(),
        incarnation: 4,
        gossip_address: SocketAddr::from(([10, 0, 0, 1], 7_946)),
        cluster: Some(cluster),
        unix_ms: NOW.unix_ms,
        is_published: true,
        digest: u64::MAX,
        has_of_you: Some((4, 3)),
    }
}

fn part() -> Part {
    let known = |place| MemberVersion {
        place,
        incarnation: 4,
        version: 3,
        hash: u64::MAX,
    };
    Part {
        differs: vec![1, 2],
        members: vec![known(1), known(2)],
        crashes: vec![3, 4],
    }
}

fn respond(members: Vec<Member>, crashes: Vec<Crash>, summary: Summary, part: Part) -> Vec<u8> {
    let delta = Delta {
        cluster: summary.cluster,
        members: members.into_iter().map(Arc::new).collect(),
        crashes: crashes.into_iter().map(Arc::new).collect(),
    };
    let frame = Frame {
        asker: 1,
        answerer: 2,
        body: Body::Answer(summary, delta, part),
    };
    frame.write()
}

/// Each case sets one field to a value that no correct node sends.
#[test]
fn what_is_out_of_bounds_is_refused() {
    let plain = respond(vec![member()], vec![crash()], summary(), part());
    assert!(Frame::read(&plain).is_ok());

    let members: [fn(&mut Member); 13] = [
        |m| m.name = "".into(),
        |m| m.name = "a b".into(),
        |m| m.incarnation = u64::MAX,
        |m| m.version = u64::MAX,
        |m| m.founder.founded_ms = i64::MIN,
        |m| m.gossip_address.set_port(0),
        |m| m.zone = "z".repeat(1_000).into(),
        |m| m.http_address = "h".repeat(1_000).into(),
        |m| m.now.from_ms = i64::MAX,
        |m| m.now.weight = u32::MAX,
        |m| m.now.jobs = m.now.jobs.iter().rev().copied().collect(),
        |m| m.now.heavy = m.now.heavy.iter().rev().copied().collect(),
        |m| m.next.as_mut().unwrap().stage.weight = crate::limits::WEIGHT_MAX + 1,
    ];
    for (index, change) in members.into_iter().enumerate() {
        let mut member = member();
        change(&mut member);
        let read = Frame::read(&respond(vec![member], vec![crash()], summary(), part()));
        assert_eq!(read, Err(Cause::Malformed), "member {index}");
    }
    let crashes: [fn(&mut Crash); 5] = [
        |c| c.name = "".into(),
        |c| c.by = "\n".into(),
        |c| c.side.lowest = "".into(),
        |c| c.until_ms = i64::MIN,
        |c| c.incarnation = u64::MAX,
    ];
    for (index, change) in crashes.into_iter().enumerate() {
        let mut crash = crash();
        change(&mut crash);
        let read = Frame::read(&respond(vec![member()], vec![crash], summary(), part()));
        assert_eq!(read, Err(Cause::Malformed), "crash {index}");
    }
    let summaries: [fn(&mut Summary); 4] = [
        |s| s.name = "".into(),
        |s| s.unix_ms = i64::MIN,
        |s| s.incarnation = u64::MAX,
        |s| s.has_of_you = Some((1, u64::MAX)),
    ];
    for (index, change) in summaries.into_iter().enumerate() {
        let mut summary = summary();
        change(&mut summary);
        let read = Frame::read(&respond(vec![member()], vec![crash()], summary, part()));
        assert_eq!(read, Err(Cause::Malformed), "summary {index}");
    }
    let parts: [fn(&mut Part); 5] = [
        |p| p.members.reverse(),
        |p| p.members.push(p.members[1]),
        |p| p.members[0].version = u64::MAX,
        |p| p.crashes.reverse(),
        |p| p.differs = vec![0; 10_000],
    ];
    for (index, change) in parts.into_iter().enumerate() {
        let mut part = part();
        change(&mut part);
        let read = Frame::read(&respond(vec![member()], vec![crash()], summary(), part));
        assert_eq!(read, Err(Cause::Malformed), "part {index}");
    }
    let longer = [&plain[..], &[0]].concat();
    assert_eq!(Frame::read(&longer), Err(Cause::Malformed));
}

proptest! {
    #[test]
    fn no_text_breaks_the_reader(
        at in any::<prop::sample::Index>(),
        byte: u8,
        cut in any::<prop::sample::Index>(),
        random in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut plain = respond(vec![member()], vec![crash()], summary(), part());
        let cut = cut.index(plain.len());
        prop_assert!(Frame::read(&plain[..cut]).is_err());
        // If the changed byte is a length, a part of the text may be a whole frame.
        let at = at.index(plain.len());
        plain[at] = byte;
        for text in [&plain[..], &plain[..cut], &random] {
            if let Ok(frame) = Frame::read(text) {
                prop_assert_eq!(Frame::read(&frame.write()), Ok(frame));
            }
        }
    }
}
