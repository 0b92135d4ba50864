//! Tests what one process tells of a target and its series: who may see bodies, "fetch now", and
//! that the rules which `ringscrape top` offers save what they say.

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Fault, Page};
use ringscrape_tests::{http, wait};
use serde_json::{Value, json};

use crate::{LIMIT, ringscrape};

fn data(running: &Running, method: &str, path: &str) -> Value {
    let response = running.send(method, &format!("/api/v1/{path}"), "");
    response.expect(200).json()["data"].take()
}

/// Waits until `targets` have been scraped, and returns their series.
fn wait_counted(running: &Running, targets: u64) -> u64 {
    wait::until_some("all targets are counted", LIMIT, || {
        let data = data(running, "GET", "cardinality");
        data["series"]
            .as_u64()
            .filter(|_| data["targets"] == targets)
    })
}

/// Responds only to the password, and with the secret `hush` in each body.
fn secretive() -> Exporter {
    Exporter::start(|scrape| {
        let with_status = |status, page| Page { status, ..page };
        match scrape.request.path() {
            _ if scrape.request.header("authorization").is_none() => Page::error(401),
            "/0" => Page::text("hush_total{hush=\"hush\"} 1\n").with(Fault::Gzip),
            "/1" => with_status(503, Page::text("hush: too many connections")),
            "/2" => with_status(403, Page::text("hush: go away").with(Fault::Gzip)),
            "/3" => Page::text("<p>hush: log in</p>").typed("text/html"),
            "/4" => Page::text("hush, this is no metric\n"),
            _ => Page::text(format!("# hush {}\n", "x".repeat(999)).repeat(1_100) + "a 1\n"),
        }
    })
}

fn job(exporter: &Exporter) -> String {
    let targets = exporter.static_configs(6, "instance").to_string();
    format!(
        "scrape_configs:\n- {{job_name: j, scrape_interval: 2s, authorization: {{credentials: x}}, \
         static_configs: {}}}\n",
        targets.replace("127.0.0.1", "localhost")
    )
}

const QUOTING: [(&str, &str); 4] = [
    ("POST", "target/fetch?target=0"),
    ("POST", "target/error-body?target=1"),
    ("GET", "target/series?target=0&stage=before"),
    (
        "GET",
        "cardinality?by=value&label=hush&stage=before&target=0",
    ),
];

#[test]
fn the_body_of_an_error_is_kept_and_a_target_is_fetched_with_its_credentials() {
    let Some(engine) = ringscrape() else { return };
    let exporter = secretive();
    let running = Running::start_temp(engine, &job(&exporter), &[]).ready();
    for (target, start) in [
        (0, "hush_total"),
        (1, "hush: too many connections"),
        (2, "hush: go away"),
        (3, "<p>hush: log in</p>"),
        (4, "hush, this is no metric"),
        (5, "# hush"),
    ] {
        // A fetch may time out on a busy machine.
        let body = |route: &str| {
            wait::until_some("the body is shown", LIMIT, || {
                let path = format!("/api/v1/target/{route}?target={target}");
                let data = running.send("POST", &path, "").json()["data"].take();
                let is_timeout = data["error"]
                    .as_str()
                    .is_some_and(|error| error.contains("deadline"));
                (data["body"].as_str()?.starts_with(start) && !is_timeout).then_some(data)
            })
        };
        let fetched = body("fetch");
        assert_eq!(fetched["isCut"], target == 5);
        assert_eq!(fetched["error"] == "", [0, 4, 5].contains(&target));
        if (1..=4).contains(&target) {
            body("error-body");
        }
    }
    let last = wait::until_some("there are four scrapes", LIMIT, || {
        let last = data(&running, "GET", "target?target=0")["last"].take();
        (last["results"][0] == true && last["scrapes"][3].is_object()).then_some(last)
    });
    let stats = ["samples", "series", "bytes"].map(|key| &last["scrapes"][0][key]);
    assert_eq!(stats, [1, 6, 26]);
    wait::until_true("the largest target is listed first", LIMIT, || {
        let first = data(&running, "GET", "cluster/targets?sort=-size")["targets"][0].take();
        first["labels"]["instance"] == "5" && first["bytes"] == 1_107_704 && first["samples"] == 1
    });
    let foreign = [("Origin", "http://other.example")];
    for (method, path) in &QUOTING[..2] {
        let path = format!("/api/v1/{path}");
        let response = http::send(running.address, method, &path, &foreign, "");
        response.expect("the node answers").expect(403);
        running.send("GET", &path, "").expect(405);
    }
}

#[test]
fn bodies_are_shown_only_with_a_flag() {
    let Some(engine) = ringscrape() else { return };
    let exporter = secretive();
    let running = Running::start_command(engine, engine.command(), &job(&exporter)).ready();
    wait_counted(&running, 6);
    for (method, path) in QUOTING {
        let response = running.send(method, &format!("/api/v1/{path}"), "");
        assert_contains(&response.expect(403).text(), "--web.enable-lifecycle");
    }
    wait::until_true("a body is kept, and not shown", LIMIT, || {
        let target = data(&running, "GET", "target?target=1");
        assert!(!target.to_string().contains("hush"));
        target["last"]["hasErrorBody"] == true && target["last"]["showsBodies"] == false
    });
}

