//! Installs the Helm chart in a `restricted` namespace of a real kube-apiserver. Checks that its
//! pods are admitted, its RBAC role is sufficient and its configuration is valid.

use ringscrape_tests::command::{cli, command_in, run};
use ringscrape_tests::files::write_file;

use super::*;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/deploy/helm");

pub(super) fn check_chart(dir: &Path) {
    if debian::program("helm", "kubernetes-helm").is_none() {
        return;
    }
    kubectl(dir, "create namespace chart", "");
    kubectl(
        dir,
        "label namespace chart pod-security.kubernetes.io/enforce=restricted",
        "",
    );
    for kind in ["StatefulSet", "DaemonSet"] {
        let name = install(dir, kind);
        let mut pod = get(dir, &format!("{name} {name}"))["spec"]["template"].take();
        pod["apiVersion"] = "v1".into();
        pod["kind"] = "Pod".into();
        pod["metadata"]["name"] = name.as_str().into();
        // Add the volume claim by hand, since no StatefulSet controller is running.
        if let ("StatefulSet", Some(volumes)) = (kind, pod["spec"]["volumes"].as_array_mut()) {
            volumes.push(json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}}));
        }
        assert_eq!(refusal(dir, &pod), "");
        pod["spec"]["securityContext"]["seccompProfile"]["type"] = "Unconfined".into();
        assert!(refusal(dir, &pod).contains("violates PodSecurity"));

        let config = get(dir, &format!("configmap {name}"));
        let text = config["data"]["ringscrape.yml"]
            .as_str()
            .expect("there is a file");
        write_file(dir.join("chart.yml"), text);
        let mut check = cli(&["check", "config", "--syntax-only", "chart.yml"]);
        run(check.current_dir(dir).env("NODE_NAME", "a")).expect(0);
    }
    let as_agent = "--as=system:serviceaccount:chart:statefulset";
    let read = "nodes,pods,services,endpoints,endpointslices,ingresses,namespaces,replicasets,jobs";
    kubectl(dir, &format!("{as_agent} get -A {read},podmonitors"), "");
    assert!(!kubectl(dir, &format!("{as_agent} auth can-i --list"), "").contains("secrets"));

    let key = || get(dir, "secret statefulset-key")["data"].take();
    let before = key();
    install(dir, "StatefulSet");
    assert_eq!(key(), before, "an upgrade keeps the cluster's key");
}

/// Installs or upgrades a release named after the workload `kind`, and returns that name.
fn install(dir: &Path, kind: &str) -> String {
    let name = kind.to_lowercase();
    let line = format!(
        "helm --kubeconfig=admin -n chart upgrade --install {name} --set kind={kind} \
         --set image=ringscrape,jobs.monitors=true,secrets={{receiver}} \
         --set config.remote_write[0].url=https://receiver.example/api/v1/write"
    );
    run(command_in(dir, &line).arg(CHART)).expect(0);
    name
}

fn get(dir: &Path, object: &str) -> Value {
    serde_json::from_str(&kubectl(dir, &format!("-n chart get -o json {object}"), ""))
        .expect("it is JSON")
}

/// The server's error for a dry-run creation of `pod`; empty if the pod is admitted.
fn refusal(dir: &Path, pod: &Value) -> String {
    write_file(dir.join("pod"), pod.to_string());
    let line = "kubectl --kubeconfig=admin -n chart create --dry-run=server -f pod";
    run(&mut command_in(dir, line)).stderr
}
