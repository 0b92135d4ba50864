//! Runs the runbook's commands for a pod's volume on a real kubelet, as they are written.

use std::path::Path;
use std::time::Duration;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::isolation::isolated;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::wait;

use super::node::{self, administer};
use super::{CHART, IMAGE, image_archive};

const ROLLOUT: &str = "kubectl rollout status --timeout=5m statefulset/ringscrape";

fn wait_for_output(script: &str, part: &str) {
    let output = || administer(script);
    wait::until(part, Duration::from_secs(300), output, || {
        std::thread::sleep(Duration::from_secs(2));
        output().contains(part).then_some(())
    });
}

#[test]
#[ignore = "runs with --deep"]
fn a_backlog_is_sent_from_the_volume_of_a_pod() {
    let others = [
        ("helm", "kubernetes-helm"),
        ("prometheus", "prometheus"),
        ("jq", "jq"),
    ];
    if image_archive(&[&node::PROGRAMS[..], &others].concat()).is_none() {
        return;
    }
    isolated(|| {
        let manual =
            include_str!("../../../engine/docs/runbooks.md").replace("POD", "ringscrape-0");
        let (_, section) = manual.split_once("### Working on a pod's volume").unwrap();
        let mut blocks = section
            .split("\n\n")
            .filter(|block| block.starts_with("    "));
        let [save, stop, send, finish, restore] = [(); 5].map(|()| blocks.next().unwrap());
        node::start();
        let address = format!("{}:9090", node::ADDRESS);
        administer(&format!(
            "helm install ringscrape {CHART} --set image={IMAGE},imagePullPolicy=Never,replicas=1 \
                 --set 'rbac.namespaces={{default}},dashboard.enabled=true' \
                 --set config.global.scrape_interval=3s \
                 --set 'config.remote_write[0].url=http://{address}/api/v1/write'
             {ROLLOUT}"
        ));
        let status = "kubectl exec ringscrape-0 -- ringscrape cluster status";
        wait_for_output(status, "the backlog of");
        administer("kubectl exec ringscrape-0 -- ringscrape wal stats /data");
        administer(&format!("{save}\n{stop}"));

        let receiver = Prometheus::start_on(address.parse().unwrap(), Path::new("/dev/null"), &[]);
        let run = |script: &str| {
            administer(script);
            wait_for_output("kubectl get pod ringscrape-wal", "Completed");
            administer(finish)
        };
        run(send);
        assert!(receiver.unwrap().samples("ringscrape_build_info[1h]").len() >= 3);
        let words = send.split('\'').nth(1).unwrap();
        let cut = run(&send.replace(words, "wal cut --before 1s --yes /data"));
        assert_contains(&cut, "shard-");
        administer(&format!(
            "{restore}
             helm upgrade ringscrape {CHART} --reuse-values --set podLabels.revision=second,shards=1
             {ROLLOUT}"
        ));
    });
}
