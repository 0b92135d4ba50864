//! Checks what counts against the capacity that a job has for large targets.

use super::*;
use ringscrape_config::ScrapeConfig;
use ringscrape_model::networks::Networks;

/// The last of the `count` jobs of a stored configuration, which all have the same `rules`.
fn stored_job(count: usize, rules: &str) -> Arc<ScrapeConfig> {
    let mut text = format!("scrape_configs:\n- {{job_name: j, relabel_configs: &r [{rules}]}}\n");
    text.extend((1..count).map(|n| format!("- {{job_name: j{n}, relabel_configs: *r}}\n")));
    let defaults = parse("").expect("an empty file").defaults;
    let config = read_instance(&text, &defaults, &BTreeMap::new()).expect("valid jobs");
    let mut job = (*config.scrape_configs[count - 1]).clone();
    Arc::make_mut(&mut job.rules).networks = Some(Arc::new(Networks::AllButLinkLocal));
    Arc::new(job)
}

fn adding(bytes: usize) -> String {
    format!("{{target_label: b, replacement: {}}}", "x".repeat(bytes))
}

/// The numbers of valid, duplicate and invalid targets.
fn counts(job: &Arc<ScrapeConfig>, groups: &[Arc<TargetGroup>]) -> (usize, u64, u64) {
    let found = ringscrape_target::targets(job, groups);
    (
        found.targets.len(),
        found.duplicate_count,
        found.failed_count,
    )
}

#[test]
fn many_jobs_of_a_stored_configuration_share_their_room() {
    let groups = group(100, "");
    assert_eq!(
        counts(&stored_job(32, &adding(10_000)), &groups),
        (100, 0, 0)
    );
    assert_eq!(
        counts(&stored_job(200, &adding(10_000)), &groups),
        (16, 0, 84)
    );
    assert_eq!(
        counts(&stored_job(200, &adding(1_900)), &groups),
        (100, 0, 0)
    );
}

#[test]
fn only_the_excess_of_a_target_needs_room() {
    let job = stored_job(1, &adding(2_500));
    assert_eq!(counts(&job, &group(1_000, "")), (1_000, 0, 0));
}

#[test]
fn duplicates_need_no_capacity() {
    let rules = adding(50_000) + ", {action: labeldrop, regex: a}";
    let groups = ["1", "2", "3"].map(|label| group(15, label));
    assert_eq!(
        counts(&stored_job(1, &rules), groups.as_flattened()),
        (15, 30, 0)
    );
}

/// The endpoints of a service, whose 100 pods each have a long annotation of their own.
struct Endpoints;

impl Object for Endpoints {
    fn target_count(&self) -> usize {
        100
    }

    fn write_labels(&self, target: usize, out: &mut LabelWriter<'_>) {
        Pod(1).write_labels(target, out);
    }

    fn is_common(&self, _: &str) -> bool {
        false
    }
}

#[test]
fn the_annotation_of_an_endpoint_s_own_pod_needs_no_room() {
    let job = stored_job(200, "{source_labels: [__meta_a], target_label: a}");
    let mut list = ObjectList::default();
    list.push(Arc::new(Endpoints));
    let group = TargetGroup {
        objects: Some(Arc::new(list)),
        ..TargetGroup::default()
    };
    assert_eq!(counts(&job, &[Arc::new(group)]), (100, 0, 0));
}
