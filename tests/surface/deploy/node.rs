//! A real Kubernetes cluster of one node, for tests that run in namespaces of their own.

use std::path::Path;

use ringscrape_tests::certificates::Authority;
use ringscrape_tests::isolation::shell;

/// The node's address, which its pods can reach.
pub(super) const ADDRESS: &str = "198.51.100.1";

/// The programs that `node.sh` runs, with their packages.
pub(super) const PROGRAMS: [(&str, &str); 6] = [
    ("kubelet", "kubernetes-node"),
    ("kube-apiserver", "kubernetes-server"),
    ("etcd", "etcd-server"),
    ("containerd", "containerd"),
    ("/usr/lib/cni/bridge", "containernetworking-plugins"),
    ("coredns", "coredns"),
];

/// Starts the cluster in the working directory, and waits until it can run pods.
pub(super) fn start() {
    let authority = Authority::new(Path::new("."), "ca");
    let names = format!("IP:{ADDRESS},IP:203.0.113.1,DNS:kubernetes");
    authority.issue("server", "/CN=server", &names);
    authority.issue("admin", "/O=system:masters/CN=admin", "DNS:admin");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/surface/deploy/node.sh");
    shell(&format!("HOME=$PWD sh {script} >node.log 2>&1"));
}

/// Runs a script whose `kubectl` and `helm` use the cluster.
#[track_caller]
pub(super) fn administer(script: &str) -> String {
    shell(&format!("export HOME=$PWD KUBECONFIG=admin\n{script}"))
}
