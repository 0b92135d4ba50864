//! Tests that a malfunctioning node, or two faults at once, lose no sample and leave no ended
//! series without a staleness marker.

mod adopted;
mod arm64;
mod bed;
mod kubernetes;
mod upgrade;

use std::net::Ipv4Addr;
use std::time::Duration;

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::files::write_file;
use ringscrape_tests::server::{Server, answer};
use ringscrape_tests::{node, wait};
use serde_json::json;

use bed::{Bed, LIMIT, NAMES, TARGETS};

fn wait_taken_over(bed: &Bed) {
    node::wait_shared(&bed.nodes[..2], TARGETS);
    wait::until_true("c has no targets", LIMIT, || bed.nodes[2].targets() == 0);
}

#[test]
fn a_node_that_cannot_send_sends_through_a_peer_and_steps_back_until_it_can() {
    let Some(bed) = Bed::running() else { return };
    bed.cut(&["c"]);
    wait_taken_over(&bed);
    bed.wait_problem("c cannot send to the endpoint main");
    assert_eq!(
        bed.nodes[2].metric("ringscrape_cluster_unfit", &["receiver"]),
        1.0
    );
    bed.wait_all_arrived();
    bed.cut(&[]);
    node::wait_shared(&bed.nodes, TARGETS);
    bed.wait_rounds(1);
    bed.wait_all_arrived();
    bed.nodes[0].command(&["status", "--check"]).expect(0);
    let instance = bed.nodes[2].instances().remove(0).replace('t', "/old/");
    let address = format!("--address={}", bed.nodes[0].web);
    let explained = run(&mut cli(&["explain", &instance, "--limit=20", &address]));
    assert_contains(&explained.expect(0).text(), "health on c: up");
}

#[test]
fn a_node_whose_discovery_turns_empty_marks_nothing_stale_and_gives_up_the_job() {
    let Some(bed) = Bed::running() else { return };
    bed.discover(&["c"], 0..0, "old");
    bed.wait_problem("c discovers far fewer targets of job fleet");
    wait_taken_over(&bed);
    bed.wait_all_arrived();
    assert_eq!(
        bed.nodes[2].metric("ringscrape_stale_markers_total", &[]),
        0.0
    );
    bed.discover(&NAMES, 0..5, "old");
    bed.wait_series("x", 5);
}

#[test]
fn a_node_whose_discovery_lags_gives_up_the_job_and_no_series_is_scraped_under_two_urls() {
    let Some(bed) = Bed::running() else { return };
    bed.discover(&["a", "b"], 10..TARGETS + 20, "new");
    bed.wait_problem("c disagrees with its peers on the targets of job fleet");
    node::wait_shared(&bed.nodes[..2], TARGETS + 10);
    bed.wait_series("x", TARGETS + 10);
    bed.wait_series("x{instance=~'t[0-9]'}", 0);
    bed.wait_rounds(1);
    let refused =
        |node: &node::Node| node.metric("prometheus_remote_storage_samples_failed_total", &[]);
    // A new URL shifts a target's scrape times, so at the handover two scrapes can almost coincide.
    // Scraping under both URLs would cost hundreds of samples.
    let refused: f64 = bed.nodes.iter().map(refused).sum();
    assert!(refused <= 18.0, "{refused}");
}

#[test]
fn targets_that_move_to_a_node_with_late_discovery_have_no_gap_and_no_staleness_marker() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    bed.nodes[2].stop();
    bed.discover(&["a", "b"], 0..TARGETS + 30, "old");
    node::wait_shared(&bed.nodes, TARGETS + 30);
    bed.wait_rounds(3);
    bed.start(2);
    bed.wait_problem("c disagrees with its peers");
    node::wait_shared(&bed.nodes[..2], TARGETS + 30);
    let sum = |name, labels| {
        bed.nodes
            .iter()
            .map(|node| node.metric(name, labels))
            .sum::<f64>()
    };
    bed.wait_rounds(3);
    bed.wait_all_arrived();
    assert_eq!(sum("ringscrape_slots_missed_total", &["discovery"]), 0.0);
    assert_eq!(sum("ringscrape_stale_markers_total", &[]), 0.0);
}

