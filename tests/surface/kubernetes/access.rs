//! Tests how the engine accesses the API server: kubeconfig credentials and `own_node` selectors.

use std::path::Path;
use std::process::Command;

use ringscrape_tests::command::run;
use ringscrape_tests::engine::ringscrape;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::kubernetes::Fault;
use serde_json::json;

use super::*;

/// Writes a kubeconfig, and returns the `kubeconfig_file` setting that points to it.
pub(super) fn kubeconfig(path: &Path, cluster: Value, user: Value) -> String {
    let file = json!({
        "current-context": "b",
        "contexts": [{"name": "a"}, {"name": "b", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": user}],
    });
    write_file(path, file.to_string());
    format!("kubeconfig_file: '{}'", path.display())
}

/// Runs `check service-discovery` for job `j` through `command`, and returns its output.
pub(super) fn check(command: &mut Command, jobs: &str) -> String {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    write_file(&file, format!("scrape_configs:\n{jobs}"));
    command.args(["check", "service-discovery"]);
    run(command.arg(file.path()).arg("j")).text()
}

#[test]
fn tokens_of_a_file_and_of_a_plugin_are_renewed_and_not_shown() {
    let dir = temp_dir();
    let api = ApiServer::start(&cluster());
    let token = dir.path().join("token");
    let script = r#"printf '{"status": {"token": "%s"}}' "$(cat "$FILE")""#;
    let env = json!([{"name": "FILE", "value": token}]);
    let users = [
        ("file", json!({"tokenFile": "token"})),
        (
            "plugin",
            json!({"exec": {"command": "sh", "args": ["-c", script], "env": env}}),
        ),
        ("broken", json!({"exec": {"command": "false"}})),
        ("stranger", json!({})),
    ];
    let jobs = users.map(|(name, user)| {
        let access = kubeconfig(&dir.path().join(name), json!({"server": api.url()}), user);
        job(name, &format!("role: node, {access}"), &api)
    });
    let rotate = |text: &str| {
        write_file(&token, text);
        api.state().token = Some(text.to_owned());
    };
    rotate("sesame-1");
    let agent = Agent::start(&jobs.concat());
    let expect = |nodes| ["file", "plugin"].map(|job| agent.expect(job, "node_name", nodes));
    expect("n1 n2");
    agent.expect_error("`exec` \"false\": exit status: 1");
    api.state().fault = Some(Fault::Status(503));
    let states = || distinct(&agent.list("/api/v1/discovery", "sources"), "/state");
    agent.until("all watches have ended", &states, &|states| {
        states == "failing"
    });
    rotate("sesame-2");
    api.state().fault = None;
    api.state().delete("nodes//n1");
    expect("n2");
    assert!(agent.targets("stranger").is_empty());
    assert!(!(agent.running.process.log() + &agent.errors()).contains("sesame"));
}

#[test]
fn own_node_asks_only_for_that_node_and_its_pods() {
    let api = ApiServer::start(&cluster());
    for role in ["node", "pod", "endpoints", "endpointslice"] {
        let jobs = job_at(
            &api,
            "j",
            &format!("role: {role}, own_node: true, attach_metadata: {{node: true}}"),
        );
        let found = check(Command::new(ringscrape()).env("NODE_NAME", "n2"), &jobs);
        assert!(
            found.contains("z-n2") && !found.contains("\"n1\"") && !found.contains("192.0.2.100"),
            "{found}"
        );
    }
    for request in &api.state().requests {
        assert_eq!(
            request.contains("/pods?"),
            request.contains("fieldSelector=spec.nodeName=n2")
        );
        assert_eq!(
            request.contains("/nodes?"),
            request.contains("fieldSelector=metadata.name=n2")
        );
    }
}
