//! Tests that upgrades and rollbacks during an outage lose no sample.

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::files::write_file;
use ringscrape_tests::{debian, node, wait};
use serde_json::{Value, json};

use super::bed::{Bed, LIMIT, NAMES, TARGETS};

/// Nodes of the release that are not started yet, and make a tenant of each target.
fn released() -> Option<Bed> {
    let program = debian::released("f3ba5ddf")?;
    let mut bed = Bed::new()?;
    let mut config: Value = serde_json::from_str(&bed.config(json!({}))).ok()?;
    config["remote_write"][0]["tenant"] = json!({"label": "instance"});
    for (index, name) in NAMES.into_iter().enumerate() {
        write_file(bed.file(name, "config.yml"), config.to_string());
        bed.nodes[index].set_program(Some(program.clone()));
    }
    Some(bed)
}

#[test]
#[ignore = "needs a build of that release"]
fn a_cluster_of_f3ba5ddf_is_upgraded_node_by_node_during_an_outage() {
    let Some(mut bed) = released() else {
        return;
    };
    (0..NAMES.len()).for_each(|index| bed.start(index));
    node::wait_shared(&bed.nodes, TARGETS);
    bed.wait_rounds(2);
    bed.cut(&NAMES);
    for index in 0..NAMES.len() {
        bed.wait_rounds(2);
        bed.nodes[index].stop();
        bed.nodes[index].set_program(None);
        bed.start(index);
    }
    bed.wait_rounds(2);
    bed.cut(&[]);
    bed.wait_all_arrived();
}

#[test]
#[ignore = "needs a build of that release"]
fn the_storage_of_f3ba5ddf_opens_with_tenants_fences_adopted_and_former_logs() {
    let Some(mut bed) = released() else {
        return;
    };
    // A stop of the only node cancels the scrapes that are running, so only those are left out.
    let mut written = Vec::new();
    let mut stop = |bed: &mut Bed, from| {
        bed.wait_rounds(2);
        written.push(from..bed.scrapes());
        bed.wait_rounds(1);
        bed.nodes[0].stop();
        bed.scrapes()
    };
    bed.nodes[0].set_shards(2);
    bed.start(0);
    bed.wait_rounds(2);
    bed.cut(&NAMES);
    let stopped = stop(&mut bed, 0);
    bed.nodes[0].set_shards(3);
    bed.start(0);
    // The release keeps its WAL if a step of the copying takes 8 s, as it can on a busy machine.
    let is_adopted = (0..2).any(|_| {
        bed.start(1);
        node::wait_shared(&bed.nodes[..2], TARGETS);
        bed.wait_rounds(2);
        bed.nodes[1].stop();
        let log = bed.nodes[0].process().log();
        log.contains("adopted the unsent log of a stopping node")
    });
    assert!(is_adopted, "the release has not moved its WAL");
    let stopped = stop(&mut bed, stopped);
    for folder in ["data/adopted", "data/wal/former-000001"] {
        assert!(bed.file("a", folder).read_dir().unwrap().count() > 0);
    }
    let fences = std::fs::read_to_string(bed.file("a", "data/handovers.json")).unwrap();
    assert!(fences.contains("targets"), "{fences}");
    bed.nodes[0].set_program(None);
    bed.start(0);
    bed.wait_rounds(2);
    bed.cut(&[]);
    written.push(stopped..bed.scrapes());
    written.into_iter().for_each(|some| bed.wait_arrived(some));
}

/// Its return changes the keys of all targets a few seconds before it gets its share, so some are
/// handed to a node that never scrapes them.
#[test]
#[ignore = "needs a build of that release"]
fn a_node_of_0b7c0af_waits_for_the_targets_that_it_gets_through_another_node() {
    let Some((program, mut bed)) = debian::released("0b7c0af").zip(Bed::new()) else {
        return;
    };
    for name in NAMES {
        let config = bed.config(json!({"scrape_interval": "8s"}));
        write_file(bed.file(name, "config.yml"), config);
    }
    (1..NAMES.len()).for_each(|index| bed.start(index));
    node::wait_shared(&bed.nodes[1..], TARGETS);
    bed.cut(&NAMES[1..]);
    bed.wait_rounds(1);
    bed.nodes[0].set_program(Some(program));
    bed.start(0);
    node::wait_shared(&bed.nodes, TARGETS);
    bed.wait_rounds(2);
    for cut in [&NAMES[2..], &[]] {
        bed.cut(cut);
        bed.wait_rounds(1);
    }
    bed.wait_all_arrived();
}

fn stamped_page(number: u64) -> String {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("x {number} {0}\ny 0 {0}\n", now.as_millis())
}

fn stop_with(bed: &mut Bed, index: usize, outcome: &str) {
    bed.wait_rounds(2);
    bed.nodes[index].signal(libc::SIGTERM);
    bed.nodes[index].process().wait_for_log(outcome);
    bed.nodes[index].wait_stopped();
}