/// Of two nodes that disagree, neither gives up the job.
#[test]
fn a_node_scrapes_borrowed_targets_until_its_peer_no_longer_finds_them() {
    let Some(mut bed) = Bed::new() else { return };
    bed.discover(&["a"], 0..TARGETS + 30, "old");
    bed.start(0);
    bed.wait_series("x", TARGETS + 30);
    bed.start(1);
    node::wait_shared(&bed.nodes, TARGETS + 30);
    bed.wait_rounds(6);
    let instances = bed.nodes[1].instances().into_iter();
    let last = instances
        .map(|instance| instance[1..].parse::<usize>().unwrap())
        .max();
    assert!(last >= Some(TARGETS), "{last:?}");
    bed.wait_all_arrived();
    bed.discover(&["a"], 0..TARGETS, "old");
    node::wait_shared(&bed.nodes, TARGETS);
    bed.wait_series("x", TARGETS);
}

#[test]
fn a_node_that_was_down_when_a_log_moved_does_not_wait_for_the_node_that_left() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    bed.cut(&NAMES);
    bed.wait_rounds(2);
    bed.nodes[2].command(&["drain"]).expect(0);
    wait_taken_over(&bed);
    bed.nodes[1].process().wait_for_log("holding back samples");
    bed.nodes[1].kill();
    node::wait_shared(&bed.nodes[..1], TARGETS);
    bed.nodes[2].stop();
    bed.start(1);
    bed.wait_rounds(2);
    bed.cut(&[]);
    let since = bed.scrapes();
    bed.wait_rounds(2);
    bed.wait_arrived(since..bed.scrapes());
}

#[test]
fn a_node_whose_discovery_never_answers_takes_no_share_of_the_job() {
    let Some(mut bed) = Bed::new() else { return };
    let groups = bed.groups(0..TARGETS, "old");
    let source = Server::start(&[Ipv4Addr::LOCALHOST.into()], 0, move |request, stream| {
        let status = if request.header("authorization") == Some("Bearer c") {
            503
        } else {
            200
        };
        answer(
            stream,
            status,
            &[("Content-Type", "application/json")],
            groups.as_bytes(),
        )
    });
    let url = format!("http://{}/", source.address());
    let source = json!({"url": url, "authorization": {"credentials_file": "token"}});
    for (index, name) in NAMES.into_iter().enumerate() {
        write_file(
            bed.file(name, "config.yml"),
            bed.config(json!({"http_sd_configs": [source]})),
        );
        bed.spawn(index);
    }
    bed.wait_problem("c has no response from the discovery of job fleet");
    let is_member = || bed.nodes[2].send("GET", "/-/ready", &[], "").status == 200;
    wait::until_true("c has joined", LIMIT, is_member);
    bed.wait_rounds(1);
    assert_eq!(
        bed.nodes[0].targets() + bed.nodes[1].targets(),
        TARGETS as u64
    );
}

#[test]
fn the_disks_of_nodes_that_leave_during_an_outage_can_be_thrown_away() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    bed.cut(&NAMES);
    for index in [2, 1] {
        bed.wait_rounds(3);
        bed.nodes[index].stop();
        std::fs::remove_dir_all(bed.file(NAMES[index], "data")).unwrap();
    }
    let adopted = |bed: &Bed| bed.nodes[0].metric("ringscrape_cluster_adopted_logs", &[]);
    assert_eq!(adopted(&bed), 2.0);
    // The last node keeps the WALs that it took over from the others, even across a
    // restart. Its stop cancels the scrapes that are running, so only those are left out.
    let before = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes[0].stop();
    bed.start(0);
    let after = bed.scrapes();
    bed.wait_rounds(1);
    bed.wait_problem("a cannot send");
    bed.cut(&[]);
    bed.wait_arrived(0..before);
    bed.wait_arrived(after..bed.scrapes());
    wait::until_true("the logs are deleted", LIMIT, || {
        std::fs::read_dir(bed.file("a", "data/adopted"))
            .unwrap()
            .count()
            == 0
    });
}

