//! Tests the extensions of Grafana Agent's API: revisions, pages, batches, dry runs and tokens.

use super::*;
use serde_json::json;

fn put(name: &str, text: &str) -> Value {
    json!({"action": "put", "name": name, "value": text})
}

fn tokens(role: &str) -> Access {
    Access::parse(&format!("ci {role} {HASH_OF_ABC}")).unwrap()
}

#[tokio::test]
async fn etags_are_revisions() {
    let api = Api::start().await;
    let created = api.put("a", &with_job("x")).await;
    let tag = created.header("etag").unwrap().to_owned();
    assert_eq!(tag, "\"1\"");
    let read = api.get("configs/a").await;
    assert_eq!(read.header("etag"), Some(&*tag));
    let same = api
        .ask("GET", "configs/a", "", &[("If-None-Match", &tag)])
        .await;
    assert_eq!(
        (same.status, &*same.text, same.header("etag")),
        (304, "", Some(&*tag))
    );
    let unchanged = api.put("a", &with_job("x")).await;
    assert_eq!(unchanged.header("etag"), Some(&*tag));
    let updated = api.put("a", &with_job("y")).await;
    assert_eq!(updated.header("etag"), Some("\"2\""));
    let list = api
        .ask("GET", "configs", "", &[("If-None-Match", "\"2\"")])
        .await;
    assert_eq!(list.status, 304);
}

#[tokio::test]
async fn conditions_that_do_not_hold_are_412() {
    let api = Api::start().await;
    let put = async |text: &str, header: (&str, &str)| {
        let response = api.ask("PUT", "config/a", &with_job(text), &[header]).await;
        (response.status, response.json()["data"]["error"].clone())
    };
    let (status, error) = put("x", ("If-Match", "*")).await;
    assert_eq!(
        (status, error),
        (412, json!("configuration a no longer exists"))
    );
    assert_eq!(put("x", ("If-None-Match", "*")).await.0, 201);
    assert_eq!(put("y", ("If-None-Match", "*")).await.0, 412);
    let (status, error) = put("y", ("If-Match", "\"7\"")).await;
    let wanted = "configuration a was changed meanwhile: its revision is 1";
    assert_eq!((status, error), (412, json!(wanted)));
    assert_eq!(put("y", ("If-Match", "\"1\"")).await.0, 200);
    assert_eq!(put("z", ("If-Match", "nonsense")).await.0, 400);
    let delete = async |tag: &str| {
        let response = api
            .ask("DELETE", "config/a", "", &[("If-Match", tag)])
            .await;
        response.status
    };
    assert_eq!(delete("\"1\"").await, 412);
    assert_eq!(delete("\"2\"").await, 200);
}

#[tokio::test]
async fn lists_with_contents_come_in_pages() {
    let api = Api::start().await;
    for name in ["a", "b", "c"] {
        let path = format!("config/{name}?managed_by=me");
        api.ask("PUT", &path, &with_job(name), &[]).await;
    }
    let page = api.get("configs?limit=2&contents=true").await.data();
    assert_eq!(
        (&page["configs"], &page["next"]),
        (&json!(["a", "b"]), &json!("b"))
    );
    assert_eq!((&page["total"], &page["revision"]), (&json!(3), &json!(3)));
    let item = &page["items"][1];
    assert_eq!(item["value"], "name: b\nscrape_configs:\n- job_name: b\n");
    assert_eq!(
        (&item["revision"], &item["managed_by"]),
        (&json!(2), &json!("me"))
    );
    assert_eq!(item["changed_by"], "127.0.0.1");
    assert!(item["changed_ms"].as_i64().unwrap() > 1_600_000_000_000);
    let rest = api.get("configs?limit=2&after=b").await.data();
    assert_eq!((&rest["configs"], rest.get("next")), (&json!(["c"]), None));
    assert!(rest["items"][0].get("value").is_none());
    assert_eq!(api.get("configs?limit=none").await.status, 400);
}

#[tokio::test]
async fn contents_need_the_flag_of_reading() {
    let api = Api::with(|setup| setup.options = ApiOptions::default()).await;
    let response = api.get("configs?contents=true").await;
    assert_eq!(
        (response.status, &*response.text),
        (404, "404 - config endpoint is disabled")
    );
    assert_eq!(api.get("configs?details=true").await.status, 200);
}

