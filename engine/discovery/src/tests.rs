//! Runs discovery on real files and an HTTP service on loopback, and checks the updates it sends.

use super::*;
use ringscrape_config::Config;
use ringscrape_wire::server::{After, Server};
use std::io::Write;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// Longest wait for something that must happen.
const LONG: Duration = Duration::from_secs(20);
/// How long to wait to check that something does not happen.
const SHORT: Duration = Duration::from_millis(600);

fn config(text: &str) -> Config {
    Config::parse(Path::new("c.yml"), text, &|_| None).unwrap_or_else(|error| panic!("{error}"))
}

struct Updates(mpsc::Receiver<JobUpdate>);

impl Updates {
    async fn next(&mut self) -> JobUpdate {
        tokio::time::timeout(LONG, self.0.recv())
            .await
            .expect("an update")
            .expect("open")
    }

    /// Receives updates until one has exactly these addresses.
    async fn until(&mut self, addresses: &[&str]) -> JobUpdate {
        loop {
            let update = self.next().await;
            if shown(&update) == addresses {
                return update;
            }
        }
    }

    async fn none(&mut self) {
        let update = tokio::time::timeout(SHORT, self.0.recv()).await;
        assert!(update.is_err(), "{update:?}");
    }
}

fn shown(update: &JobUpdate) -> Vec<&str> {
    let targets = update.groups.iter().flat_map(|group| &group.targets);
    targets.map(|target| target.get("__address__")).collect()
}

fn start(config: &Config) -> (Discovery, Updates) {
    let (sender, receiver) = mpsc::channel(1);
    let mut discovery = Discovery::new(sender);
    discovery.apply(&config.scrape_configs);
    (discovery, Updates(receiver))
}

#[tokio::test]
async fn static_targets_come_at_once_and_change_on_reload() {
    let job = |targets: &str| {
        format!(
            "scrape_configs:\n- job_name: a\n  static_configs:\n  - {{targets: [{targets}], \
             labels: {{x: y}}}}\n  - {{targets: ['z:1']}}\n"
        )
    };
    let (mut discovery, mut updates) = start(&config(&job("'h:1', 'h:2'")));
    let update = updates.next().await;
    assert_eq!(
        (shown(&update), update.complete),
        (vec!["h:1", "h:2", "z:1"], true)
    );
    assert_eq!(update.groups[0].labels.get("x"), "y");
    assert_eq!(
        (
            update.groups[0].source.as_str(),
            update.groups[1].source.as_str()
        ),
        ("0", "1")
    );
    discovery.apply(&config(&job("'h:1', 'h:2'")).scrape_configs);
    updates.none().await;
    discovery.apply(&config(&job("'h:3'")).scrape_configs);
    updates.until(&["h:3", "z:1"]).await;
    // A job that is removed and added again has its targets sent again.
    discovery.apply(&config("").scrape_configs);
    discovery.apply(&config(&job("'h:3'")).scrape_configs);
    updates.until(&["h:3", "z:1"]).await;
}

#[tokio::test]
async fn a_reload_ends_the_pause_between_updates_of_a_large_job() {
    let job = |first: &str| {
        let others = ", 'h:1'".repeat(100_000);
        config(&format!(
            "scrape_configs:\n- job_name: a\n  static_configs:\n  \
             - {{targets: [{first}{others}]}}\n"
        ))
    };
    let (mut discovery, mut updates) = start(&job("'a:1'"));
    assert_eq!(shown(&updates.next().await)[0], "a:1");
    let changed = job("'b:1'");
    discovery.apply(&changed.scrape_configs);
    // The timeout is half of the pause between updates, so the update arrives in time only if the
    // reload ends that pause.
    let update = tokio::time::timeout(Duration::from_millis(2_500), updates.next()).await;
    assert_eq!(shown(&update.expect("an update at once"))[0], "b:1");
}

#[tokio::test]
async fn a_job_without_targets_says_so() {
    let (_discovery, mut updates) = start(&config("scrape_configs: [{job_name: a}]"));
    let update = updates.next().await;
    assert_eq!((update.groups.len(), update.complete), (0, true));
}