#[test]
fn a_rollout_during_an_outage_loses_nothing_and_ends_the_series_with_the_old_labels() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    let rule = json!({"target_label": "team", "replacement": "new"});
    bed.cut(&NAMES);
    for (index, name) in NAMES.into_iter().enumerate() {
        bed.nodes[index].stop();
        write_file(
            bed.file(name, "config.yml"),
            bed.config(json!({"relabel_configs": [rule]})),
        );
        bed.start(index);
        bed.wait_rounds(1);
    }
    bed.cut(&[]);
    bed.wait_all_arrived();
    bed.wait_series("x{team='new'}", TARGETS);
    bed.wait_series("x{team=''}", 0);
}

#[test]
fn a_node_that_is_killed_during_an_outage_and_returns_before_the_receiver_loses_nothing() {
    kill_during_outage(503, "c");
}

#[test]
fn a_rate_limit_counts_as_an_outage_when_a_node_is_killed() {
    kill_during_outage(429, "c");
}

#[test]
fn a_killed_node_may_return_with_its_disk_under_a_new_name() {
    kill_during_outage(503, "d");
}

fn kill_during_outage(status: u16, next_name: &str) {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    bed.status
        .store(status, std::sync::atomic::Ordering::SeqCst);
    bed.cut(&NAMES);
    bed.wait_rounds(3);
    // Only the scrapes up to here must survive; later ones may not be on disk when the node is
    // killed.
    let written = bed.scrapes();
    bed.wait_rounds(2);
    bed.nodes[2].kill();
    node::wait_shared(&bed.nodes[..2], TARGETS);
    let killed = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes[2].name = next_name.to_owned();
    bed.start(2);
    // By then nobody waits for the former name.
    bed.wait_rounds(if next_name == "c" { 1 } else { 12 });
    bed.cut(&["c"]);
    bed.wait_rounds(2);
    bed.cut(&[]);
    bed.wait_arrived(0..written);
    bed.wait_arrived(killed..bed.scrapes());
}

#[test]
fn a_killed_node_that_is_restarted_soon_sends_its_last_samples_although_the_receiver_works() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    bed.cut(&["c"]);
    bed.wait_rounds(1);
    let written = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes[2].kill();
    bed.cut(&[]);
    node::wait_shared(&bed.nodes[..2], TARGETS);
    let killed = bed.scrapes();
    bed.wait_rounds(2);
    bed.start(2);
    bed.wait_arrived(0..written);
    bed.wait_arrived(killed..bed.scrapes());
}

#[test]
fn all_nodes_may_restart_during_an_outage() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    bed.cut(&NAMES);
    bed.wait_rounds(3);
    // A stop cancels the scrapes that are running.
    let written = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes
        .iter_mut()
        .for_each(|node| node.signal(libc::SIGTERM));
    bed.nodes.iter_mut().for_each(node::Node::wait_stopped);
    (0..2).for_each(|index| bed.spawn(index));
    node::wait_shared(&bed.nodes[..2], TARGETS);
    bed.wait_rounds(2);
    let restarted = bed.scrapes();
    bed.start(2);
    bed.wait_rounds(1);
    bed.cut(&["c"]);
    bed.wait_rounds(3);
    bed.cut(&[]);
    bed.wait_arrived(0..written);
    bed.wait_arrived(restarted..bed.scrapes());
}