#[tokio::test]
async fn a_batch_is_made_as_a_whole() {
    let api = Api::start().await;
    api.put("old", &with_job("moves")).await;
    let batch = json!({"managed_by": "sync", "changes": [
        {"action": "put", "name": "a", "value": with_job("moves"), "if_absent": true},
        {"action": "put", "name": "b", "value": with_job("b")},
        {"action": "delete", "name": "old", "if_revision": 1},
    ]});
    let response = api.batch("", &batch).await;
    let wanted = json!({"revision": 2, "dry_run": false, "changes": [
        {"name": "a", "outcome": "created"},
        {"name": "b", "outcome": "created"},
        {"name": "old", "outcome": "deleted", "revision_before": 1},
    ]});
    assert_eq!(
        (response.status, response.data()),
        (200, wanted),
        "a job may move within a batch"
    );
    assert_eq!(api.names(), ["a", "b"]);
    assert_eq!(api.get("configs?managed_by=sync").await.data()["total"], 2);
    assert_eq!(api.shared.counters.read(), [3, 0, 1]);
}

#[tokio::test]
async fn of_a_batch_with_a_fault_nothing_is_made() {
    let api = Api::start().await;
    api.put("a", &with_job("a")).await;
    let job = |name, job| put(name, &with_job(job));
    let good = job("good", "good");
    let delete_a = |mut change: Value| {
        (change["action"], change["name"]) = ("delete".into(), "a".into());
        vec![change]
    };
    for (status, changes) in [
        (400, vec![put("b", "["), put("c", "x: 1")]),
        (400, vec![job("b", "a")]),
        (400, vec![job("b", "j"), job("c", "j")]),
        (400, vec![job("b", "j"), job("b", "k")]),
        (400, vec![job("", "j")]),
        (400, vec![json!({"action": "put", "name": "b"})]),
        (400, delete_a(json!({"value": ""}))),
        (400, delete_a(json!({"if_revision": 1, "if_absent": true}))),
        (404, vec![json!({"action": "delete", "name": "none"})]),
        (412, delete_a(json!({"if_revision": 9}))),
    ] {
        let mut all = vec![good.clone()];
        all.extend(changes);
        let batch = json!({"changes": all});
        for query in ["", "?dry_run=true"] {
            let response = api.batch(query, &batch).await;
            assert_eq!(response.status, status, "{batch}: {}", response.text);
            assert_eq!(api.names(), ["a"], "{batch}");
        }
    }
    let response = api
        .batch("", &json!({"changes": [put("b", "["), put("c", "x: 1")]}))
        .await;
    let errors = response.data()["errors"].clone();
    assert_eq!(
        (&errors[0]["name"], &errors[1]["name"]),
        (&json!("b"), &json!("c"))
    );
    response.assert_error(400, "nothing was changed");
    let unknown_key = json!({"changes": [], "more": 1});
    assert_eq!(api.batch("", &unknown_key).await.status, 400);
    assert_eq!(api.batch("", &json!({"changes": []})).await.status, 200);
}

#[tokio::test]
async fn a_dry_run_tells_and_changes_nothing() {
    let api = Api::start().await;
    let secret = "remote_write: [{url: 'http://h/', headers: {X: HUSH}}]\n";
    api.put("a", &format!("{}{secret}", with_job("a"))).await;
    api.put("b", &with_job("b")).await;
    let batch = json!({"managed_by": "sync", "changes": [
        put("a", &format!("{}{secret}", with_job("other"))),
        put("b", &with_job("b")),
        put("c", &with_job("c")),
    ]});
    let response = api.batch("?dry_run=true", &batch).await;
    assert!(!response.text.contains("HUSH"), "{}", response.text);
    let data = response.data();
    let diff = data["changes"][0]["diff"].as_str().unwrap();
    assert!(
        diff.contains("-- job_name: a\n+- job_name: other\n"),
        "{diff}"
    );
    let label = "managed_by is \"\", becomes \"sync\"\n";
    assert_eq!(data["changes"][1]["diff"], label);
    assert_eq!(
        data["changes"][2],
        json!({"name": "c", "outcome": "created"})
    );
    assert_eq!(
        (&data["dry_run"], api.names()),
        (&json!(true), vec!["a".into(), "b".into()])
    );
    let response = api
        .ask("PUT", "config/b?dry_run=true", &with_job("b"), &[])
        .await;
    assert_eq!(
        (response.status, &response.data()["changes"][0]["outcome"]),
        (200, &json!("unchanged"))
    );
    let bad = api.ask("PUT", "config/b?dry_run=true", "x: 1", &[]).await;
    assert_eq!(bad.status, 400);
    let gone = api.ask("DELETE", "config/none?dry_run=true", "", &[]).await;
    assert_eq!(gone.status, 404);
    assert_eq!(api.shared.counters.read(), [2, 0, 0]);
}

