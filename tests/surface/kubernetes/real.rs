//! Tests against a real kube-apiserver with etcd: compares targets with Prometheus, and covers the
//! documented RBAC rules, a custom resource and an API server restart.

mod chart;
mod load;

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ringscrape_tests::certificates::Authority;
use ringscrape_tests::command::{command_in, run};
use ringscrape_tests::engine::ringscrape;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::kubernetes::usual_jobs;
use ringscrape_tests::process::Process;
use ringscrape_tests::{debian, net};
use serde_json::json;

use super::access::{check, kubeconfig};
use super::*;

/// Runs `kubectl` until it succeeds, as the server may still be starting. `input` is written to the
/// file `in`.
fn kubectl(dir: &Path, arguments: &str, input: &str) -> String {
    write_file(dir.join("in"), input);
    let line = format!("kubectl --kubeconfig=admin {arguments}");
    let call = || run(&mut command_in(dir, &line));
    let error = || call().stderr;
    wait::until(arguments, LIMIT, error, || {
        std::thread::sleep(Duration::from_millis(500));
        let output = call();
        (output.code == Some(0)).then_some(output.stdout)
    })
}

const APPLY: &str = "apply --server-side --force-conflicts --validate=false -f in";

fn create(dir: &Path, mut objects: Vec<Value>) {
    for metadata in objects
        .iter_mut()
        .filter_map(|object| object["metadata"].as_object_mut())
    {
        metadata.remove("uid");
    }
    let list =
        |items: &[Value]| json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string();
    // `apply` refuses a node with two addresses of one type.
    let nodes: Vec<_> = objects
        .extract_if(.., |object| object["kind"] == "Node")
        .collect();
    kubectl(dir, "create --validate=false -f in", &list(&nodes));
    kubectl(dir, APPLY, &list(&objects));
    objects.retain(|object| object["kind"] == "Pod");
    kubectl(
        dir,
        &format!("{APPLY} --subresource=status"),
        &list(&objects),
    );
}

const DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: podmonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: PodMonitor, plural: podmonitors}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

/// Creates the service account `shop/agent` with the documented ClusterRole, and returns its token.
fn service_account(dir: &Path) -> String {
    let manual = include_str!("../../../engine/docs/kubernetes.md");
    let role = manual
        .split("```")
        .find(|block| block.contains("kind: ClusterRole"));
    kubectl(
        dir,
        APPLY,
        role.expect("the manual has a role")
            .trim_start_matches("yaml"),
    );
    kubectl(dir, "-n shop create serviceaccount agent", "");
    kubectl(
        dir,
        "create clusterrolebinding agent --clusterrole=ringscrape --serviceaccount=shop:agent",
        "",
    );
    kubectl(dir, "-n shop create token agent", "")
        .trim()
        .to_owned()
}

/// Runs the program as in a pod, with `token`, `ca.crt` and `namespace` in a private mount.
fn check_in_cluster(dir: &Path, port: u16, proxy: &ApiServer) {
    if !command_in(dir, "unshare --mount true")
        .status()
        .is_ok_and(|status| status.success())
    {
        return eprintln!(
            "skipped by the kernel: in-cluster credentials need the right to make mount namespaces"
        );
    }
    let script = "d=/var/run/secrets/kubernetes.io/serviceaccount; mount -t tmpfs none /var/run && \
                  mkdir -p $d && cp token ca.crt $d && echo batch >$d/namespace && exec \"$@\"";
    let mut pod = command_in(dir, "unshare --mount sh -c");
    pod.args([script, "sh"]).arg(ringscrape());
    pod.env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        .env("KUBERNETES_SERVICE_PORT", port.to_string());
    let found = check(
        &mut pod,
        &job("j", "role: pod, namespaces: {own_namespace: true}", proxy),
    );
    assert!(
        found.contains("report-1-x") && !found.contains("web-1"),
        "{found}"
    );
}

/// A kube-apiserver with its etcd. [`kubectl`] reaches it through the kubeconfig `admin`.
struct RealServer {
    process: Process,
    _etcd: Process,
    line: String,
    port: u16,
    cluster_keys: Value,
    /// The `kubeconfig_file` setting for the administrator.
    as_admin: String,
}

