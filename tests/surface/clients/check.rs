//! Runs `check config` on a file that refers to certificates and credentials, and checks its
//! output.

use ringscrape_tests::command::run;

use super::servers::Mock;
use super::{command, folder, write};

#[test]
fn check_config_looks_at_named_files_and_prints_no_secret() {
    let Some(dir) = folder(&[]) else { return };
    let dir = dir.path();
    let mock = Mock::start(|_| None);
    let config = "scrape_config_files: [jobs.yml]
remote_write:
- url: http://ann:hush@MOCK/a
  oauth2: {client_id: a, token_url: 'http://MOCK/token', client_secret: &s hush}
  tls_config: {ca_file: junk, cert: '-----BEGIN PRIVATE KEY----- hush', key: *s}
  http_headers: {X-A: {secrets: [hush], files: [gone]}}
- {url: 'http://MOCK/b', google_iam: {credentials_file: junk}}
";
    write(
        dir,
        "c.yml",
        &config.replace("MOCK", &mock.address.to_string()),
    );
    write(
        dir,
        "jobs.yml",
        "scrape_configs: [{job_name: j, basic_auth: {username_file: gone, password: hush}}]",
    );
    write(dir, "junk", "hush");
    let check = |flags: &[&str]| {
        let mut command = command(dir, mock.address);
        run(command.args(["check", "config", "c.yml"]).args(flags))
    };
    let said = check(&["--print"]).expect(0).text();
    assert!(!said.contains("hush"), "{said}");
    for part in [
        "job \"j\": cannot read `username_file` gone",
        "/a: `ca_file` junk: no certificate",
        "/a: `cert`: its PEM is damaged",
        "/a: cannot read `files` gone",
        "/b: `credentials_file` junk is not JSON",
        "client_secret: <secret>",
        "password: <secret>",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    check(&["--lint-fatal"]).expect(3);
    check(&["--lint-fatal", "--syntax-only"]).expect(0);
    assert!(mock.all("token").is_empty());
}