#[tokio::test]
async fn files_are_followed_and_bad_ones_keep_their_targets() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        // Replace the file atomically by renaming, as tools usually do.
        std::fs::write(folder.path().join("tmp"), text).unwrap();
        std::fs::rename(folder.path().join("tmp"), folder.path().join(name)).unwrap();
    };
    write("a.json", r#"[{"targets": ["a:1"], "labels": {"l": "1"}}]"#);
    write("b.yml", "- targets: ['b:1']\n");
    write("ignored.txt", "x");
    let path = folder.path().display();
    let (discovery, mut updates) = start(&config(&format!(
        "scrape_configs:\n- job_name: a\n  file_sd_configs:\n  - files: ['{path}/*.json', \
         '{path}/b.yml', '{path}/none/*.yml']\n    refresh_interval: 1h\n"
    )));
    let update = updates.next().await;
    assert_eq!(
        (shown(&update), update.complete),
        (vec!["a:1", "b:1"], true)
    );
    let group = &update.groups[0];
    assert_eq!(
        group.labels.get("__meta_filepath"),
        format!("{path}/a.json")
    );
    assert_eq!(group.labels.get("l"), "1");
    assert_eq!(group.source, format!("{path}/a.json:0"));

    write("a.json", r#"[{"targets": ["a:2"]}]"#);
    write("c.json", r#"[{"targets": ["c:1"]}]"#);
    updates.until(&["a:2", "b:1", "c:1"]).await;

    let errors = || discovery.counters().file_read_errors.load(Relaxed);
    assert_eq!(errors(), 0);
    write("a.json", "[{");
    std::fs::write(folder.path().join("b.yml"), "- targets: ['b:2']\n").unwrap();
    updates.until(&["a:2", "b:2", "c:1"]).await;
    assert!(errors() > 0);

    std::fs::remove_file(folder.path().join("c.json")).unwrap();
    updates.until(&["a:2", "b:2"]).await;
    // Reading the files must not count as a change, or they would be re-read endlessly.
    let before = errors();
    updates.none().await;
    assert!(errors() <= before + 1);
}

#[tokio::test]
async fn files_behind_links_and_in_folders_that_come_and_go_are_followed() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    let write = |name: &str, targets: &str| {
        let path = root.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("- targets: [{targets}]\n")).unwrap();
    };
    // Mimic a kubelet ConfigMap update: the files link through `..data`, a symlink that is swapped.
    let put = |revision: &str, targets: &str| {
        write(&format!("map/..{revision}/t.yml"), targets);
        let link = root.join("map/..data_tmp");
        std::os::unix::fs::symlink(format!("..{revision}"), &link).unwrap();
        std::fs::rename(link, root.join("map/..data")).unwrap();
    };
    put("1", "'map:1'");
    std::os::unix::fs::symlink("..data/t.yml", root.join("map/t.yml")).unwrap();
    write("dc1/a.yml", "'a:1'");
    let path = root.display();
    let (_discovery, mut updates) = start(&config(&format!(
        "scrape_configs:\n- job_name: a\n  file_sd_configs:\n  - files: ['{path}/map/t.yml', \
         '{path}/dc?/[ab].yml', '{path}/later/on/t.yml']\n    refresh_interval: 1h\n"
    )));
    updates.until(&["a:1", "map:1"]).await;
    put("2", "'map:2'");
    updates.until(&["a:1", "map:2"]).await;
    write("dc2/b.yml", "'b:1'");
    updates.until(&["a:1", "b:1", "map:2"]).await;
    std::fs::remove_dir_all(root.join("dc1")).unwrap();
    updates.until(&["b:1", "map:2"]).await;
    write("dc1/a.yml", "'a:2'");
    updates.until(&["a:2", "b:1", "map:2"]).await;
    write("later/on/t.yml", "'l:1'");
    updates.until(&["a:2", "b:1", "l:1", "map:2"]).await;
}

#[tokio::test]
async fn a_source_goes_on_through_a_reload() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display();
    std::fs::write(folder.path().join("a.yml"), "- targets: ['a:1']\n").unwrap();
    let job = |more: &str| {
        config(&format!(
            "scrape_configs:\n- job_name: a\n  file_sd_configs:\n  - files: ['{path}/a.yml']\n\
             {more}"
        ))
    };
    let (mut discovery, mut updates) = start(&job(""));
    updates.until(&["a:1"]).await;
    discovery.apply(&job("  sample_limit: 5\n").scrape_configs);
    updates.none().await;
    // While a new source does not respond, the old targets stay and new static targets are held
    // back.
    let (silent, _server) = serve(Arc::default(), Arc::default());
    let with_http = format!(
        "  static_configs: [{{targets: ['s:1']}}]\n  http_sd_configs: [{{url: '{silent}'}}]\n"
    );
    discovery.apply(&job(&with_http).scrape_configs);
    updates.none().await;
    let update = updates.next().await;
    assert_eq!(
        (shown(&update), update.complete),
        (vec!["s:1", "a:1"], false)
    );
}

