//! Runs the shell blocks of the cluster tutorial as they are written.

use ringscrape_tests::command::{assert_contains, command_in, run};
use ringscrape_tests::engine::ringscrape;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::{debian, net};

#[test]
#[ignore = "runs with --deep"]
fn the_tutorial_leads_to_three_nodes_that_send_to_prometheus() {
    if ["prometheus", "curl"]
        .iter()
        .any(|name| debian::program(name, name).is_none())
    {
        return;
    }
    let blocks: String = include_str!("../../engine/docs/cluster-tutorial.md")
        .split("```")
        .filter_map(|block| block.strip_prefix("sh\n"))
        .collect();
    // The tutorial's ports are fixed, so the test uses a loopback address of its own to avoid
    // conflicts.
    let [high, low] = net::free_address().port().to_be_bytes();
    let blocks = blocks.replace("127.0.0.1", &format!("127.{high}.{low}.1"));
    let script = format!("trap 'kill $(jobs -p) || true; wait' EXIT\n{blocks}");
    let dir = temp_dir();
    let built = dir.path().join("target/release");
    std::fs::create_dir_all(&built).unwrap();
    std::os::unix::fs::symlink(ringscrape(), built.join("ringscrape")).unwrap();

    let mut bash = command_in(dir.path(), "bash -e -c");
    let printed = run(bash.arg(script).env("TMPDIR", dir.path()))
        .expect(0)
        .stdout;
    for wanted in ["\"30\"]", "node-1", "node-2", "node-3"] {
        assert_contains(&printed, wanted);
    }
}