#[test]
#[ignore = "needs a build of that release"]
fn a_wal_with_explicit_timestamps_moves_to_f3ba5ddf() {
    let Some((program, mut bed)) = debian::released("f3ba5ddf").zip(Bed::exposing(stamped_page))
    else {
        return;
    };
    bed.nodes[0].set_program(Some(program));
    (0..NAMES.len()).for_each(|index| bed.start(index));
    node::wait_shared(&bed.nodes, TARGETS);
    bed.cut(&NAMES);
    for index in [2, 1] {
        stop_with(&mut bed, index, "another node has adopted");
    }
    bed.cut(&[]);
    bed.wait_all_arrived();
}

#[test]
#[ignore = "needs a build of that release"]
fn a_wal_with_shared_timestamps_stays_after_a_rollback() {
    let Some((program, mut bed)) = debian::released("f3ba5ddf").zip(Bed::exposing(stamped_page))
    else {
        return;
    };
    bed.cut(&NAMES);
    (1..NAMES.len()).for_each(|index| bed.start(index));
    node::wait_shared(&bed.nodes[1..], TARGETS);
    bed.wait_rounds(2);
    bed.nodes[0].set_program(Some(program));
    bed.start(0);
    node::wait_shared(&bed.nodes, TARGETS);
    stop_with(&mut bed, 2, "another node has adopted");
    stop_with(&mut bed, 1, "cannot read the explicit timestamps");
    bed.start(1);
    bed.cut(&[]);
    bed.wait_all_arrived();
}

/// Asserts that no alert on a loss would fire for this node.
fn assert_no_alarm(node: &node::Node) {
    for name in [
        "ringscrape_wal_lost_samples_total",
        "ringscrape_wal_damage_total",
        "ringscrape_wal_orphaned_samples",
        "ringscrape_remote_storage_samples_refused_total",
        "ringscrape_remote_storage_samples_doubtful_total",
        "ringscrape_remote_storage_unaccounted_samples",
        "ringscrape_cluster_stranded_samples",
    ] {
        assert_eq!(node.metric(name, &[]), 0.0, "{name} of {}", node.name);
    }
}

#[test]
#[ignore = "needs a build of that release"]
fn a_cluster_of_66294411_is_upgraded_and_rolled_back_during_an_outage_with_empty_disks() {
    upgrade_and_roll_back_in_outage("66294411");
}

#[test]
#[ignore = "needs a build of that release"]
fn a_cluster_of_5105ec7c_is_upgraded_and_rolled_back_during_an_outage_with_empty_disks() {
    upgrade_and_roll_back_in_outage("5105ec7c");
}

/// Stops a node so that peers have all its WALs. If the copying times out, as it can on a busy
/// machine, the node says to keep its disk and to start it again.
fn move_all_wals(bed: &mut Bed, index: usize) {
    for _ in 0..2 {
        bed.wait_rounds(2);
        bed.nodes[index].signal(libc::SIGTERM);
        bed.nodes[index].process().wait_for_log("INFO stopped");
        let log = bed.nodes[index].process().log();
        bed.nodes[index].wait_stopped();
        if !log.contains("keep this disk") {
            return assert_contains(&log, "another node has adopted");
        }
        eprintln!("{log}");
        bed.start(index);
        node::wait_shared(&bed.nodes, TARGETS);
    }
    panic!("{} has kept a WAL twice", NAMES[index]);
}

fn upgrade_and_roll_back_in_outage(commit: &str) {
    let Some((program, mut bed)) = debian::released(commit).zip(Bed::exposing(stamped_page)) else {
        return;
    };
    for index in 0..NAMES.len() {
        bed.nodes[index].set_program(Some(program.clone()));
        bed.start(index);
    }
    node::wait_shared(&bed.nodes, TARGETS);
    bed.wait_rounds(2);
    bed.cut(&NAMES);
    for program in [None, Some(program)] {
        for (index, name) in NAMES.into_iter().enumerate() {
            bed.nodes.iter().for_each(assert_no_alarm);
            move_all_wals(&mut bed, index);
            std::fs::remove_dir_all(bed.file(name, "data")).expect("the disk can be emptied");
            bed.nodes[index].set_program(program.clone());
            bed.start(index);
        }
    }
    bed.wait_rounds(2);
    bed.cut(&[]);
    bed.wait_all_arrived();
    // By then monitors have asked what became of each backlog.
    bed.wait_rounds(8);
    bed.nodes.iter().for_each(assert_no_alarm);
    let status = || bed.nodes[0].command(&["status"]).text();
    wait::until("no problem is left", LIMIT, status, || {
        (!status().contains("\n! ")).then_some(())
    });
}
