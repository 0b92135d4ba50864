//! Checks that the URLs of one entry together get each series as often as `copies` says.

use super::decode::decode_body;
use super::model::{Plain, block, endpoint, layout, map, plain, scrape, whole};
use super::wal::Wal;
use crate::queue::QueueSettings;
use crate::queue::endpoint::is_series_for;
use crate::{DropCause, Now, ShardQueue};
use proptest::prelude::*;
use ringscrape_model::division::SeriesDivision;
use ringscrape_model::relabel::{RuleConfig, Rules};
use ringscrape_model::routing::{Routing, Spread};
use ringscrape_model::settings::{EndpointConfig, ProtobufMessage};
use ringscrape_wal::cursor::CursorSet;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::{Position, Scrape};
use std::sync::Arc;

type Series = Vec<(String, String)>;

fn identity(url: usize) -> String {
    format!("n http://{url}/")
}

fn member(
    url: usize,
    urls: usize,
    (labels, is_without): (&[&str], bool),
    copies: u32,
) -> EndpointConfig {
    let spread = Spread {
        members: (0..urls).map(identity).collect(),
        labels: labels.iter().map(|name| (*name).to_owned()).collect(),
        is_without,
        copies,
    };
    let routing = Routing {
        spread: Some(spread),
        ..Routing::default()
    };
    let mut endpoint = endpoint();
    endpoint.identity = identity(url);
    endpoint.routing = routing;
    endpoint
}

/// The series that `endpoint` sends of scrapes that were logged for so many URLs.
fn sent(endpoint: &EndpointConfig, scrapes: &[Scrape], urls: usize) -> Vec<Series> {
    sent_after(&[], endpoint, scrapes, urls)
}

/// Like `sent`, if the WAL says that the endpoint had these `former` identities.
fn sent_after(
    former: &[Box<str>],
    endpoint: &EndpointConfig,
    scrapes: &[Scrape],
    urls: usize,
) -> Vec<Series> {
    let members = Vec::from_iter((0..urls).map(identity));
    let route = Route::new(
        ["test"]
            .into_iter()
            .chain(members.iter().map(|member| &**member)),
    );
    sent_by_route(former, endpoint, scrapes, &route)
}

/// The route that the three URLs of an entry with these settings have.
fn route_of(endpoint: &EndpointConfig) -> Arc<Route> {
    let members = [0, 1, 2].map(identity);
    let division = SeriesDivision::route_entry(endpoint);
    let members = members
        .iter()
        .map(|member| &**member)
        .chain(division.as_deref());
    Route::new(["test"].into_iter().chain(members))
}

fn sent_by_route(
    former: &[Box<str>],
    endpoint: &EndpointConfig,
    scrapes: &[Scrape],
    route: &Arc<Route>,
) -> Vec<Series> {
    let mut wal = Wal::new();
    for scrape in scrapes {
        let route = route.clone();
        wal.append(Scrape {
            route,
            ..scrape.clone()
        });
    }
    let options = QueueSettings {
        endpoint: Arc::new(endpoint.clone()),
        low_water: Position::default(),
        highest_sent: Position::default(),
        run_start: Position::default(),
        isolation_requests_per_s: 1.0,
    };
    let mut queue = ShardQueue::open(options, Now::default());
    let mut out = Vec::new();
    queue.0.set_former_identities(former);
    queue.flush();
    queue.poll(&mut wal, Now::default(), 10, &mut out);
    let dropped = queue.stats().samples_dropped;
    assert_eq!(dropped[DropCause::Relabelled as usize], 0);
    let series = out
        .iter()
        .flat_map(|request| decode_body(&request.body).series);
    series.map(|series| series.labels).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_series_goes_where_its_final_labels_say(
        Plain { mut scrape, labels } in plain(),
        names in prop::sample::subsequence(vec!["__name__", "a", "instance", "job"], 0..4),
        is_without: bool,
        is_version_2: bool,
        copies in 1_u32..3,
    ) {
        scrape.sides = None;
        let mut count = 0;
        for url in 0..3 {
            let mut endpoint = member(url, 3, (&names, is_without), copies);
            if is_version_2 {
                endpoint.protobuf_message = ProtobufMessage::Version2;
            }
            let all = labels.iter().map(|series| Series::from_iter(series.clone()));
            let is_own = |series: &Series| is_series_for(&endpoint, series.iter()
                .map(|(a, b)| (&**a, &**b)));
            let got = sent(&endpoint, std::slice::from_ref(&scrape), 3);
            prop_assert_eq!(&got, &Vec::from_iter(all.filter(is_own)));
            count += got.len();
        }
        prop_assert_eq!(count, labels.len() * copies as usize);
    }
}

