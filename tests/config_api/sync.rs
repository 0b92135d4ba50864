//! Runs `ringscrape config-sync` on directories, and checks its output and the stored result.

use ringscrape_tests::command::{assert_contains, cli};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::http;
use ringscrape_tests::server::{Server, answer};
use serde_json::{Value, json};

use crate::{Node, Output, TOKEN_HASH, run, with_job};

fn json(output: &Output) -> Value {
    serde_json::from_str(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", output.stdout))
}

#[test]
fn a_plan_is_shown_then_made_then_there_is_nothing_to_do() {
    let node = Node::start(&["--config.enable-read-api"]);
    let a = with_job("a");
    let b = with_job("b");
    let dir = node.files(
        "configs",
        &[("a.yml", &a), ("b.yaml", &b), ("notes.txt", "[")],
    );
    let plan = node.sync(&dir, &["--dry-run"]).expect(0);
    let wanted =
        "+ create a\n+ create b\nto do: 2 to create, 0 to update, 0 to delete, 0 unchanged\n";
    assert_eq!(plan.stdout, wanted, "no colours, as this is no terminal");
    assert!(node.names().is_empty(), "a dry run changes nothing");
    let checked = node.sync(&dir, &["--check"]).expect(1);
    assert_eq!(checked.stdout, wanted);
    let done = node.sync(&dir, &[]).expect(0);
    assert!(
        done.stdout
            .ends_with("done: 2 created, 0 updated, 0 deleted, 0 unchanged\n")
    );
    assert_eq!(node.names(), ["a", "b"]);
    let nothing = "nothing to do, 2 unchanged\n";
    assert_eq!(node.sync(&dir, &["--check"]).expect(0).stdout, nothing);
    assert_eq!(node.sync(&dir, &[]).expect(0).stdout, nothing);

    write_file(dir.join("a.yml"), with_job("other"));
    std::fs::remove_file(dir.join("b.yaml")).expect("removed");
    let changed = node.sync(&dir, &[]).expect(0);
    assert_contains(&changed.stdout, "~ update a\n    --- stored\n");
    assert_contains(
        &changed.stdout,
        "    -- job_name: a\n    +- job_name: other\n",
    );
    assert_contains(&changed.stdout, "- delete b\n");
    assert_eq!(node.names(), ["a"]);
    let shown = node.ask("GET", "configs/a", "", &[]).text();
    assert_contains(&shown, "job_name: other");
}

#[test]
fn the_flags_of_agentctl_are_known() {
    let node = Node::start(&[]);
    let dir = node.files("configs", &[("a.yml", &with_job("a"))]);
    for flag in ["-a", "--addr"] {
        let address = format!("http://{}", node.running.address);
        let output = run(cli(&["config-sync", flag, &address, "-d"]).arg(&dir)).expect(0);
        assert_contains(&output.stdout, "+ create a");
    }
}

#[test]
fn files_that_cannot_be_used_stop_everything() {
    let node = Node::start(&[]);
    let good = with_job("a");
    for (name, files, part) in [
        (
            "twice",
            vec![("a.yml", &*good), ("a.yaml", &good)],
            "both called \"a\"",
        ),
        (
            "no-yaml",
            vec![("a.yml", &good), ("b.yml", "[")],
            "b.yml: line",
        ),
        (
            "invalid",
            vec![("a.yml", &good), ("b.yml", "scrape_confugs: []")],
            "scrape_confugs",
        ),
        (
            "one-job",
            vec![("a.yml", &good), ("b.yml", &good)],
            "job name \"a\"",
        ),
    ] {
        let dir = node.files(name, &files);
        for arguments in [&["--dry-run"][..], &[]] {
            let output = node.sync(&dir, arguments).expect(1);
            assert!(output.stderr.contains(part), "{name}: {}", output.stderr);
        }
    }
    assert!(node.names().is_empty());
    let output = node
        .sync(&node.running.dir().join("nowhere"), &[])
        .expect(1);
    assert_contains(&output.stderr, "cannot read");
}

#[test]
fn empty_directories_and_mass_deletes_need_a_flag() {
    let node = Node::start(&[]);
    let texts: Vec<(String, String)> = (0..4)
        .map(|n| (format!("c{n}.yml"), with_job(&format!("j{n}"))))
        .collect();
    let files: Vec<(&str, &str)> = texts
        .iter()
        .map(|(name, text)| (name.as_str(), text.as_str()))
        .collect();
    let all = node.files("all", &files);
    node.sync(&all, &[]).expect(0);
    let few = node.files("few", &files[..1]);
    let refused = node.sync(&few, &[]).expect(1);
    assert_contains(&refused.stderr, "3 of 4");
    assert_contains(&refused.stderr, "--allow-mass-delete");
    let empty = node.files("empty", &[]);
    let refused = node.sync(&empty, &[]).expect(1);
    assert_contains(&refused.stderr, "--allow-empty");
    assert_eq!(node.names().len(), 4, "nothing was deleted");
    let half = node.files("half", &files[..2]);
    node.sync(&half, &[]).expect(0);
    node.sync(&few, &["--allow-mass-delete"]).expect(0);
    assert_eq!(node.names(), ["c0"]);
    node.sync(&empty, &["--allow-empty"]).expect(0);
    assert!(node.names().is_empty());
}

#[test]
fn only_configurations_with_the_same_manager_are_changed() {
    let node = Node::start(&[]);
    node.ask("PUT", "config/by-hand", &with_job("hand"), &[]);
    node.ask(
        "PUT",
        "config/of-team?managed_by=team",
        &with_job("team"),
        &[],
    );
    let dir = node.files("configs", &[("mine.yml", &with_job("mine"))]);
    node.sync(&dir, &[]).expect(0);
    assert_eq!(
        node.names(),
        ["by-hand", "mine", "of-team"],
        "others' are not deleted"
    );

    write_file(dir.join("by-hand.yml"), with_job("hand"));
    let refused = node.sync(&dir, &[]).expect(1);
    assert_contains(&refused.stderr, "--take-over");
    node.sync(&dir, &["--take-over"]).expect(0);
    std::fs::remove_file(dir.join("by-hand.yml")).expect("removed");
    let output = node.sync(&dir, &[]).expect(0);
    assert_contains(&output.stdout, "- delete by-hand");

    write_file(dir.join("of-team.yml"), with_job("team"));
    let refused = node.sync(&dir, &["--take-over"]).expect(1);
    assert_contains(&refused.stderr, "others manage of-team");
    let of_team = node.files("team", &[("of-team.yml", &with_job("other"))]);
    node.sync(&of_team, &["--managed-by", "team"]).expect(0);
    assert_eq!(node.names(), ["mine", "of-team"]);
}

#[test]
fn plans_and_refusals_are_printed_as_json() {
    let node = Node::start(&[]);
    let dir = node.files("configs", &[("a.yml", &with_job("a"))]);
    let plan = json(&node.sync(&dir, &["--check", "--output=json"]).expect(1));
    let counts = json!({"created": 1, "updated": 0, "deleted": 0, "unchanged": 0});
    assert_eq!(
        (&plan["counts"], &plan["applied"]),
        (&counts, &json!(false))
    );
    let done = json(&node.sync(&dir, &["--output", "json"]).expect(0));
    assert_eq!(
        (&done["applied"], &done["changes"][0]["name"]),
        (&json!(true), &json!("a"))
    );
    let empty = node.files("empty", &[]);
    let refused = json(&node.sync(&empty, &["--output=json"]).expect(1));
    assert!(
        refused["refusals"][0]
            .as_str()
            .is_some_and(|text| text.contains("--allow-empty"))
    );
    assert!(refused["error"].is_string());
}

#[test]
fn a_token_is_needed_where_there_are_some() {
    let token_dir = temp_dir();
    let tokens = token_dir.path().join("tokens");
    write_file(&tokens, format!("ci write {TOKEN_HASH}\n"));
    let node = Node::start(&[&format!("--config-api.tokens-file={}", tokens.display())]);
    let dir = node.files("configs", &[("a.yml", &with_job("a"))]);
    let refused = node.sync(&dir, &[]).expect(1);
    assert_contains(&refused.stderr, "--token-file");
    let token = token_dir.path().join("token");
    write_file(&token, "abc\n");
    let flag = format!("--token-file={}", token.display());
    node.sync(&dir, &[&flag]).expect(0);
    node.running.process.wait_for_log("who=\"ci\"");
    let headers = [("Authorization", "Bearer abc")];
    let list = node.ask("GET", "configs?details=true", "", &headers).json();
    assert_eq!(list["data"]["items"][0]["changed_by"], "ci");
}

/// Another client changes the store between the plan and its execution.
#[test]
fn a_conflict_is_reported_and_nothing_is_changed() {
    let node = Node::start(&["--config.enable-read-api"]);
    let a = with_job("a");
    let b = with_job("b");
    let dir = node.files("configs", &[("a.yml", &a), ("b.yml", &b)]);
    node.sync(&dir, &[]).expect(0);
    let address = node.running.address;
    let between = Server::start(&[address.ip()], 0, move |request, stream| {
        if request.method == "POST" && !request.query().contains("dry_run") {
            let text = with_job("meanwhile");
            http::send(address, "PUT", "/agent/api/v1/config/a", &[], &text)?;
        }
        let body = String::from_utf8_lossy(&request.body);
        let got = http::send(address, &request.method, &request.target, &[], &body)?;
        answer(stream, got.status, &[], &got.body)
    });
    for (file, job) in [("a.yml", "new-a"), ("b.yml", "new-b")] {
        write_file(dir.join(file), with_job(job));
    }
    let output = node
        .sync(&dir, &["--address", &between.address().to_string()])
        .expect(1);
    for part in [
        "conflict",
        "nothing was changed",
        "configuration a",
        "its revision is",
    ] {
        assert!(output.stderr.contains(part), "{part}: {}", output.stderr);
    }
    let b = node.ask("GET", "configs/b", "", &[]).text();
    assert_contains(&b, "job_name: b");
    node.sync(&dir, &[]).expect(0);
}

#[test]
fn connection_and_usage_errors_have_their_own_exit_codes() {
    let dir = temp_dir();
    write_file(dir.path().join("a.yml"), with_job("a"));
    let address = format!("--address={}", ringscrape_tests::net::free_address());
    let sync = |flags: &[&str]| run(cli(&["config-sync", &address]).arg(dir.path()).args(flags));
    sync(&[]).expect_message(3, "no response from");
    sync(&["--nonsense"]).expect(2);
    // An empty `--managed-by` would delete the configurations that were created by hand.
    sync(&["--managed-by="]).expect(2);
}
