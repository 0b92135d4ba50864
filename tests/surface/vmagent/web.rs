//! Checks that what has called vmagent, or has relied on its own metrics, still works.

use ringscrape_tests::command::{assert_contains, cli};
use ringscrape_tests::http;

use super::*;

#[test]
fn the_printed_flags_keep_the_port_the_probes_the_reload_and_the_own_metrics() {
    let setup = Setup::new("scrape_configs: [{job_name: a}]");
    assert_contains(
        &setup.convert(&[]).expect(0).stderr,
        "--web.listen-address=:8429",
    );
    let guarded = setup.convert(&["-httpAuth.username=a"]).expect(3).stderr;
    assert!(
        guarded.contains("=127.0.0.1:8429") && !guarded.contains("reload"),
        "{guarded}"
    );

    let address = net::free_address();
    let flags = [
        &format!("-httpListenAddr={address}"),
        "-http.pathPrefix=/vm",
        "-pushmetrics.url=http://127.0.0.1:1/api/v1/import/prometheus",
        "-pushmetrics.interval=1s",
        r#"-pushmetrics.extraLabel=job="edge",site="north""#,
    ];
    let converted = setup.convert(&flags).expect(0);
    let setup = setup.file("FILE", &converted.stdout);
    let (_, line) = converted
        .stderr
        .split_once("run with: ringscrape ")
        .unwrap();
    let mut command = cli(&Vec::from_iter(line.split_whitespace()));
    let mut process = Process::spawn(
        "ours",
        command.env("HOSTNAME", "box").current_dir(&setup.dir),
    );
    process.wait_serving(|| http::get(address, "/vm/ready"));
    for (method, path, status) in [
        ("GET", "/vm/health", 200),
        ("GET", "/vm/-/reload", 200),
        ("POST", "/vm/-/reload", 200),
        ("POST", "/vm/-/quit", 403),
    ] {
        http::request(address, method, path, &[])
            .unwrap()
            .expect(status);
    }
    setup.recorder.wait_for("ours", 1, |sample| {
        let labels = ["__name__", "job", "instance", "site"].map(|name| sample.label(name));
        labels == ["ringscrape_build_info", "edge", "box", "north"].map(Some)
            && sample.label("revision").is_some()
    });
}