#[test]
fn a_log_without_records_moves_if_targets_have_passed_through_it() {
    let Some(mut bed) = Bed::new() else { return };
    bed.cut(&NAMES);
    bed.start(0);
    bed.wait_rounds(2);
    let written = bed.scrapes();
    bed.wait_rounds(1);
    let seldom = bed.config(json!({"scrape_interval": "300d", "scrape_timeout": "1s"}));
    bed.nodes[0].reload(&seldom);
    for index in [1, 2] {
        write_file(bed.file(NAMES[index], "config.yml"), &seldom);
        bed.start(index);
        node::wait_shared(&bed.nodes, TARGETS);
    }
    bed.nodes[1].stop();
    let adopted = || {
        let of = |at: usize| bed.nodes[at].metric("ringscrape_cluster_adopted_logs", &[]);
        of(0) + of(2)
    };
    assert_eq!(adopted(), 1.0);
    bed.cut(&[]);
    bed.wait_arrived(0..written);
    wait::until_true("the log is deleted", LIMIT, || adopted() == 0.0);
}

#[test]
fn a_new_node_may_be_the_first_after_all_have_stopped_in_an_outage() {
    found_anew(false);
}

#[test]
fn a_new_first_node_may_restart_before_the_others_return() {
    found_anew(true);
}

fn found_anew(restarts: bool) {
    let Some(mut bed) = Bed::new() else {
        return;
    };
    bed.cut(&NAMES);
    bed.start(0);
    bed.wait_rounds(3);
    // A stop cancels the scrapes that are running.
    let written = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes[0].signal(libc::SIGTERM);
    bed.nodes[0].wait_stopped();
    let mut first_run = bed.scrapes()..bed.scrapes();
    if restarts {
        bed.start(1);
        bed.wait_rounds(3);
        first_run.end = bed.scrapes();
        bed.wait_rounds(1);
        bed.nodes[1].signal(libc::SIGTERM);
        bed.nodes[1].wait_stopped();
    }
    let stopped = bed.scrapes();
    bed.start(1);
    bed.wait_rounds(6);
    bed.start(0);
    bed.wait_rounds(1);
    bed.cut(&["a"]);
    bed.wait_rounds(4);
    bed.cut(&[]);
    bed.wait_arrived(0..written);
    bed.wait_arrived(first_run);
    bed.wait_arrived(stopped..bed.scrapes());
    let unaccounted = "ringscrape_remote_storage_unaccounted_samples";
    assert_eq!(bed.nodes[1].metric(unaccounted, &[]), 0.0);
}

/// Restarts the nodes in turn with empty disks, and with `from` replaced in their configuration.
/// Only restarted nodes reach the receiver.
fn repair_by_rollout(from: &str, to: &str) {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    let config = bed.config(json!({}));
    assert_contains(&config, from);
    bed.cut(&NAMES);
    bed.wait_rounds(2);
    for (index, name) in NAMES.into_iter().enumerate() {
        bed.nodes[index].stop();
        std::fs::remove_dir_all(bed.file(name, "data")).expect("the disk can be emptied");
        write_file(bed.file(name, "config.yml"), config.replace(from, to));
        bed.cut(&NAMES[index + 1..]);
        bed.start(index);
        bed.wait_rounds(1);
    }
    bed.wait_all_arrived();
}

#[test]
fn a_rollout_with_empty_disks_sends_the_backlog_with_the_new_token() {
    repair_by_rollout("credentials_file", "credentials");
}

