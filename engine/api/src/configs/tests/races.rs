//! Tests puts that race with changes made through another node.

use super::super::changes::{self, Operation, RequestedChange};
use super::*;
use ringscrape_store::{Change, Condition};
use serde_json::json;

/// Lets another node put `a` just before this node's next write.
fn overtake(api: &Api, job: &str, owner: &str) {
    let batch = vec![change("a", &with_job(job), owner)];
    api.memory.overtaking.lock().unwrap().push_back(batch);
}

#[tokio::test]
async fn a_put_without_a_label_keeps_the_one_that_overtook_it() {
    let api = Api::start().await;
    api.ask("PUT", "config/a?managed_by=me", &with_job("x"), &[])
        .await;
    overtake(&api, "y", "them");
    assert_eq!(api.put("a", &with_job("z")).await.status, 200);
    assert_eq!(api.first_owner().await, json!("them"));
    // The other node's `managed_by` is also kept if this node did not know the configuration yet.
    let api = Api::start().await;
    overtake(&api, "y", "them");
    assert_eq!(api.put("a", &with_job("z")).await.status, 200);
    assert_eq!(api.first_owner().await, json!("them"));
    let value = api.get("configs/a").await.data()["value"].clone();
    assert_eq!(value, format!("name: a\n{}", with_job("z")));
    // A `managed_by` given in the request overrides the stored one.
    overtake(&api, "y", "others");
    let path = "config/a?managed_by=me";
    let put = api.ask("PUT", path, &with_job("x"), &[]).await;
    assert_eq!((put.status, api.first_owner().await), (200, json!("me")));
}

#[tokio::test]
async fn a_put_that_is_overtaken_again_and_again_gives_up() {
    let api = Api::start().await;
    api.put("a", &with_job("x")).await;
    (0..20).for_each(|n| overtake(&api, &format!("y{n}"), "them"));
    let response = api.put("a", &with_job("z")).await;
    response.assert_error(412, "was changed meanwhile");
    let left = api.memory.overtaking.lock().unwrap().len();
    assert_eq!(left, 20 - 7, "each attempt was overtaken");
}

#[tokio::test]
async fn job_names_are_checked_against_what_overtook() {
    let api = Api::start().await;
    api.put("a", &with_job("x")).await;
    // Another node stores a configuration with the same job name, and forces a retry by changing
    // `a`.
    let takes_job = change("b", &with_job("z"), "them");
    let batch = vec![takes_job, change("a", &with_job("y"), "them")];
    api.memory.overtaking.lock().unwrap().push_back(batch);
    let response = api.put("a", &with_job("z")).await;
    response.assert_error(400, "job name \"z\"");
}

#[test]
fn a_label_is_taken_from_the_revision_that_is_asked_for() {
    let wanted = |condition, managed_by: Option<&str>| RequestedChange {
        name: "a".into(),
        operation: Operation::Put {
            text: "".into(),
            managed_by: managed_by.map(str::to_owned),
        },
        condition,
    };
    let known = configs(&[("a", "x")]);
    let nothing = configs(&[]);
    for (condition, behind_known, behind_nothing) in [
        (Condition::None, false, false),
        (Condition::Absent, false, false),
        (Condition::Present, false, true),
        (Condition::Revision(1), false, true),
        (Condition::Revision(2), true, true),
    ] {
        let one = [wanted(condition, None)];
        let found = (
            changes::is_cache_behind(&one, &known),
            changes::is_cache_behind(&one, &nothing),
        );
        assert_eq!(found, (behind_known, behind_nothing), "{condition:?}");
        let labelled = [wanted(condition, Some("me"))];
        assert!(
            !changes::is_cache_behind(&labelled, &nothing),
            "{condition:?}"
        );
    }
    for (condition, if_there, if_gone) in [
        (Condition::None, true, true),
        (Condition::Absent, false, false),
        (Condition::Present, true, false),
        (Condition::Revision(1), false, false),
    ] {
        let one = [wanted(condition, None)];
        let again = |revision| changes::may_try_again(&one, "a", revision);
        assert_eq!(
            (again(Some(2)), again(None)),
            (if_there, if_gone),
            "{condition:?}"
        );
        let labelled = [wanted(condition, Some("me"))];
        assert!(
            !changes::may_try_again(&labelled, "a", Some(2)),
            "{condition:?}"
        );
    }
    let stored = |managed_by, configs: &_| {
        let one = [wanted(Condition::None, managed_by)];
        let changes = changes::for_store(&one, configs, "who", 0);
        let [Change::Put { condition, .. }] = changes[..] else {
            panic!("{changes:?}");
        };
        condition
    };
    assert_eq!(stored(None, &known), Condition::Revision(1));
    assert_eq!(stored(None, &nothing), Condition::Absent);
    assert_eq!(stored(Some("me"), &known), Condition::None);
}
