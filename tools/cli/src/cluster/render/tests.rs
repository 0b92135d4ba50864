//! Tests the text that the `cluster` commands print.

use super::*;
use ringscrape_api::cluster::incidents::incidents;
use ringscrape_api::cluster::{
    DriftVersion, DriftView, Flow, HealthView, MoveView, NextChange, NextOwner, TargetView,
    WhatIfNode, WithoutView,
};

const NOW_MS: i64 = 1_800_000_000_000;

fn member(name: &str, state: MemberState) -> MemberView {
    MemberView {
        name: name.to_owned(),
        state,
        http_address: "10.0.0.1:9095".to_owned(),
        weight: 1,
        ring_share: 0.5,
        targets: 1_500,
        last_contact_ms: Some(NOW_MS - 250),
        ..MemberView::default()
    }
}

fn two() -> ClusterView {
    let mut a = member("a", MemberState::Participant);
    a.is_self = true;
    a.samples_per_second = Some(123_456.7);
    let mut b = member("b", MemberState::Dead);
    b.clock_skew_ms = Some(-12);
    b.zone = "eu\u{1b}[31m".to_owned();
    b.next_change = Some(NextChange {
        at_ms: NOW_MS + 3_200,
        what: "leave".to_owned(),
        is_agreed: false,
    });
    ClusterView {
        enabled: true,
        name: "blue".to_owned(),
        this_node: "a".to_owned(),
        now_ms: NOW_MS,
        founded_ms: Some(NOW_MS - 7_260_000),
        members: vec![a, b],
        targets: 3_000,
        targets_unowned: 2,
        moves: vec![MoveView {
            at_ms: NOW_MS - 65_000,
            cause: "crash".to_owned(),
            nodes: vec!["b".to_owned()],
            targets: 2,
            flows: vec![Flow {
                from: Some("b".to_owned()),
                to: None,
                targets: 2,
            }],
        }],
        drift: vec![DriftView {
            job: "node".to_owned(),
            versions: vec![DriftVersion {
                nodes: vec!["b".to_owned()],
                ..DriftVersion::default()
            }],
        }],
        warnings: vec!["b: no connection".to_owned()],
        ..ClusterView::default()
    }
}

#[test]
fn status_of_two() {
    let expected = "\
cluster blue, bootstrapped 2h1m ago, as a sees it
! A node is down or cut off
    b is dead: other nodes took its targets
  Start it again with its disk, or repair the network. See /runbooks#a-lost-node
! Targets are not scraped
    nobody scrapes 2 targets
  Add nodes, or raise their limits. See /runbooks#targets-are-not-scraped
! Configurations differ
    job node differs or is missing on b: those nodes do not scrape it
  Give all nodes the same file, and reload them. See /runbooks#configurations-differ

NODE  STATE         SHARE  TARGETS  SAMPLES/S  WEIGHT  ZONE          LAST SEEN  CLOCK   \
         NEXT CHANGE                    ADDRESS
a *   participant  50.0 %     1500     123457       1  -             -          -       \
         -                              10.0.0.1:9095
b     dead         50.0 %     1500          -       1  eu\\u001b[31m  250ms ago  -12 ms  \
         leave in 3.2s, not agreed yet  10.0.0.1:9095

3000 targets, 2 of them scraped by nobody

changes in the last hour:
WHEN      WHAT   NODES  MOVED  FROM -> TO
1m5s ago  crash  b          2  b -> nobody: 2
! b: no connection
";
    let found = Text::of(|out| status(out, &two(), &FitnessView::default()));
    assert_eq!(found, expected, "{found}");
}

#[test]
fn only_what_is_wrong_is_a_fault() {
    let mut view = two();
    view.members.truncate(1);
    view.drift.clear();
    view.targets_unowned = 0;
    assert!(incidents(&view, &[]).is_empty());
    view.is_isolated = true;
    assert!(incidents(&view, &[])[0].details[0].contains("a is isolated"));
    view.is_isolated = false;
    view.members[0].state = MemberState::Suspect;
    assert_eq!(incidents(&view, &[])[0].details, ["a does not respond"]);
}

#[test]
fn an_owner_and_who_follows() {
    let view = OwnersView {
        this_node: "a".to_owned(),
        now_ms: NOW_MS,
        matched: 3,
        owners: vec![OwnerView {
            job: "node".to_owned(),
            url: "http://h:1/metrics".to_owned(),
            key: "00ff".to_owned(),
            owner: Some("a".to_owned()),
            why: "so it is".to_owned(),
            since_ms: Some(NOW_MS - 90_061_000),
            before: None,
            next: Some(NextOwner {
                owner: Some("b".to_owned()),
                from_ms: NOW_MS + 12_000,
            }),
            without: Some(WithoutView {
                node: "a".to_owned(),
                owner: None,
            }),
            ..OwnerView::default()
        }],
    };
    let expected = "\
http://h:1/metrics (job node, key 00ff)
  owner    a
  why      so it is
  since    1d1h ago, before that nobody
  next     b in 12s
  without  a: nobody

2 more targets match; be more specific
";
    assert_eq!(Text::of(|out| owners(out, &view)), expected);
}

#[test]
fn what_would_move() {
    let node = |name: &str, before, after| WhatIfNode {
        name: name.to_owned(),
        before,
        after,
    };
    let view = WhatIfView {
        leave: "a".to_owned(),
        targets: 30,
        moved: 10,
        unowned: 0,
        nodes: vec![node("a", 10, 0), node("bb", 20, 30)],
    };
    let expected = "\
if a left, 10 of 30 targets would move, and 0 would not be scraped

NODE  NOW  THEN  DIFFERENCE
a      10     0         -10
bb     20    30         +10
";
    assert_eq!(Text::of(|out| what_if(out, &view)), expected);
}

#[test]
fn a_page_of_targets() {
    let target = |url: &str, health: Option<HealthView>| TargetView {
        job: "node".to_owned(),
        url: url.to_owned(),
        owner: Some("a".to_owned()),
        health,
        ..TargetView::default()
    };
    let down = HealthView {
        health: "down".to_owned(),
        last_error: "refused\nreally".to_owned(),
        last_scrape_ms: Some(NOW_MS - 1_500),
        last_duration_s: 0.1,
    };
    let view = TargetsView {
        now_ms: NOW_MS,
        total: 9,
        matched: 5,
        offset: 3,
        targets: vec![target("http://a/", Some(down)), target("http://b/", None)],
        ..TargetsView::default()
    };
    let expected = "\
JOB   OWNER  HEALTH  LAST SCRAPE  URL        ERROR
node  a      down    1.5s ago     http://a/  refused\\nreally
node  a      -       -            http://b/

4 to 5 of 5 (9 in all)
";
    assert_eq!(Text::of(|out| targets(out, &view)), expected);
}
