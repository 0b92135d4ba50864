//! Tests discovery against real servers in private Linux namespaces, and compares the targets with
//! those that `promtool` finds.

use crate::testing::*;
use std::process::Command;

/// Re-runs the calling test in a temporary directory and in its own network, mount and PID
/// namespaces. Servers that the test starts cannot reach anything outside, and are killed when it
/// ends.
pub(crate) fn isolated(test: fn()) {
    const MARK: &str = "RINGSCRAPE_TEST_ISOLATED";
    if std::env::var_os(MARK).is_some() {
        return test();
    }
    let folder = tempfile::tempdir().unwrap();
    let unshared = |script: &str| {
        let mut command = Command::new("unshare");
        command.args([
            "--net",
            "--pid",
            "--mount-proc",
            "--kill-child",
            "sh",
            "-ec",
            script,
        ]);
        command
    };
    if !unshared("true")
        .status()
        .expect("cannot start unshare")
        .success()
    {
        return eprintln!("skipped by the kernel: this test needs the right to make namespaces");
    }
    let script = r#"ip link set lo up
        "$0" --exact --include-ignored "$1" || { tail -n 20 *.log; exit 1; }"#;
    let output = unshared(script)
        .arg(std::env::current_exe().unwrap())
        .arg(std::thread::current().name().unwrap())
        .env(MARK, "1")
        .current_dir(&folder)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && printed.contains(" 1 passed"),
        "{printed}"
    );
}

fn try_shell(script: &str) -> Result<String, String> {
    let output = Command::new("sh")
        .args(["-ec", &format!("PATH=$PATH:/usr/sbin\n{script}")])
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(printed),
        false => Err(printed + &String::from_utf8_lossy(&output.stderr)),
    }
}

#[track_caller]
pub(crate) fn shell(script: &str) {
    try_shell(script).unwrap_or_else(|printed| panic!("{script}\n{printed}"));
}

/// Asserts that the discovery settings `entry` find `count` targets, with the same addresses and
/// labels as `promtool` finds.
#[track_caller]
fn assert_as_promtool(kind: &str, entry: &str, count: usize) {
    // Debian's promtool is too old to set labels with this prefix, so they are not compared.
    const NEWER: &str = "__meta_docker_container_image";
    let comparable = |labels: &Labels| {
        let is_compared = |name: &str| {
            name == "__address__" || name.starts_with("__meta_") && !name.starts_with(NEWER)
        };
        format!(
            "{:?}",
            Vec::from_iter(labels.iter().filter(|(name, _)| is_compared(name)))
        )
    };
    let mut run = discover(kind, entry);
    run.until(&|targets| targets.len() == count);
    std::fs::write("c.yml", job_text(kind, entry)).unwrap();
    eventually(|| {
        let listed = try_shell("promtool check service-discovery --timeout=2s c.yml a")?;
        let mut theirs = Vec::new();
        for target in serde_json::from_str::<Vec<Value>>(&listed).unwrap() {
            let pairs = target["discoveredLabels"].as_object().unwrap().iter();
            let pairs = pairs.map(|(name, value)| (name.as_str(), value.as_str().unwrap()));
            theirs.push(comparable(&Labels::from_pairs(pairs)));
        }
        let mut ours: Vec<_> = run.current().iter().map(comparable).collect();
        ours.sort();
        theirs.sort();
        (ours == theirs)
            .then_some(())
            .ok_or(format!("ours: {ours:#?}\ntheirs: {theirs:#?}"))
    });
}

