//! Tests what the shards are sent when jobs are added, changed and removed.

mod ownership;

use super::*;
use crate::control::trial::view_of;
use ringscrape_config::Config;
use ringscrape_discovery::TargetGroup;
use ringscrape_model::labels::Labels;
use ringscrape_shard::internal::Ending;
use ringscrape_wal::definition::{Route, next_id};
use std::path::Path;

pub(in super::super) fn new_route() -> Arc<Route> {
    Arc::new(Route {
        id: next_id(),
        endpoints: Box::default(),
    })
}

pub(in super::super) fn configured(job: &str, of: Option<&str>) -> ConfiguredJob {
    let text = format!("scrape_configs: [{{job_name: {job}}}]");
    let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
    ConfiguredJob {
        config: config.scrape_configs[0].clone(),
        route: new_route(),
        stored_in: of.map(Arc::from),
        position: 0,
    }
}

pub(in super::super) fn found(job: &str, targets: usize) -> DiscoveryUpdate {
    let address = |n| Labels::from_pairs([("__address__", format!("h{n}:1"))]);
    DiscoveryUpdate {
        job_name: job.into(),
        groups: vec![Arc::new(TargetGroup {
            source: "0".into(),
            targets: (0..targets).map(address).collect(),
            labels: Labels::default(),
            objects: None,
        })],
        is_complete: true,
        origin: Default::default(),
    }
}

/// Returns each added target's job and whether its scrapes are forced to fail, and how each removed
/// target's series end.
fn sent(changes: Vec<Change>) -> (Vec<(String, bool)>, Vec<Ending>) {
    let mut added = Vec::new();
    let mut removed = Vec::new();
    for (gone, new) in changes.into_iter().flatten() {
        removed.extend(gone.into_iter().map(|removal| removal.series));
        added.extend(new.into_iter().map(|assignment| {
            let job = assignment.target.scrape_config.job_name.clone();
            (job, assignment.forced_error.is_some())
        }));
    }
    added.sort();
    (added, removed)
}

#[test]
fn a_configuration_that_comes_or_goes_touches_no_other_one() {
    let mut jobs = Jobs::new(2);
    let a = configured("a", None);
    let b = configured("b", Some("x"));
    let c = configured("c", Some("y"));
    assert!(jobs.apply(&[a.clone(), b.clone()], 0, 0).is_empty());
    for job in ["a", "b"] {
        let (added, _) = sent(jobs.update(found(job, 3), 1));
        assert_eq!(added.len(), 3);
    }
    let before = jobs.job_versions();
    assert!(
        jobs.apply(&[a.clone(), b.clone(), c.clone()], 0, 2)
            .is_empty()
    );
    assert_eq!(jobs.job_versions().len(), before.len() + 1);
    assert_eq!(
        sent(jobs.update(found("c", 1), 3)).0,
        [("c".to_owned(), false)]
    );
    assert_eq!(jobs.keys_of("x").count(), 3);
    let (added, removed) = sent(jobs.apply(&[a.clone(), c.clone()], 0, 4));
    assert_eq!((added.len(), removed), (0, vec![Ending::Stale; 3]));
    assert_eq!(jobs.keys_of("x").count(), 0);
    // Changing a set of endpoints (a route) affects only the job that sends to it.
    let other = ConfiguredJob {
        route: new_route(),
        ..c
    };
    let (added, removed) = sent(jobs.apply(&[a, other], 0, 5));
    assert_eq!((added, removed.len()), (vec![("c".to_owned(), false)], 0));
}

#[test]
fn too_many_targets_fail_all_jobs_of_their_configuration_and_only_those() {
    let mut jobs = Jobs::new(2);
    let of = [
        ("a", None),
        ("b", Some("x")),
        ("c", Some("x")),
        ("d", Some("y")),
    ];
    let all: Vec<ConfiguredJob> = of.map(|(job, of)| configured(job, of)).into();
    jobs.apply(&all, 4, 0);
    for job in ["a", "d"] {
        jobs.update(found(job, 4), 1);
    }
    jobs.update(found("b", 2), 1);
    let fails = |added: &[(String, bool)]| added.iter().filter(|(_, fails)| *fails).count();
    let (added, _) = sent(jobs.update(found("c", 3), 2));
    assert_eq!((added.len(), fails(&added)), (5, 5), "{added:?}");
    assert!(
        added
            .iter()
            .all(|(job, _)| ["b", "c"].contains(&job.as_str()))
    );
    assert!(
        sent(jobs.update(found("a", 9), 3))
            .0
            .iter()
            .all(|(_, fails)| !fails)
    );
    let (added, removed) = sent(jobs.update(found("c", 2), 4));
    assert_eq!((added.len(), fails(&added), removed.len()), (4, 0, 1));
    let (added, _) = sent(jobs.apply(&all, 3, 5));
    assert_eq!(
        (added.len(), fails(&added)),
        (8, 8),
        "a lower limit for all"
    );
}

