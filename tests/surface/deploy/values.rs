//! Renders the chart with Helm, and checks that each value takes effect or is refused by name.

use std::process::Command;

use ringscrape_tests::command::{Output, assert_contains, cli, run};
use ringscrape_tests::debian;
use ringscrape_tests::files::{temp_dir, write_file};

use super::CHART;

/// Renders the chart with `values`; `None` if Helm is missing.
fn render(values: &str, flags: &[&str]) -> Option<Output> {
    helm("template", values, flags)
}

fn helm(verb: &str, values: &str, flags: &[&str]) -> Option<Output> {
    let folder = temp_dir();
    let file = folder.path().join("values.yml");
    write_file(&file, values);
    let mut helm = Command::new(debian::program("helm", "kubernetes-helm")?);
    helm.args([verb, "agent", CHART, "--namespace=monitoring"]);
    helm.arg("--set=image=ringscrape,config.remote_write[0].url=http://receiver.example/write");
    Some(run(helm.args(flags).arg("--values").arg(file)))
}

/// The configuration file for `values`, after the program has checked it.
fn configuration(values: &str) -> Option<String> {
    let map = render(values, &["--show-only=templates/config.yaml"])?.expect(0);
    let (_, text) = map
        .stdout
        .split_once("ringscrape.yml: |\n")
        .expect("a file");
    let folder = temp_dir();
    write_file(folder.path().join("chart.yml"), text);
    let mut check = cli(&["check", "config", "--syntax-only", "chart.yml"]);
    run(check.current_dir(&folder).env("NODE_NAME", "a")).expect(0);
    Some(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
#[ignore = "runs with --deep"]
fn each_value_takes_effect() {
    #[rustfmt::skip]
    let cases = [
        ("{}", "--storage.retention-bytes=8589934592\n"),
        ("storage: {size: 5Gi}", "--storage.retention-bytes=4294967296\n"),
        ("storage: {retention: 1.5Gi}", "--storage.retention-bytes=1610612736\n"),
        ("storage: {retention: 2GB}", "--storage.retention-bytes=2147483648\n"),
        ("storage: {retention: 2G}", "--storage.retention-bytes=2000000000\n"),
        ("storage: {retention: 8000000000}", "--storage.retention-bytes=8000000000\n"),
        ("storage: {retention: 0}", "--storage.retention-bytes=0\n"),
        ("{}", "--cluster.wait-for-size=2\n"),
        ("{}", "--shards=2\n"),
        ("serviceAccount: {annotations: {role: writer}}", r#"{"role":"writer"}"#),
        ("serviceAccount: {create: false, name: own}", r#"serviceAccountName: "own""#),
        ("podLabels: {team: a}", r#""team":"a""#),
        ("podAnnotations: {prometheus.io/scrape: 'false'}", r#""prometheus.io/scrape":"false""#),
        ("priorityClassName: high", r#"priorityClassName: "high""#),
        ("affinity: {podAffinity: {}}", r#"affinity: {"podAffinity":{}}"#),
        ("podSecurityContext: {runAsUser: 7}", r#""runAsUser":7"#),
        ("securityContext: {procMount: Default}", r#""procMount":"Default""#),
        ("extraEnv: [{name: A, value: b}]", r#"- {"name":"A","value":"b"}"#),
        ("extraEnvFrom: [{secretRef: {name: a}}]", r#"envFrom: [{"secretRef""#),
        ("extraVolumes: [{name: a}]", r#"- {"name":"a"}"#),
        ("extraVolumeMounts: [{mountPath: /a}]", r#"- {"mountPath":"/a"}"#),
        ("initContainers: [{name: a}]", r#"initContainers: [{"name":"a"}]"#),
        ("extraContainers: [{name: a}]", r#"- {"name":"a"}"#),
        ("ingress: {enabled: true, hosts: [a.example]}", r#"host: "a.example""#),
        ("serviceMonitor: {enabled: true, labels: {release: a}}", r#""release":"a""#),
        ("prometheusRule: {enabled: true}", "alert: RingscrapeDown"),
        ("autoscaling: {enabled: true, maxReplicas: 7}", "maxReplicas: 7"),
        ("rbac: {secretNamespaces: [shop]}", r#"namespace: "shop""#),
        ("web: {enableBodies: true}", "--web.enable-bodies\n"),
        ("web: {enableRemoteWriteReceiver: true}", "--web.enable-remote-write-receiver\n"),
        ("web: {enableRemoteWriteReceiver: true, tenantHeader: T}", "receiver.tenant-header=T"),
        ("web: {enableForget: true}", "--web.enable-forget\n"),
        ("web: {configSecret: own}", r#"secretName: "own""#),
        ("{web: {configSecret: own}, serviceMonitor: {enabled: true}}", r#""port":"monitoring""#),
        ("{web: {configSecret: own}, networkPolicy: {monitoringFrom: [{a: b}]}}", r#"{"a":"b"}]"#),
        ("networkPolicy: {from: [{podSelector: {}}]}", r#"{"podSelector":{}}]"#),
        ("web: {config: {tls_server_config: {a: b}}}", "appProtocol: https}"),
        ("nameOverride: edge", "serviceName: agent-edge-cluster"),
        ("fullnameOverride: edge", "dns+edge-cluster."),
        ("commonLabels: {team: a}", r#""team":"a""#),
        ("{kind: DaemonSet, service: {type: NodePort}}", "type: NodePort"),
        ("hostNetwork: true", "dnsPolicy: ClusterFirstWithHostNet"),
        ("dnsConfig: {searches: [a]}", r#"dnsConfig: {"searches":["a"]}"#),
        ("extraObjects: [{kind: 'A{{ .Release.Name }}'}]", "kind: Aagent"),
        ("extraObjects: ['kind: B{{ .Release.Name }}']", "kind: Bagent"),
        ("storage: {persistent: false}", "{name: data, emptyDir"),
        ("web: {externalUrl: 'https://a.example/b/'}", "path: /b/-/ready"),
        ("web: {externalUrl: 'https://a.example/b', routePrefix: /}", "path: /-/ready"),
        ("web: {routePrefix: /b, configSecret: a}", "path: /-/ready"),
        ("{web: {routePrefix: b}, ingress: {enabled: true, hosts: [a]}}", r#"path: "/b""#),
        ("{web: {routePrefix: b}, serviceMonitor: {enabled: true}}", r#""path":"/b/metrics""#),
        ("extraArgs: ['--web.external-url=https://a.example/b']", "path: /b/-/healthy"),
        ("extraArgs: [--web.route-prefix, /b]", r#""prometheus.io/path":"/b/metrics""#),
        ("existingConfigMap: own", r#"configMap: {name: "own"}"#),
        ("updateStrategy: {type: OnDelete}", r#"updateStrategy: {"type":"OnDelete"}"#),
        ("livenessProbe: {failureThreshold: 33}", "failureThreshold: 33"),
        ("{kind: DaemonSet, storage: {hostPath: /wal}}", r#"hostPath: {path: "/wal""#),
        ("dashboard: {enabled: true}", r#"\"panels\""#),
        ("rbac: {namespaces: [shop]}", r#"namespace: "shop""#),
        ("autoscaling: {enabled: true, targetSamplesPerSecond: 2000000}", r#"Value: "2000000""#),
        ("prometheusRule: {enabled: true, runbookUrl: 'http://b'}", "http://b#a-lost-node"),
        ("{prometheusRule: {enabled: true}, web: {externalUrl: 'http://b/'}}", "//b/runbooks#"),
        ("configInSecret: true", "secretName: agent-config-file"),
    ];
    for (values, expected) in cases {
        let Some(rendered) = render(values, &[]) else {
            return;
        };
        assert_contains(&rendered.expect(0).stdout, expected);
    }
    for (values, absent) in [
        ("networkPolicy: {enabled: false}", "NetworkPolicy"),
        ("{kind: DaemonSet, web: {configSecret: a}}", "NetworkPolicy"),
        (
            "config: {remote_write: [{headers: {X-Scope-OrgID: a}}]}",
            "agent-config-file",
        ),
        ("storage: {persistent: false}", "volumeClaimTemplates"),
        (
            "podDisruptionBudget: {enabled: false}",
            "PodDisruptionBudget",
        ),
        ("existingConfigMap: own", "kind: ConfigMap"),
        ("rbac: {namespaces: [shop]}", "ClusterRole"),
        (
            "prometheusRule: {enabled: true, disabled: [RingscrapeDown]}",
            "RingscrapeDown",
        ),
        ("shards: null", "--shards"),
        ("replicas: 1", "--cluster.wait-for-size"),
        ("extraArgs: [--cluster.wait-for-size=3]", "wait-for-size=2"),
        ("autoscaling: {enabled: true}", " replicas:"),
        ("podSecurityContext: {runAsUser: null}", "runAsUser"),
        ("podLabels: {app.kubernetes.io/name: changed}", "changed"),
    ] {
        let rendered = render(values, &[]).unwrap().expect(0).stdout;
        assert!(!rendered.contains(absent), "{values}: {rendered}");
    }
    let expanded = render("storage: {retention: 80Gi}", &["--is-upgrade"]).unwrap();
    assert_contains(&expanded.expect(0).stdout, "retention-bytes=85899345920\n");
}

#[test]
#[ignore = "runs with --deep"]
fn wrong_values_are_refused_by_name() {
    for (values, named) in [
        ("replicaz: 5", "replicaz"),
        ("jobs: {kubelet: false}", "kubelet"),
        ("jobs: {settings: {node: {}}}", "node"),
        ("web: {config: {a: b}, configSecret: c}", "only one of"),
        ("networkPolicy: {monitoringFrom: [{}]}", "needs web.config"),
        ("config: {global: {scrape_intervall: 1m}}", "intervall"),
        (
            "config: {remote_write: [{tls_config: {cafile: a}}]}",
            "cafile",
        ),
        ("jobs: {settings: {pods: {shceme: https}}}", "shceme"),
        (
            "jobs: {extraRules: {pods: {relabel_configs: [{regx: a}]}}}",
            "regx",
        ),
        (
            "prometheusRule: {enabled: true, disabled: [Down]}",
            "no alert Down",
        ),
        ("storage: {hostPath: /wal}", "kind=DaemonSet"),
        ("kind: Deployment", "kind"),
        ("storage: {retention: much}", "storage.retention"),
        ("storage: {size: 5Gi, retention: 8GB}", "below storage.size"),
        ("ingress: {enabled: true}", "ingress.hosts"),
        ("{kind: DaemonSet, autoscaling: {enabled: true}}", "kind="),
    ] {
        let Some(rendered) = render(values, &[]) else {
            return;
        };
        rendered.expect_message(1, named);
    }
}

#[test]
#[ignore = "runs with --deep"]
fn the_jobs_follow_the_values() {
    let Some(usual) = configuration("{}") else {
        return;
    };
    for part in ["job_name: probes", "job_name: apiserver", "label: node"] {
        assert_contains(&usual, part);
    }
    assert!(!usual.contains("allowed_files"), "{usual}");

    let plain = configuration("jobs: {kubeletLabels: plain, apiServer: false}").unwrap();
    assert_contains(&plain, "job_name: cadvisor");
    for part in ["probes", "apiserver", "honor_labels", "label: job"] {
        assert!(!plain.contains(part), "{plain}");
    }

    let on_each_host = configuration("{kind: DaemonSet, jobs: {monitors: true}}").unwrap();
    assert!(!on_each_host.contains("own_node: false"), "{on_each_host}");
    assert!(!on_each_host.contains("apiserver"), "{on_each_host}");

    for (kind, has_label) in [("DaemonSet", true), ("StatefulSet", false)] {
        let rules = "{rules: [{interval: 1m, outputs: [sum]}]}";
        let values =
            format!("{{kind: {kind}, config: {{remote_write: [{{aggregation: {rules}}}]}}}}");
        let text = configuration(&values).unwrap();
        assert_eq!(
            text.contains("node_label: ringscrape_node"),
            has_label,
            "{text}"
        );
    }

    let zones = configuration("{cluster: {zoneAware: true}, jobs: {monitors: true}}").unwrap();
    assert_eq!(
        zones.matches("target_label: __zone__").count(),
        6,
        "{zones}"
    );

    let added = configuration("jobs: {extraRules: {pods: {relabel_configs: [{action: drop}]}}}");
    assert_contains(&added.unwrap(), "target_label: pod - action: drop");

    let limited = configuration("{rbac: {namespaces: [shop]}, jobs: {monitors: true}}").unwrap();
    assert_eq!(limited.matches("names: - monitoring - shop").count(), 2);
    assert_eq!(limited.matches("job_name").count(), 1, "{limited}");

    let own = configuration("config: {scrape_configs: [{job_name: probes}]}").unwrap();
    assert!(!own.contains("/metrics/probes"), "{own}");

    let monitors = configuration(
        "{jobs: {monitors: true, monitorTokenNamespaces: [kube-system]},
          config: {kubernetes_monitors: {allowed_files: [/etc/own.crt]}}}",
    );
    let files = "allowed_files: - /etc/own.crt - namespaces: - monitoring - kube-system path: \
                 /var/run/secrets/kubernetes.io/serviceaccount/token";
    assert_contains(&monitors.unwrap(), files);
}

#[test]
#[ignore = "runs with --deep"]
fn the_notes_say_when_the_port_is_open_and_a_closed_policy_has_no_open_rule() {
    for (values, is_open, is_readable) in [
        ("{}", true, true),
        ("kind: DaemonSet", true, true),
        ("networkPolicy: {enabled: false, closed: true}", true, true),
        ("web: {config: {basic_auth_users: {a: b}}}", true, false),
        ("networkPolicy: {from: [{podSelector: {}}]}", false, false),
        (
            "{networkPolicy: {closed: true}, kind: DaemonSet}",
            false,
            false,
        ),
        (
            "{networkPolicy: {closed: true}, web: {configSecret: a}}",
            false,
            false,
        ),
        (
            "{networkPolicy: {closed: true}, ingress: {enabled: true, hosts: [a]}}",
            false,
            true,
        ),
    ] {
        let Some(installed) = helm("install", values, &["--dry-run=client"]) else {
            return;
        };
        let text = installed.expect(0).stdout;
        let count = |part| text.matches(part).count();
        let is_closed = count("- ports:") > 0 && count("- ports:") == count(" from: [{");
        let found = (!is_closed, count("open to all") > 0, count("can read") > 0);
        assert_eq!(found, (is_open, is_open, is_readable), "{values}: {text}");
    }
}

#[test]
#[ignore = "runs with --deep"]
fn values_that_an_older_chart_lacks_may_be_absent() {
    let Some(usual) = render("cluster: {keySecret: a}", &[]) else {
        return;
    };
    // Helm removes what is null, which leaves what `--reuse-values` would.
    let older = "{cluster: {keySecret: a}, web: null, networkPolicy: null, configInSecret: null}";
    let older = render(older, &[]).unwrap().expect(0);
    assert_eq!(older.stdout, usual.expect(0).stdout);
}

#[test]
#[ignore = "runs with --deep"]
fn each_secret_key_of_the_manual_puts_the_file_into_a_secret() {
    let manual = concat!(
        include_str!("../../../engine/docs/configuration.md"),
        include_str!("../../../engine/docs/discovery-kinds.md"),
    );
    let secret_key = |row: &str| {
        let (key, rest) = row.strip_prefix("| `")?.split_once("` | ")?;
        let is_secret = rest.split('|').next()?.contains("secret");
        is_secret.then(|| format!("config: {{scrape_configs: [{{{key}: hush}}]}}"))
    };
    let mut cases = std::collections::BTreeSet::from_iter(manual.lines().filter_map(secret_key));
    assert!(cases.len() > 15, "{cases:?}");
    let others = [
        "config: {remote_write: [{headers: {X-Auth: hush}}]}",
        "config: {remote_write: [{proxy_url: 'http://a:hush@proxy.example'}]}",
        "jobs: {settings: {pods: {params: {a: [hush]}}}}",
    ];
    cases.extend(others.map(str::to_owned));
    for values in cases {
        // Most of the keys belong deeper in a job.
        let Some(rendered) = render(&values, &["--skip-schema-validation"]) else {
            return;
        };
        let text = rendered.expect(0).stdout;
        assert!(!text.contains("hush"), "{values}");
        assert_contains(&text, "secretName: agent-config-file");
    }
    let by_file = "config: {remote_write: [{basic_auth: {username: a, password_file: /b}}]}";
    assert_contains(&configuration(by_file).unwrap(), "password_file: /b");
}