#[tokio::test]
async fn an_owner_stays_unless_another_is_named() {
    let api = Api::start().await;
    api.ask("PUT", "config/a?managed_by=sync", &with_job("a"), &[])
        .await;
    api.put("a", &with_job("b")).await;
    assert_eq!(api.first_owner().await, "sync");
    api.ask("PUT", "config/a?managed_by=", &with_job("b"), &[])
        .await;
    assert_eq!(api.first_owner().await, "");
    let bad = api
        .ask("PUT", "config/a?managed_by=%0a", &with_job("b"), &[])
        .await;
    assert_eq!(bad.status, 400);
}

#[tokio::test]
async fn errors_of_the_store_have_their_status() {
    for (mode, is_embedded, status, error) in [
        (Mode::Unconfirmed, false, 503, "may still appear"),
        (Mode::Gone, true, 503, "cannot be reached"),
        (Mode::Refuses, false, 400, "too large"),
    ] {
        let api = Api::with(|setup| {
            setup.mode = mode;
            setup.is_embedded = is_embedded;
        })
        .await;
        let response = api.put("a", &with_job("a")).await;
        response.assert_error(status, error);
    }
}

#[tokio::test]
async fn what_is_too_large_is_refused() {
    let api = Api::with(|setup| {
        setup.config_bytes_max = 100;
        setup.configs_max = 1;
    })
    .await;
    let long = format!("{}#{}", with_job("a"), "x".repeat(100));
    assert_eq!(api.put("a", &long).await.status, 413);
    let response = api.batch("", &json!({"changes": [put("a", &long)]})).await;
    assert_eq!((response.status, api.names().len()), (400, 0));
    assert_eq!(api.put("a", &with_job("a")).await.status, 201);
    let response = api.put("b", &with_job("b")).await;
    response.assert_error(400, "limit of 1");
    assert_eq!(api.put("a", &with_job("c")).await.status, 200);
    let swap = json!({"changes": [put("b", &with_job("b")), {"action": "delete", "name": "a"}]});
    assert_eq!(api.batch("", &swap).await.status, 200);
}

#[tokio::test]
async fn tokens_decide_who_reads_and_writes() {
    let api = Api::with(|setup| setup.access = tokens("read")).await;
    let response = api.get("configs").await;
    assert_eq!(
        (response.status, response.header("www-authenticate")),
        (401, Some("Bearer"))
    );
    assert_eq!(response.json()["status"], "error");
    let token = [("Authorization", "Bearer abc")];
    assert_eq!(api.ask("GET", "configs", "", &token).await.status, 200);
    let response = api.ask("PUT", "config/a", &with_job("a"), &token).await;
    assert_eq!((response.status, api.names().len()), (403, 0));

    let api = Api::with(|setup| setup.access = tokens("write")).await;
    let response = api.ask("PUT", "config/a", &with_job("a"), &token).await;
    assert_eq!(response.status, 201);
    let wrong = [("Authorization", "Bearer abd")];
    let batch = json!({"changes": []}).to_string();
    for (method, path, body) in [
        ("PUT", "config/b", with_job("b")),
        ("DELETE", "config/a", String::new()),
        ("POST", "configs", batch),
        ("GET", "configs/a", String::new()),
    ] {
        let response = api.ask(method, path, &body, &wrong).await;
        assert_eq!(response.status, 401, "{method} {path}");
    }
    let page = api.ask("GET", "configs?details=true", "", &token).await;
    assert_eq!(page.data()["items"][0]["changed_by"], "ci");
}

#[tokio::test]
async fn closed_by_default_to_other_sites_and_hosts() {
    // `--web.enable-lifecycle` allows requests from other hosts, but not from web pages of other
    // sites.
    for (lifecycle, header, status) in [
        (false, ("Origin", "http://evil.example"), 403),
        (false, ("Host", "rebound.example"), 403),
        (false, ("X-Forwarded-For", "10.0.0.1"), 403),
        (true, ("X-Forwarded-For", "10.0.0.1"), 201),
        (true, ("Origin", "http://evil.example"), 403),
    ] {
        let api = Api::with(|setup| setup.options.lifecycle = lifecycle).await;
        let response = api.ask("PUT", "config/a", &with_job("a"), &[header]).await;
        assert_eq!(response.status, status, "{header:?}");
        assert_eq!(api.names().is_empty(), status == 403);
    }
}