/// A job that has been given a few more targets than one turn sends, at the time 7.
fn begin_large_list(job: &ConfiguredJob) -> (Jobs, usize) {
    let mut jobs = Jobs::new(2);
    let count = CHECKED_PER_TURN_MAX + 5;
    jobs.apply(std::slice::from_ref(job), 0, 0);
    let touched = jobs.build_targets(found("j", count), RelabelledTargets::default(), 0);
    assert_eq!(sent(jobs.reconcile(&touched, 7)).0.len(), count - 5);
    (jobs, count)
}

#[test]
fn a_large_change_is_sent_in_turns_that_all_have_the_time_of_the_first() {
    let (mut jobs, count) = begin_large_list(&configured("j", None));
    assert!(!jobs.is_discovery_complete(true));
    let rest = jobs.finish(Vec::new()).into_iter().flatten();
    let starts = rest
        .flat_map(|(_, added)| added)
        .map(|assignment| assignment.slots.from_ms);
    assert_eq!(Vec::from_iter(starts), [7; 5]);
    assert!(jobs.is_discovery_complete(true));
    let changes = jobs.apply(&[], 0, 8);
    assert_eq!(jobs.count(), 1);
    assert_eq!(sent(jobs.finish(changes)).1, vec![Ending::Stale; count]);
    assert_eq!(jobs.count(), 0);
}

#[test]
fn an_unfinished_change_is_overtaken_by_the_next() {
    let job = configured("j", None);
    let (mut jobs, count) = begin_large_list(&job);
    assert_eq!(sent(jobs.set_timeline(None, 8)).0.len(), 5);
    assert!(!jobs.is_unfinished());

    let (mut jobs, _) = begin_large_list(&job);
    let (added, removed) = sent(jobs.update(found("j", count - 7), 8));
    assert_eq!((added.len(), removed.len()), (0, 2));

    let (mut jobs, _) = begin_large_list(&job);
    let route = new_route();
    let changes = jobs.apply(&[ConfiguredJob { route, ..job }], 0, 8);
    assert_eq!(sent(jobs.finish(changes)).0.len(), count);
}

#[test]
fn a_reload_sends_only_the_targets_that_its_rules_change() {
    let mut jobs = Jobs::new(2);
    let mut job = configured("j", None);
    jobs.apply(std::slice::from_ref(&job), 0, 0);
    jobs.update(found("j", 10), 0);
    let mut reload = |more: &str| {
        let text = format!("scrape_configs: [{{job_name: j, {more}}}]");
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        job.config = config.scrape_configs[0].clone();
        let (added, removed) = sent(jobs.apply(std::slice::from_ref(&job), 0, 1));
        (added.len(), removed.len())
    };
    let rule = |action| {
        format!("relabel_configs: [{{source_labels: [__address__], regex: 'h1:1', {action}}}]")
    };
    assert_eq!(reload(""), (0, 0));
    assert_eq!(reload(&rule("action: drop")), (0, 1));
    assert_eq!(reload(&rule("target_label: l, replacement: x")), (1, 0));
    assert_eq!(reload("sample_limit: 1"), (10, 1));
}

#[test]
fn a_job_yields_the_targets_that_a_monitor_has_and_takes_them_back() {
    const TRUSTED: &str = "podMonitor/trusted/m/0";
    const OTHER: &str = "podMonitor/other/m/0";
    let all = ["pods", TRUSTED, OTHER].map(|name| configured(name, None));
    let mut jobs = Jobs::new(2);
    let yielding = |monitors: &[&'static str]| {
        let jobs = [("pods".to_owned(), vec!["trusted".to_owned()])];
        YieldRules::of(jobs.into(), monitors.iter().copied())
    };
    let count = |changes| {
        let (added, removed) = sent(changes);
        assert!(removed.iter().all(|ending| *ending == Ending::Stale));
        let of_pods = added.iter().filter(|(job, _)| job == "pods").count();
        (of_pods, removed.len())
    };
    jobs.set_yielding(yielding(&[TRUSTED, OTHER]));
    jobs.apply(&all, 0, 0);
    assert_eq!(count(jobs.update(found("pods", 5), 1)), (5, 0));
    assert_eq!(count(jobs.update(found(OTHER, 5), 2)), (0, 0));
    assert_eq!(count(jobs.update(found(TRUSTED, 7), 3)), (0, 5));
    assert_eq!(count(jobs.update(found("pods", 9), 4)), (2, 0));
    assert_eq!(jobs.targets().iter().count(), 2 + 7 + 5);
    assert_eq!(count(jobs.update(found(TRUSTED, 6), 5)), (1, 1));
    jobs.set_yielding(YieldRules::default());
    assert_eq!(count(jobs.apply(&all, 0, 6)), (6, 0));
    jobs.set_yielding(yielding(&[TRUSTED, OTHER]));
    assert_eq!(count(jobs.apply(&all, 0, 7)), (0, 6));
    jobs.set_yielding(yielding(&[]));
    assert_eq!(count(jobs.apply(&all[..1], 0, 8)), (6, 6 + 5));
}

