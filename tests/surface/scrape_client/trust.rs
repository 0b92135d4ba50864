//! Tests where the system's authorities come from, how long a session is trusted, and the commands'
//! flag for invalid issuers.

use ringscrape_tests::clock::FakeClock;
use ringscrape_tests::command::{self, cli};
use ringscrape_tests::engine::Running;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::wait;
use serde_json::json;

use super::issuing::{Draft, Server};
use super::site::{Site, UP};
use crate::LIMIT;

#[test]
fn all_files_in_the_folders_of_the_system_are_trusted_beside_its_bundle() {
    let Some(mut site) = Site::new() else { return };
    let server = Server::start();
    for folder in ["first", "second/below"] {
        std::fs::create_dir_all(site.path(folder)).unwrap();
    }
    site.write("first/notes", "-----BEGIN CERTIFICATE-----\nnone");
    std::os::unix::fs::symlink("../mounted", site.path("second/link")).unwrap();
    site.environment = vec![
        ("SSL_CERT_FILE", "bundle".to_owned()),
        ("SSL_CERT_DIR", "first:missing:second".to_owned()),
    ];
    for (file, expected) in [
        ("bundle", UP),
        ("first/company", UP),
        ("mounted", UP),
        ("second/below/other", "unknown authority"),
    ] {
        let name = file.replace('/', ".");
        let root = Draft::authority(file);
        let own = Draft::server(&name);
        site.write(file, &root.self_signed());
        server.add(&name, &own, vec![own.signed_by(&root)]);
        let keys = |more| format!("scheme: https, tls_config: {{server_name: {name}, {more}}}");
        site.job(server.address, &[&keys("")], expected);
        site.job(
            server.address,
            &[&keys("ca_file: ca.pem")],
            "unknown authority",
        );
    }
    site.engine("auto").expect(&site.expected);
}

#[test]
fn no_session_outlives_its_certificates() {
    const EXPIRY: (&str, i64) = ("400101000000Z", 2_208_988_800);
    let Some(engine) = crate::ringscrape() else {
        return;
    };
    let dir = temp_dir();
    let left_s = EXPIRY.1 - std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    let Some(clock) = FakeClock::new(&dir.path().join("clock"), left_s - 600) else {
        return;
    };
    let server = Server::start();
    let root = Draft::authority("root");
    let mut jobs = Vec::new();
    let mut endpoints = Vec::new();
    let cases = [
        ("own12", 0, "TLS12"),
        ("own13", 0, "TLS13"),
        ("issuer13", 1, "TLS13"),
    ];
    for (name, brief, version) in cases {
        let mut chain = [Draft::server(name), Draft::authority("middle")];
        chain[brief].validity[1] = EXPIRY.0;
        let [own, middle] = &chain;
        server.add(
            name,
            own,
            vec![own.signed_by(middle), middle.signed_by(&root)],
        );
        let tls = json!({"ca": root.self_signed(), "server_name": name, "max_version": version});
        jobs.push(json!({
            "job_name": name, "metrics_path": format!("/{name}"), "scheme": "https",
            "tls_config": tls, "static_configs": [{"targets": [server.address]}],
        }));
        endpoints.push(json!({
            "name": format!("to-{name}"), "url": format!("https://{}/{name}", server.address),
            "tls_config": tls, "queue_config": {"batch_send_deadline": "1s"},
        }));
    }
    let global = json!({"scrape_interval": "1s"});
    let config = json!({"global": global, "scrape_configs": jobs, "remote_write": endpoints});
    let mut command = engine.command();
    command.envs(clock.variables());
    let running = Running::start_command(engine, command, &config.to_string()).ready();
    for (name, ..) in cases {
        for request in [format!("GET /{name}"), format!("POST /{name}")] {
            wait::until_true(&request, LIMIT, || {
                server.resumed.lock().unwrap().contains(&request)
            });
        }
    }
    clock.set(left_s + 1);
    let expired = "expired at 2040";
    wait::until_true("all targets are down", LIMIT, || {
        let targets = running.get("/api/v1/targets").unwrap().text();
        targets.matches(expired).count() == cases.len()
    });
    for (name, ..) in cases {
        running
            .process
            .wait_for_line(&[&format!("to-{name}"), expired]);
    }
}

#[test]
fn a_command_refuses_an_invalid_issuer_unless_it_has_the_flag() {
    if crate::ringscrape().is_none() {
        return;
    }
    let dir = temp_dir();
    let server = Server::start();
    let mut device = Draft::server("camera.test");
    let own = Draft::server("node.test");
    device.subject = "camera".to_owned();
    server.add("node.test", &own, vec![own.signed_by(&device)]);
    write_file(dir.path().join("ca.pem"), device.self_signed());
    let mut check = cli(&[
        "check",
        "healthy",
        "--ca-file=ca.pem",
        "--server-name=node.test",
    ]);
    check
        .current_dir(&dir)
        .arg(format!("--address=https://{}", server.address));
    command::run(&mut check).expect_message(1, "`CN=camera`, is not an authority");
    check.arg("--tls.allow-invalid-issuers");
    command::run(&mut check).expect_message(0, "can pose as any server");
}