#[test]
#[ignore = "runs with --deep"]
fn consul_with_more_services_than_connections_and_a_restart() {
    const START: &str = "consul agent -dev -node=n -node-meta=rack:1 -log-level=warn \
        -hcl 'disable_update_check=true' >consul.log 2>&1 & echo $! >pid";
    const REGISTER: &str = r#"curl -fsX PUT 127.0.0.1:8500/v1/agent/service/register \
        -d '{"Name": "s'$n'", "Port": '$n', "Tags": ["a", "t'$n'"], "Meta": {"k-1": "v"}}'"#;
    isolated(|| {
        shell(START);
        eventually(|| try_shell(&format!("for n in 1 2 3; do {REGISTER}; done")));
        shell("consul maint -enable -service=s2");
        let entry = |more| format!("{{server: '127.0.0.1:8500', refresh_interval: 1s, {more}}}");
        // The results are not compared with promtool here, because Debian builds it without Consul
        // and Nomad discovery.
        let found = discover("consul", &entry("tags: [a, t2], node_meta: {rack: 1}"))
            .until(&|all| all.len() == 1 && all[0].get("__meta_consul_health") == "maintenance");
        let labels = "address=127.0.0.1 dc=dc1 node=n metadata_rack=1 service=s2 service_id=s2
            service_port=2 service_metadata_k_1=v tagged_address_lan=127.0.0.1 tags=,a,t2,";
        for (name, value) in labels
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='))
        {
            assert_eq!(found[0].get(&format!("__meta_consul_{name}")), value);
        }
        discover("consul", &entry("health_filter: t3 in Service.Tags"))
            .until(&|targets| addresses(targets) == ["127.0.0.1:3"]);
        let mut run = discover("consul", &entry(""));
        run.until(&|targets| targets.len() == 4);
        let failures = run.status().failures;
        shell(&format!("for n in $(seq 4 250); do {REGISTER}; done"));
        run.until(&|targets| targets.len() == 251);
        shell("consul maint -enable");
        run.until(&|all| {
            all.iter()
                .all(|labels| labels.get("__meta_consul_health") == "maintenance")
        });
        assert_eq!(run.status().failures, failures);
        shell("kill -9 $(cat pid)");
        run.error();
        assert_eq!(run.status().targets, 251);
        shell(START);
        run.until(&|targets| addresses(targets) == ["127.0.0.1:8300"]);
    });
}

#[test]
#[ignore = "runs with --deep"]
fn nomad_with_a_running_job() {
    isolated(|| {
        let clouds = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault";
        let agent = json!({"disable_update_check": true, "log_level": "warn",
            "consul": {"auto_advertise": false, "server_auto_join": false,
                "client_auto_join": false},
            "client": {"cpu_total_compute": 1000,
                "options": {"fingerprint.denylist": clouds, "driver.allowlist": "raw_exec"}}});
        let job = json!({"Job": {"ID": "j", "TaskGroups": [{"Name": "g",
            "Networks": [{"ReservedPorts": [{"Label": "p", "Value": 9100}]}],
            "Services": [{"Name": "web", "Provider": "nomad", "PortLabel": "p", "Tags": ["a"]}],
            "Tasks": [{"Name": "t", "Driver": "raw_exec",
                "Config": {"command": "/bin/sleep", "args": ["600"]}}]}]}});
        std::fs::write("agent.json", agent.to_string()).unwrap();
        shell("TMPDIR=$PWD nomad agent -dev -config=agent.json >nomad.log 2>&1 &");
        eventually(|| try_shell(&format!("curl -fsS 127.0.0.1:4646/v1/jobs -d '{job}'")));
        let mut run = discover(
            "nomad",
            "{server: 'http://127.0.0.1:4646', refresh_interval: 1s}",
        );
        let target = &run.until(&|targets| targets.len() == 1)[0];
        let [node, id] =
            ["__meta_nomad_node_id", "__meta_nomad_service_id"].map(|name| target.get(name));
        assert!(node.len() == 36 && id.contains("web"), "{target:?}");
        let labels = format!(
            "__address__=127.0.0.1:9100 address=127.0.0.1 dc=dc1 namespace=default node_id={node}
             service=web service_address=127.0.0.1 service_id={id} service_port=9100 tags=,a,"
        );
        assert_label_lines(target, "__meta_nomad_", &labels);
        shell("curl -fsSX DELETE 127.0.0.1:4646/v1/job/j");
        run.until(&|targets| targets.is_empty());
    });
}