/// The job `j` with these further settings.
fn with_settings(job: &ConfiguredJob, more: &str) -> ConfiguredJob {
    let text = format!("scrape_configs: [{{job_name: j, {more}}}]");
    let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).expect("it is valid");
    ConfiguredJob {
        config: config.scrape_configs[0].clone(),
        ..job.clone()
    }
}

#[test]
fn a_rule_that_brings_a_job_below_its_target_limit_ends_the_failures() {
    let mut jobs = Jobs::new(2);
    let job = configured("j", None);
    jobs.apply(&[with_settings(&job, "target_limit: 2")], 0, 0);
    let (added, _) = sent(jobs.update(found("j", 3), 1));
    assert_eq!(added, vec![("j".to_owned(), true); 3]);
    let rule = "{source_labels: [__address__], regex: 'h1:1', action: drop}";
    let more = format!("target_limit: 2, relabel_configs: [{rule}]");
    let (added, removed) = sent(jobs.apply(&[with_settings(&job, &more)], 0, 2));
    assert_eq!(added, vec![("j".to_owned(), false); 2]);
    assert_eq!(removed, [Ending::Stale]);
}

#[test]
fn a_job_above_its_target_limit_sends_only_the_targets_that_change() {
    let mut jobs = Jobs::new(2);
    let job = configured("j", None);
    jobs.apply(&[with_settings(&job, "target_limit: 2")], 0, 0);
    jobs.update(found("j", 3), 1);
    let (added, _) = sent(jobs.update(found("j", 4), 2));
    assert_eq!(added, [("j".to_owned(), true)]);
}

#[test]
fn yielded_targets_do_not_count_towards_the_target_limit() {
    const MONITOR: &str = "podMonitor/n/m/0";
    let job = with_settings(&configured("j", None), "target_limit: 2");
    let mut jobs = Jobs::new(2);
    let yielding = [("j".to_owned(), Vec::new())];
    jobs.set_yielding(YieldRules::of(yielding.into(), [MONITOR].into_iter()));
    jobs.apply(&[job, configured(MONITOR, None)], 0, 0);
    jobs.update(found(MONITOR, 3), 1);
    let (added, _) = sent(jobs.update(found("j", 5), 2));
    assert_eq!(added, vec![("j".to_owned(), false); 2]);
    let (added, _) = sent(jobs.update(found(MONITOR, 2), 3));
    assert_eq!(added, vec![("j".to_owned(), true); 3]);
}

#[test]
fn each_step_moves_only_some_targets_and_all_steps_move_those_of_other_nodes() {
    let mut jobs = Jobs::new(2);
    let count = 2 * CHECKED_PER_TURN_MAX + 1;
    jobs.apply(&["large", "small"].map(|job| configured(job, None)), 0, 0);
    jobs.update(found("large", count), 0);
    jobs.update(found("small", 50), 0);
    let view = view_of(3, &jobs);
    let timeline = Timeline::new("node-0".into(), vec![(0, view.clone())]);
    let mut state = jobs.begin_reassigning(Some(Arc::new(timeline)), 1);
    let changes = loop {
        let before = jobs.active_count();
        match jobs.reassign_batch(&mut state) {
            Some(changes) => break changes,
            None => assert!(before - jobs.active_count() <= CHECKED_PER_TURN_MAX),
        }
    };
    let targets = jobs.targets();
    let owners = targets
        .iter()
        .map(|target| view.owner_of(target.job, &target.placement_key));
    let own = owners.filter(|owner| *owner == Some("node-0")).count();
    let removed: usize = changes.iter().flatten().map(|(gone, _)| gone.len()).sum();
    assert_eq!((jobs.active_count(), removed), (own, count + 50 - own));
    assert!(removed > CHECKED_PER_TURN_MAX);
}

#[test]
fn it_completes_a_change_that_the_shards_have_only_in_part() {
    let mut jobs = Jobs::new(1);
    jobs.apply(&[configured("j", None)], 0, 0);
    jobs.update(found("j", CHECKED_PER_TURN_MAX + 100), 0);
    let touched = jobs.build_targets(found("j", 10), Default::default(), 0);
    jobs.reconcile(&touched, 1);
    assert!(jobs.is_unfinished());
    jobs.set_timeline(None, 2);
    assert_eq!((jobs.active_count(), jobs.is_unfinished()), (10, false));
}