/// Responds to each request with the contents of `response`, and stores the latest one in
/// `request`.
fn serve(response: Arc<Mutex<String>>, request: Arc<Mutex<String>>) -> (String, Server) {
    let server = Server::start(&[[127, 0, 0, 1].into()], 0, move |sent, stream| {
        let headers = sent
            .headers
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n"));
        let text = format!(
            "{} {} HTTP/1.1\r\n{}",
            sent.method,
            sent.target,
            String::from_iter(headers)
        );
        *request.lock().unwrap() = text.to_ascii_lowercase();
        let text = response.lock().unwrap().clone();
        stream.write_all(text.as_bytes())?;
        Ok(if text.is_empty() {
            After::KeepAlive
        } else {
            After::Close
        })
    });
    (format!("http://{}/targets", server.address()), server)
}

fn response(status: &str, content_type: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\
         Connection: close\r\n\r\n{body}"
    )
}

#[tokio::test]
async fn services_are_asked_and_bad_answers_keep_the_targets() {
    let first = response("200 OK", "application/json", r#"[{"targets": ["a:1"]}]"#);
    let reply = Arc::new(Mutex::new(first));
    let request = Arc::new(Mutex::new(String::new()));
    let (url, _server) = serve(reply.clone(), request.clone());
    let with_password = url.replace("http://", "http://user:secret@");
    let (discovery, mut updates) = start(&config(&format!(
        "scrape_configs:\n- job_name: a\n  http_sd_configs:\n  - url: {with_password}\n    \
         refresh_interval: 100ms\n"
    )));
    let update = updates.next().await;
    assert_eq!((shown(&update), update.complete), (vec!["a:1"], true));
    assert_eq!(update.groups[0].labels.get("__meta_url"), url);
    assert_eq!(update.groups[0].source, format!("{url}:0"));
    let asked = request.lock().unwrap().clone();
    assert!(asked.starts_with("get /targets http/1.1\r\n"), "{asked}");
    assert!(
        asked.contains("x-prometheus-refresh-interval-seconds: 0.1\r\n"),
        "{asked}"
    );
    assert!(asked.contains("accept: application/json\r\n"), "{asked}");
    assert!(asked.contains("authorization: basic "), "{asked}");

    let failures = || discovery.counters().http_failures.load(Relaxed);
    for bad in [
        response("500 Oops", "application/json", "[]"),
        response("200 OK", "text/plain", "[]"),
        response("200 OK", "application/json", "[{"),
        "nonsense\r\n\r\n".to_owned(),
    ] {
        let before = failures();
        *reply.lock().unwrap() = bad;
        // Wait for two failures, since the first may come from a request that began before the
        // change.
        let failing = async {
            while failures() < before + 2 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(LONG, failing)
            .await
            .expect("failures are counted");
        assert!(updates.0.try_recv().is_err());
    }
    *reply.lock().unwrap() = response("200 OK", "application/json; charset=utf-8", "[]");
    updates.until(&[]).await;
}

#[tokio::test]
async fn other_sources_are_reported_even_if_they_find_the_same() {
    let job = |more: &str| {
        let text = format!("{{job_name: a, static_configs: [{{targets: ['h:1']}}], {more}}}");
        config(&format!("scrape_configs: [{text}]")).scrape_configs
    };
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display();
    let (sender, mut updates) = mpsc::channel(1);
    let mut discovery = Discovery::with_settings(sender);
    let with_file = format!("file_sd_configs: [{{files: ['{path}/*.json']}}]");
    for jobs in [job(""), job(&with_file)] {
        discovery.apply(&jobs);
        let update = tokio::time::timeout(Duration::from_secs(60), updates.recv()).await;
        let (update, settings) = update.unwrap().unwrap();
        assert_eq!((shown(&update), &settings), (vec!["h:1"], &jobs[0]));
    }
}