#[test]
#[ignore = "runs with --deep"]
fn docker_with_containers_and_a_swarm() {
    // Mount an empty /run, so that this Docker daemon does not see the sockets of another one.
    const START: &str = r#"mount -t tmpfs none /run
        echo '{"deprecated-key-path": "/run/key.json"}' >daemon.json
        dockerd --config-file daemon.json --data-root /run/data -H unix:///run/test.sock \
            --storage-driver vfs --default-ulimit nofile=1024:1024 >docker.log 2>&1 &"#;
    const FILL: &str = r#"d='docker -H unix:///run/test.sock'
        tar -C /bin -c busybox | $d import --change 'CMD ["/busybox", "sleep", "600"]' - bb:1
        $d run -d --name web --label a.b=c -p 127.0.0.1:8080:80 --expose 81 --expose 53/udp bb:1
        $d run -d --label a.b=c --network host bb:1
        $d run -d --name sidecar --network container:web bb:1
        $d swarm init --advertise-addr 127.0.0.1
        $d service create -d --no-resolve-image -l k=v --container-label l=w -p 9100:80 bb:1"#;
    isolated(|| {
        shell(START);
        eventually(|| try_shell("docker -H unix:///run/test.sock version"));
        shell(FILL);
        let entry =
            |more: &str| format!("host: unix:///run/test.sock\nrefresh_interval: 2s\n{more}");
        assert_as_promtool(
            "docker",
            &entry("filters: [{name: label, values: [a.b=c]}]"),
            3,
        );
        let is_sidecar = |labels: &Labels| labels.get("__meta_docker_container_name") == "/sidecar";
        discover("docker", &entry("")).until(&|targets| targets.iter().any(is_sidecar));
        for role in ["nodes", "services", "tasks"] {
            assert_as_promtool("dockerswarm", &entry(&format!("role: {role}")), 1);
        }
    });
}

#[test]
#[ignore = "runs with --deep"]
fn zookeeper_with_changes_and_a_restart() {
    const JAVA: &str = "java -XX:TieredStopAtLevel=1 -Dzookeeper.admin.enableServer=false \
        -cp /usr/share/java/zookeeper.jar org.apache.zookeeper";
    isolated(|| {
        let start =
            format!("{JAVA}.server.ZooKeeperServerMain 2181 data 500 >zk.log 2>&1 & echo $! >pid");
        let client = |commands: &str| {
            shell(&format!(
                "{JAVA}.ZooKeeperMain -server 127.0.0.1 <<'END'\n{commands}\nquit\nEND"
            ))
        };
        shell(&start);
        let mut nerve = discover("nerve", "{servers: [127.0.0.1], paths: [/n], timeout: 3s}");
        nerve.error_with("/n does not exist");
        let member = json!({"serviceEndpoint": {"host": "h", "port": 1}, "status": "ALIVE",
            "additionalEndpoints": {"a-b": {"host": "i", "port": 2}}, "shard": 3});
        let service = |port| json!({"host": "h", "port": port, "name": "web"});
        client(&format!(
            "create /s text\ncreate /s/a\ncreate /s/a/m {member}\ncreate /n\ncreate /n/a {}",
            service(1)
        ));
        assert_as_promtool("serverset", "{servers: ['127.0.0.1:2181'], paths: [/s]}", 1);
        assert_as_promtool("nerve", "{servers: ['127.0.0.1:2181'], paths: [/n]}", 1);
        client(&format!(
            "set /n/a {}\ncreate /n/b {}",
            service(2),
            service(3)
        ));
        nerve.until(&|targets| addresses(targets) == ["h:2", "h:3"]);
        shell("kill -9 $(cat pid)");
        nerve.error();
        assert_eq!(nerve.status().targets, 2);
        shell(&start);
        wait_until(|| nerve.status().last_error.is_empty());
        client("delete /n/a");
        nerve.until(&|targets| addresses(targets) == ["h:3"]);
    });
}
