//! Upgrades releases of the earlier charts on a real kubelet, alone and as subcharts.

use std::time::Duration;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::files::write_file;
use ringscrape_tests::isolation::{isolated, shell};
use ringscrape_tests::wait;
use serde_json::{Value, json};

use super::node::{self, administer};
use super::{CHART, IMAGE, image_archive};

const RELEASES: [&str; 4] = ["0b7c0af", "f3ba5ddf", "66294411", "5105ec7c"];

#[test]
#[ignore = "runs with --deep"]
fn earlier_releases_upgrade_with_their_values_and_a_subchart_runs_in_its_zone() {
    if image_archive(&[&node::PROGRAMS[..], &[("helm", "kubernetes-helm")]].concat()).is_none() {
        return;
    }
    isolated(|| {
        node::start();
        write_file("values.json", values().to_string());
        for commit in RELEASES {
            check_upgrade(commit, "from", "replicas=1");
            // Without the operator's definitions, a pod would wait for its monitors.
            check_upgrade(commit, "monitors", "replicas=0,jobs.monitors=true");
        }
        check_subcharts();
    });
}

fn values() -> Value {
    json!({
        "image": IMAGE,
        "replicas": 1,
        "shards": 1,
        "resources": {"requests": {"cpu": "10m"}},
        "config": {"remote_write": [{"url": "http://127.0.0.1:1/write"}]},
    })
}

/// Each release needs a name of its own, because objects may outlast `helm uninstall`.
fn check_upgrade(commit: &str, prefix: &str, settings: &str) {
    let name = format!("{prefix}-{commit}");
    administer(&format!(
        "mkdir -p {commit}
         git -C {CHART}/.. archive {commit} helm monitoring | tar -xC {commit}
         helm install {name} {commit}/helm --values values.json --set {settings}"
    ));
    let kept = || {
        administer(&format!(
            "kubectl rollout status --timeout=5m statefulset/{name} >&2
             kubectl get configmap/{name} secret/{name}-key --output 'jsonpath={{..data}}'
             kubectl get statefulset/{name} --output 'jsonpath={{..securityContext}}'"
        ))
    };
    let before = kept();
    for round in ["first", "second"] {
        administer(&format!(
            "helm upgrade {name} {CHART} --reuse-values --set podLabels.upgrade={round}"
        ));
        assert_eq!(kept(), before);
    }
    // `helm uninstall --wait` sometimes fails at once, because an object is still terminating.
    administer(&format!(
        "helm uninstall {name}
         kubectl delete --ignore-not-found pod/{name}-0"
    ));
}

/// A subchart that runs keeps its name. A new one has a name of its own.
fn check_subcharts() {
    let mut new = values();
    new["image"] = json!({"repository": "localhost/ringscrape"});
    new["web"] = json!({"externalUrl": "https://monitoring.example/agent"});
    (new["cluster"], new["storage"]) = (json!({"zoneAware": true}), json!({"persistent": false}));
    shell("mkdir -p parent/charts");
    write_file(
        "parent/Chart.yaml",
        "{apiVersion: v2, name: parent, version: 1.0.0}",
    );
    write_file("old.json", json!({"ringscrape": values()}).to_string());
    write_file("new.json", json!({"ringscrape": new}).to_string());
    let names = administer(&format!(
        "exec 3>&1 >&2
         kubectl label node node-a topology.kubernetes.io/zone=north
         cp -rL {}/helm parent/charts/ringscrape
         helm install old parent --values old.json --set ringscrape.replicas=0
         rm -r parent/charts/ringscrape
         cp -rL {CHART} parent/charts/ringscrape
         helm upgrade old parent --reuse-values
         helm install new parent --values new.json
         kubectl rollout status --timeout=5m statefulset/new-ringscrape
         kubectl get statefulsets --output 'jsonpath={{.items[*].metadata.name}}' >&3",
        RELEASES[1]
    ));
    assert_eq!(names, "new-ringscrape old");
    let rendered = administer("helm template old parent --values old.json");
    assert!(!rendered.contains("name: old-ringscrape\n"), "{rendered}");
    let ask = |line: &str| {
        administer(&format!(
            "kubectl exec new-ringscrape-0 -- ringscrape {line} --address=127.0.0.1:9095/agent || :"
        ))
    };
    assert_contains(&ask("cluster status"), " north ");
    for job in ["pods", "kubelet"] {
        let steps = || ask(&format!("explain --job={job} --state=active --output=json"));
        wait::until(
            "the target has a zone",
            Duration::from_secs(120),
            steps,
            || steps().contains(r#""__zone__": "north""#).then_some(()),
        );
    }
}