/// Twenty targets that share one histogram's text.
fn histograms() -> Vec<Scrape> {
    let series = [
        map(&[("__name__", "h_bucket"), ("le", "1")]),
        map(&[("__name__", "h_bucket"), ("le", "+Inf")]),
        map(&[("__name__", "h_sum")]),
        map(&[("__name__", "h_count")]),
        map(&[("__name__", "other")]),
    ];
    let layout = layout(&[whole(&block(&["instance".to_owned()], &series, &[]))]);
    let of = |key: u64| scrape(key, &[("instance", &key.to_string())], &layout);
    (0..20).map(of).collect()
}

#[test]
fn a_histogram_stays_together() {
    for url in 0..3 {
        let got = sent(&member(url, 3, (&[], true), 1), &histograms(), 3);
        let instances = |name: &str| {
            let own = got
                .iter()
                .filter(|series| series[0].1 == name && series.len() == 2);
            Vec::from_iter(own.map(|series| &series[1].1))
        };
        let buckets = got.iter().filter(|series| series.len() == 3).count();
        assert!((1..20).contains(&instances("h_sum").len()));
        assert_eq!(instances("h_sum"), instances("h_count"));
        assert_eq!(buckets, 2 * instances("h_sum").len());
        assert_ne!(instances("h_sum"), instances("other"));
    }
}

#[test]
fn a_backlog_is_divided_among_the_urls_that_it_was_logged_for() {
    for url in 0..2 {
        let [before, added] = [2, 5].map(|urls| member(url, urls, (&["instance"], false), 1));
        let backlog = sent(&added, &histograms(), 2);
        assert_eq!(backlog, sent(&before, &histograms(), 2));
        assert!(sent(&added, &histograms(), 5).len() < backlog.len());
    }
}

#[test]
fn a_url_sends_the_share_of_the_one_that_it_has_replaced() {
    let [replaced, new] = [1, 2].map(|url| member(url, 3, (&["instance"], false), 1));
    let backlog = sent_after(&[identity(1).into()], &new, &histograms(), 2);
    assert!(!backlog.is_empty());
    assert_eq!(backlog, sent(&replaced, &histograms(), 2));
}

#[test]
fn a_backlog_is_divided_as_it_was_when_it_was_logged() {
    for url in 0..3 {
        let before = member(url, 3, (&["instance"], false), 2);
        let sent =
            |now: &EndpointConfig| sent_by_route(&[], now, &histograms(), &route_of(&before));
        let share = sent(&before);
        assert!(share.len() < 100);
        assert_eq!(sent(&member(url, 3, (&[], true), 1)), share);
        for (label, samples) in [("other", share.len()), ("instance", 100)] {
            let rule = RuleConfig {
                target_label: label.into(),
                replacement: "x".into(),
                ..RuleConfig::default()
            };
            let mut now = before.clone();
            now.write_relabel_configs = Rules::new(vec![rule]).unwrap();
            now.routing = before.routing.clone();
            assert_eq!(sent(&now).len(), samples, "a rule for {label}");
        }
    }
}

#[test]
fn an_heir_sends_what_the_removed_url_and_itself_lack_and_nothing_else() {
    let scrapes = histograms();
    for (copies, own, gone) in [(1, 15, 4), (1, 4, 15), (2, 15, 4), (2, 4, 15)] {
        let [heir, removed] = [0, 1].map(|url| member(url, 3, (&[], true), copies));
        let route = route_of(&heir);
        let mut cursors = CursorSet::default();
        cursors.add(&heir.identity, Position::new(1, own * 100));
        cursors.add(&removed.identity, Position::new(1, gone * 100));
        assert!(cursors.take_over(&removed.identity, &heir.identity));
        let share = |of, from: u32| sent_by_route(&[], of, &scrapes[from as usize..], &route);
        let mut expected = share(&removed, gone);
        let all_own = share(&heir, 0);
        expected.retain(|series| !all_own.contains(series));
        expected.extend(share(&heir, own));
        expected.sort();
        let former = cursors.inherited_entries(&heir.identity);
        let mut got = sent_by_route(&former, &heir, &scrapes, &route);
        // This queue begins at the WAL's start, and not at the cursor.
        let instance = |series: &Series| series[1].1.parse::<u32>().unwrap();
        got.retain(|series| instance(series) >= own.min(gone));
        got.sort();
        assert_eq!(got, expected);
    }
}
