//! Tests that nodes find each other through a DNS server that goes down and changes its responses.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::lan::Lan;
use ringscrape_tests::node::Node;
use ringscrape_tests::place::Place;
use ringscrape_tests::process::Process;
use ringscrape_tests::{debian, wait};

/// Index of the DNS server's host; the other hosts run nodes.
const SERVER: usize = 0;
/// An address that no host has.
const NOBODY: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 99);
const LIMIT: Duration = Duration::from_secs(40);
/// Long enough for a node to join, if it can.
const ROUNDS: Duration = Duration::from_secs(4);

/// A `dnsmasq` instance that resolves only the test's names.
struct Server {
    program: PathBuf,
    lan: Arc<Lan>,
    running: Option<Process>,
}

impl Server {
    /// Restarts the server with these A records (`hosts`) and `--srv-host` values (`services`).
    fn start(&mut self, dir: &Path, hosts: &[(Ipv4Addr, &str)], services: &[&str]) {
        self.stop();
        let file = dir.join("hosts");
        let lines = hosts.iter().map(|(ip, name)| format!("{ip} {name}\n"));
        write_file(&file, lines.collect::<String>());
        let mut command = self.lan.command(SERVER, &self.program);
        command.args([
            "--keep-in-foreground",
            "--conf-file=/dev/null",
            "--no-resolv",
        ]);
        command.args([
            "--no-hosts",
            "--bind-interfaces",
            "--user=root",
            "--pid-file=",
        ]);
        command.args(["--local=/test/", "--local-ttl=0", "--log-facility=-"]);
        command.arg(format!("--listen-address={}", self.lan.address(SERVER)));
        command.arg(format!("--addn-hosts={}", file.display()));
        command.args(
            services
                .iter()
                .map(|service| format!("--srv-host={service}")),
        );
        self.running = Some(Process::spawn("dnsmasq", &mut command));
    }

    fn stop(&mut self) {
        self.running = None;
    }
}

/// The number of live members that the node sees, including itself.
fn members(node: &Node) -> u64 {
    node.metric("cluster_node_gossip_alive_peers", &[]) as u64
}

fn wait_members(nodes: &[&Node], count: u64) {
    let seen = || nodes.iter().map(|node| members(node)).collect::<Vec<_>>();
    let state = || format!("{:?}", seen());
    wait::until("the nodes find each other", LIMIT, state, || {
        seen().iter().all(|seen| *seen == count).then_some(())
    });
}

#[test]
fn nodes_find_each_other_by_names() {
    let Some(program) = debian::program("dnsmasq", "dnsmasq-base") else {
        return;
    };
    let Some(lan) = Lan::or_skip(5) else { return };
    let dir = temp_dir();
    let mut server = Server {
        program,
        lan: Arc::clone(&lan),
        running: None,
    };
    let flags = ["--cluster.insecure", "--cluster.rejoin-interval=1s"];
    let mut nodes: Vec<Node> = (1..5)
        .map(|host| {
            lan.set_resolver(host, lan.address(SERVER).into())
                .expect("a host may have a resolver");
            let place = Place::Host(Arc::clone(&lan), host);
            let config = "scrape_configs: []\n";
            Node::new(dir.path(), &format!("node-{host}"), config, &flags, place)
        })
        .collect();
    let [first, second, third, fourth] = &mut nodes[..] else {
        panic!("four nodes");
    };
    let address = |host: usize| lan.address(host);

    // No DNS server is running, so the node forms a cluster of its own.
    first.start("dnssrv+_gossip._udp.peers.test");
    first.process().wait_for_log("a join address is not found");
    wait_members(&[first], 1);

    // An SRV record resolves to a host and port, even if the first name server does not respond.
    let servers = [NOBODY.into(), address(SERVER).into()];
    lan.set_resolvers(2, &servers).unwrap();
    let service = "_gossip._udp.peers.test,first.test,7946";
    server.start(dir.path(), &[(address(1), "first.test")], &[service]);
    second.start("dnssrv+_gossip._udp.peers.test");
    wait_members(&[first, second], 2);

    // DNS is first down, then returns an unused address, and then the nodes' addresses. The joining
    // node must resolve the name again each time.
    server.stop();
    third.start("dns+all.test");
    std::thread::sleep(ROUNDS);
    assert_eq!((members(third), members(first)), (1, 2));
    server.start(dir.path(), &[(NOBODY, "all.test")], &[]);
    std::thread::sleep(ROUNDS);
    assert_eq!((members(third), members(first)), (1, 2));
    let both = [(address(2), "all.test"), (address(1), "all.test")];
    server.start(dir.path(), &both, &[]);
    wait_members(&[first, second, third], 3);

    // Without DNS the cluster stays together, and finds a restarted node at its old address.
    server.stop();
    third.stop();
    third.start("dns+all.test:7946");
    wait_members(&[first, second, third], 3);

    // New SRV records: a host without an address, an unreachable host, and a running node.
    let services = [
        "_gossip._udp.peers.test,lost.test,7946",
        "_gossip._udp.peers.test,gone.test,7000",
        "_gossip._udp.peers.test,third.test,7946",
    ];
    let hosts = [(NOBODY, "gone.test"), (address(3), "third.test")];
    server.start(dir.path(), &hosts, &services);
    fourth.start("dnssrv+_gossip._udp.peers.test");
    wait_members(&[first, second, third, fourth], 4);
}

#[test]
fn a_node_whose_join_name_resolves_late_founds_no_cluster() {
    let Some(program) = debian::program("dnsmasq", "dnsmasq-base") else {
        return;
    };
    let Some(lan) = Lan::or_skip(3) else { return };
    let dir = temp_dir();
    let mut server = Server {
        program,
        lan: Arc::clone(&lan),
        running: None,
    };
    let [mut first, mut late] = [1, 2].map(|host| {
        lan.set_resolver(host, lan.address(SERVER).into()).unwrap();
        let name = format!("node-{host}");
        let place = Place::Host(Arc::clone(&lan), host);
        let config = "scrape_configs: []\n";
        Node::new(dir.path(), &name, config, &["--cluster.insecure"], place)
    });
    first.start(&first.gossip.to_string());
    for _start in ["first", "second"] {
        server.start(dir.path(), &[], &[]);
        late.spawn("dns+all.test");
        late.process().wait_for_log("a join address is not found");
        // A node without a join address bootstraps its cluster after 2 s.
        std::thread::sleep(ROUNDS);
        assert_eq!(late.send("GET", "/-/ready", &[], "").status, 503);
        server.start(dir.path(), &[(lan.address(1), "all.test")], &[]);
        late.wait_ready();
        wait_members(&[&first, &late], 2);
        assert!(!late.process().log().contains("cluster bootstrapped"));
        late.stop();
    }
}