#[test]
fn a_rollout_with_empty_disks_keeps_the_order_under_a_new_name() {
    repair_by_rollout(r#""main""#, r#""other""#);
}

#[test]
fn targets_that_get_new_urls_during_an_outage_stay_in_order() {
    let Some(bed) = Bed::running() else { return };
    bed.cut(&NAMES);
    bed.wait_rounds(3);
    bed.discover(&NAMES, 0..TARGETS, "new");
    bed.wait_rounds(4);
    bed.cut(&["c"]);
    bed.wait_rounds(2);
    bed.cut(&[]);
    bed.wait_all_arrived();
    bed.wait_series("x", TARGETS);
}

#[test]
fn a_node_in_a_crash_loop_counts_what_it_missed_and_gives_up_its_targets() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    for crashes in 1..=3 {
        bed.nodes[2].kill();
        if crashes == 1 {
            // Stay down long enough to miss scrapes, but not long enough to be declared dead.
            bed.wait_rounds(1);
        }
        bed.spawn(2);
        let has_recorded = || {
            let saved = std::fs::read(bed.file("c", "data/runs.json")).unwrap();
            let saved: serde_json::Value = serde_json::from_slice(&saved).unwrap();
            saved["crashes_ms"].as_array().unwrap().len() == crashes
        };
        wait::until_true("the crash is recorded", LIMIT, has_recorded);
        if crashes == 1 {
            // If the other nodes have taken over meanwhile, it is their metric that counts the
            // missed scrapes.
            let counted = |node: &node::Node| {
                node.metric("ringscrape_slots_missed_total", &["restart"])
                    + node.metric("ringscrape_takeover_missed_slots_total", &[])
            };
            wait::until_true("the gap is counted", LIMIT, || {
                bed.nodes.iter().any(|node| counted(node) > 0.0)
            });
        }
    }
    wait_taken_over(&bed);
    bed.wait_problem("c keeps crashing");
    node::wait_shared(&bed.nodes, TARGETS);
}

#[test]
fn targets_that_go_just_before_their_node_get_their_markers() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    bed.discover(&NAMES, 0..40, "old");
    bed.nodes[2].stop();
    bed.wait_series("x", 40);
}

#[test]
fn a_former_member_that_finds_no_peer_waits_before_it_founds_a_cluster() {
    let Some(mut bed) = Bed::running() else {
        return;
    };
    bed.nodes[2].stop();
    bed.nodes[..2].iter_mut().for_each(node::Node::kill);
    let began = std::time::Instant::now();
    bed.start(2);
    assert!(
        began.elapsed() > Duration::from_secs(25),
        "{:?}",
        began.elapsed()
    );
}

#[test]
fn wal_send_delivers_what_the_disk_of_a_stopped_node_holds() {
    let Some(mut bed) = Bed::new() else { return };
    bed.cut(&["a"]);
    bed.start(0);
    bed.wait_rounds(2);
    let send = |bed: &Bed, dir: &str, timeout: &str| {
        let timeout = format!("--timeout={timeout}");
        let words = ["wal", "send", dir, "--config.file=config.yml", &timeout];
        run(cli(&words).current_dir(bed.file("a", "")))
    };
    send(&bed, "data", "2s").expect_message(3, "in use");
    send(&bed, "other", "2s").expect_message(3, "cannot find a WAL");
    let scraped = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes[0].stop();
    assert_contains(&send(&bed, "data", "2s").expect(1).text(), "unsent");
    bed.cut(&[]);
    send(&bed, "data", "60s").expect(0);
    bed.wait_arrived(0..scraped);
}

#[test]
fn a_node_whose_disk_hangs_after_its_last_record_still_stops() {
    let dir = ringscrape_tests::files::temp_dir();
    let mut nodes = node::on_loopback(dir.path(), &["a"], "{}", &["--remote.flush-deadline=1s"]);
    // Opening a pipe blocks for as long as nobody reads it.
    std::fs::create_dir(dir.path().join("a/data")).unwrap();
    run(std::process::Command::new("mkfifo").arg(dir.path().join("a/data/runs.new"))).expect(0);
    let own = node::addresses(&nodes);
    nodes[0].start(&own);
    nodes[0].signal(libc::SIGTERM);
    let has_ended = || {
        nodes[0]
            .process()
            .log()
            .contains("ringscrape: cannot write")
    };
    wait::until_true("it gives up", LIMIT, has_ended);
}