impl RealServer {
    /// Starts it in `dir` with more `flags`. Returns `None` if a program is missing.
    fn start(dir: &Path, flags: &str) -> Option<Self> {
        let programs = [
            ("kube-apiserver", "kubernetes-server"),
            ("kubectl", "kubernetes-client"),
            ("etcd", "etcd-server"),
        ];
        if programs
            .iter()
            .any(|(name, package)| debian::program(name, package).is_none())
        {
            return None;
        }
        let [etcd, peer, address] = [(); 3].map(|()| net::free_address());
        let authority = Authority::new(dir, "cluster");
        std::fs::copy(authority.file(), dir.join("ca.crt")).expect("the authority is copied");
        let server = authority.issue("server", "/CN=server", "IP:127.0.0.1");
        let admin = authority.issue("admin", "/O=system:masters/CN=admin", "DNS:admin.example");
        let line = format!(
            "etcd --listen-client-urls=http://{etcd} --advertise-client-urls=http://{etcd} \
             --listen-peer-urls=http://{peer}"
        );
        let etcd_process = Process::spawn("etcd", &mut command_in(dir, &line));
        let certificate = server.certificate.display();
        let key = server.key.display();
        let port = address.port();
        let line = format!(
            "kube-apiserver --etcd-servers=http://{etcd} --bind-address=127.0.0.1 --secure-port={port} \
             --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --client-ca-file=ca.crt \
             --tls-cert-file={certificate} --tls-private-key-file={key} --authorization-mode=RBAC \
             --service-account-key-file={certificate} --service-account-signing-key-file={key} \
             --service-account-issuer=https://{address} --service-cluster-ip-range=198.51.100.0/24 \
             --disable-admission-plugins=ServiceAccount {flags}"
        );
        let line = line.trim_end().to_owned();
        let process = Process::spawn("kube-apiserver", &mut command_in(dir, &line));
        let cluster_keys =
            json!({"server": format!("https://{address}"), "certificate-authority": "ca.crt"});
        let key_data = BASE64_STANDARD.encode(std::fs::read(admin.key).expect("the key is read"));
        let user = json!({"client-certificate": admin.certificate, "client-key-data": key_data});
        let as_admin = kubeconfig(&dir.join("admin"), cluster_keys.clone(), user);
        kubectl(dir, "get --raw /readyz", "");
        Some(Self {
            process,
            _etcd: etcd_process,
            line,
            port,
            cluster_keys,
            as_admin,
        })
    }

    /// Starts it again after it was killed.
    fn restart(&mut self, dir: &Path) {
        self.process = Process::spawn("kube-apiserver", &mut command_in(dir, &self.line));
    }

    /// Creates the agent's service account, and returns the `kubeconfig_file` setting for it.
    fn agent_access(&self, dir: &Path) -> String {
        write_file(dir.join("token"), service_account(dir));
        let user = json!({"tokenFile": "token"});
        kubeconfig(&dir.join("agent"), self.cluster_keys.clone(), user)
    }
}

#[test]
#[ignore = "runs with --deep"]
fn a_real_api_server_gives_the_targets_that_prometheus_finds_also_after_a_restart() {
    let Some(prometheus) = Prometheus::find() else {
        return debian::skip("there is no Prometheus with Kubernetes discovery");
    };
    let folder = temp_dir();
    let proxy = ApiServer::start(&[]);
    let dir = folder.path();
    let Some(mut server) = RealServer::start(dir, "") else {
        return;
    };
    let as_admin = server.as_admin.clone();
    kubectl(dir, APPLY, DEFINITION);
    let token = json!({"name": "own", "key": "token"});
    let endpoint = json!({"port": "dns", "proxyUrl": proxy.url(), "bearerTokenSecret": token});
    let monitor = monitors::object(
        "PodMonitor",
        "m",
        json!({"podMetricsEndpoints": [endpoint]}),
    );
    create(
        dir,
        [
            cluster(),
            vec![monitors::secret("shop", "own", "sesame"), monitor],
        ]
        .concat(),
    );
    let as_agent = server.agent_access(dir);

    let jobs = match prometheus.is_version_2 {
        true => usual_jobs(&as_admin, &proxy.url()),
        false => roles::compared_jobs(&as_admin, &proxy),
    };
    let ours = Agent::start(&jobs);
    let theirs = Agent::prometheus(&prometheus, &jobs);
    let attached = job(
        "j",
        &format!("role: pod, {}, {as_agent}", roles::ATTACH_ALL),
        &proxy,
    );
    let limited = Agent::start(&format!("{attached}kubernetes_monitors: {{{as_agent}}}"));
    roles::expect_summary(&ours, &|| roles::summary(&theirs));
    limited.expect("j", "pod_cronjob_name", "report");
    limited.expect("podMonitor/shop/m/0", "pod_name", "web-2");
    limited.expect_error("CustomResourceDefinition");
    check_in_cluster(dir, server.port, &proxy);

    server.process.kill();
    ours.expect_error("cannot watch");
    assert_eq!(ours.values("annotated-pods", "pod_name"), "web-1 web-2");
    server.restart(dir);
    kubectl(dir, "-n shop annotate pod web-1 prometheus.io/scrape-", "");
    ours.expect("annotated-pods", "pod_name", "web-2");
    ours.expect_no_error();
    kubectl(dir, "label --overwrite namespace shop team=support", "");
    limited.expect("j", "namespace_label_team", "support");
    chart::check_chart(dir);
}