#[test]
fn seeing_bodies_and_forgetting_nodes_are_each_allowed_alone() {
    let Some(engine) = ringscrape() else { return };
    let exporter = secretive();
    // Without a cluster there is no node to forget, which gives 409.
    for (flag, quoting, forgetting) in [("bodies", 200, 403), ("forget", 403, 409)] {
        let mut command = engine.command();
        command.arg(format!("--web.enable-{flag}"));
        let running = Running::start_command(engine, command, &job(&exporter)).ready();
        wait_counted(&running, 6);
        for (method, path) in QUOTING {
            let response = running.send(method, &format!("/api/v1/{path}"), "");
            response.expect(quoting);
        }
        for path in ["/api/v1/cluster/forget?node=x", "/debug/ring?forget=x"] {
            running.send("POST", path, "").expect(forgetting);
        }
        for path in ["/-/quit", "/-/reload", "/api/v1/cluster/drain"] {
            running.send("POST", path, "").expect(403);
        }
    }
}

#[test]
fn a_stored_configuration_is_counted_and_never_quoted() {
    let Some(engine) = ringscrape() else { return };
    let exporter = secretive();
    let config = "scraping_service: {enabled: true, kvstore: {store: local}, \
                  allow_networks: [127.0.0.0/8]}\n";
    let running = Running::start_temp(engine, config, &[]).ready();
    running.put_config("team", &job(&exporter)).expect(201);
    let from_afar = |query: &str| {
        let path = format!("/api/v1/cardinality?{query}");
        let proxied = [("X-Forwarded-For", "192.0.2.1")];
        let response = ringscrape_tests::http::request(running.address, "GET", &path, &proxied);
        response.unwrap().expect(200).json()["data"].take()
    };
    wait::until_true("the series are counted", LIMIT, || {
        from_afar("by=metric")["hiddenSeries"] == 32
    });
    assert_contains(
        &data(&running, "GET", "cardinality?by=metric").to_string(),
        "hush_total",
    );
    for (method, path) in &QUOTING[..3] {
        let response = running.send(method, &format!("/api/v1/{path}"), "");
        assert_contains(&response.expect(403).text(), "never quoted");
    }
    for query in [
        "by=metric",
        "by=label",
        "by=value&label=hush",
        "by=job&metric=hush_total",
    ] {
        for stage in ["before", "after"] {
            let data = from_afar(&format!("{query}&stage={stage}"));
            assert_eq!((&data["rows"], &data["series"]), (&json!([]), &json!(0)));
        }
    }
    for target in 0..6 {
        let shown = data(&running, "GET", &format!("target?target={target}"));
        assert!(shown["last"]["hasErrorBody"] != true && !shown.to_string().contains("hush"));
    }
}

#[test]
fn an_offered_rule_saves_what_it_says() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| {
        Page::text("a{user=\"it's (a.b)\"} 1\na{user=\"\u{1b}[2J\"} 1\na 1\nb{user=\"x\"} 1\n")
    });
    let config = |rule: &str| {
        let targets = exporter.static_configs(3, "number");
        format!(
            "scrape_configs:\n- job_name: j\n  scrape_interval: 1s\n  static_configs: {targets}\n{rule}"
        )
    };
    let running = Running::start_temp(engine, &config(""), &[]).ready();
    let address = format!("--address={}", running.address);
    let top = |words: &str| {
        let words = Vec::from_iter(["top", &address].into_iter().chain(words.split(' ')));
        run(&mut cli(&words))
    };
    let wait_series = |series: u64| {
        let is_reached = || data(&running, "GET", "cardinality")["series"] == series;
        wait::until_true("the series are as many as expected", LIMIT, is_reached);
    };
    for (words, saves) in [
        ("jobs", 27),
        ("targets", 9),
        ("targets --metric a", 3),
        ("metrics", 9),
        ("labels --metric b --sort series --stage before", 3),
        ("values --label user --metric a", 3),
    ] {
        let rule = wait::until_some("all series are there", LIMIT, || {
            let text = top(&format!("{words} --output json")).stdout;
            let mut data: Value = serde_json::from_str(&text).ok()?;
            let is_whole = data["targets"] == 3 && data["rows"][0]["rule"]["saves"] == saves;
            is_whole.then(|| data["rows"][0]["rule"].take())
        });
        let [section, yaml] = ["section", "yaml"].map(|key| rule[key].as_str().expect("a text"));
        let rule = format!("  {section}:\n  {}", yaml.replace('\n', "\n  "));
        running.reload(&config(&rule)).expect(200);
        wait_series(27 - saves);
        running.reload(&config("")).expect(200);
        wait_series(27);
    }
    wait::until_true("the values are printed as text", LIMIT, || {
        let text = top("values --label user --rules").stdout;
        assert!(!text.contains('\u{1b}'), "{text}");
        [
            "3 of 3 rows; 9 series",
            "\\u001b[2J",
            r"regex: 'it''s \(a\.b\)'",
        ]
        .iter()
        .all(|part| text.contains(part))
    });
    top("changes").expect(0);
    top("metrics --job k").expect_message(1, "there is no job \"k\"");
    top("labels --sort grown").expect_message(1, "growth and churn are known");
    top("values").expect_message(2, "--label");
}

#[test]
fn the_list_of_targets_has_what_a_limit_leaves_out() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| Page::text("a 1\nb 1\nc 1\n"));
    let config = crate::one_job("http://127.0.0.1:1/", exporter.address()) + "  series_limit: 1";
    let running = Running::start_temp(engine, &config, &[]).ready();
    wait::until_true("two series are left out", LIMIT, || {
        data(&running, "GET", "cluster/targets")["targets"][0]["leftOut"] == 2
    });
}
