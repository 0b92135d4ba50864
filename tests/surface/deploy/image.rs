//! Runs the image under a real Docker engine with its default seccomp profile and a read-only root.

use std::time::Duration;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::isolation::{isolated, shell, try_shell};
use ringscrape_tests::wait;

use super::{IMAGE, image_archive};

const LIMIT: Duration = Duration::from_secs(120);
const START: &str = r#"echo '{"deprecated-key-path": "/run/key.json"}' >daemon.json
    dockerd --config-file daemon.json --data-root /run/docker-data --storage-driver vfs \
        --bridge none --iptables=false --default-ulimit nofile=8192:8192 >docker.log 2>&1 &"#;
const RUN: &str =
    "docker run --pull never --read-only --cap-drop ALL --security-opt no-new-privileges";

#[test]
#[ignore = "runs with --deep"]
fn the_image_verifies_the_demo_and_keeps_its_log_in_a_volume() {
    if image_archive(&[("dockerd", "docker.io")]).is_none() {
        return;
    }
    isolated(|| {
        shell(START);
        wait::until_true("Docker answers", LIMIT, || {
            try_shell("docker version").is_ok()
        });
        shell(r#"docker load --input "$RINGSCRAPE_TEST_IMAGE""#);

        let demo = "demo --targets 50 --duration 15s";
        let printed = shell(&format!("{RUN} --rm --network none {IMAGE} {demo} 2>&1"));
        assert_contains(&printed, " samples, 0 gaps, 0 duplicates, 0 wrong values");
        assert!(!printed.contains("verified: 0 "), "{printed}");

        let start = format!("{RUN} --detach --name agent --network host -v log:/data {IMAGE}");
        shell(&start);
        wait::until_true("the container is ready", LIMIT, || {
            try_shell("docker exec agent ringscrape check ready").is_ok()
        });
        let status = shell("cat /proc/$(docker inspect --format '{{.State.Pid}}' agent)/status");
        assert_contains(&status, "Uid:\t65534\t");
        assert_contains(&status, "Seccomp:\t2");
        let authorities = shell("docker cp agent:/etc/ssl/certs/ca-certificates.crt - | tar -xO");
        assert_contains(&authorities, "BEGIN CERTIFICATE");
        shell("docker stop --time 60 agent");
        assert_eq!(shell("docker wait agent").trim(), "0");
        shell(&format!(
            "{RUN} --rm --network none -v log:/data {IMAGE} wal verify /data"
        ));
    });
}
