//! Tests how the API shows the replicas of a target.

use super::*;

#[test]
fn replicas_are_told_apart() {
    let job = "job_name: node, clustering: {replication_factor: 3, replica_label: replica}";
    let owners_in = |timeline: Option<Arc<Timeline>>| {
        let mut fleet = fleet(timeline, 0);
        fleet.targets = targets_of(job, "r", &["10.0.0.1:9100".to_owned()]);
        let query = TargetQuery::parse("http://10.0.0.1:9100/metrics").unwrap();
        owners(&fleet, &query, None).unwrap().owners
    };
    let of_two = owners_in(Some(steady(plain(&["a", "b"]))));
    let numbers: Vec<&str> = of_two.iter().map(|view| &*view.labels["replica"]).collect();
    assert_eq!(numbers, ["0", "1", "2"]);
    let owners: BTreeSet<&str> = of_two[..2]
        .iter()
        .filter_map(|view| view.owner.as_deref())
        .collect();
    assert_eq!(owners, BTreeSet::from(["a", "b"]));
    assert!(
        of_two[1].why.starts_with("replica 1 (of 3): owned by "),
        "{}",
        of_two[1].why
    );
    assert_eq!(of_two[2].owner, None);
    assert_eq!(
        of_two[2].why,
        "replica 2 (of 3): every active member with job node and a non-zero weight already owns \
         another replica; one more member is needed"
    );
    let unclustered = owners_in(None);
    let owners: Vec<Option<&str>> = unclustered
        .iter()
        .map(|view| view.owner.as_deref())
        .collect();
    assert_eq!(owners, [Some("a"), None, None]);
    assert!(
        unclustered[1]
            .why
            .contains("runs without a cluster: it scrapes replica 0")
    );
}
