//! Generates the objects of a synthetic Kubernetes cluster, and simulates pod churn.
//!
//! There are 15 pods per service and 30 per node. A pod has two containers and 6 kB of JSON. A
//! tenth of the services are annotated for scraping, and so are the pods of another tenth.

use ringscrape_tests::kubernetes::State;
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::net::Ipv4Addr;

const PODS_PER_SERVICE: usize = 15;
const PODS_PER_NODE: usize = 30;

pub(crate) struct Cluster {
    /// For each pod of the cluster, its current ID; a pod gets a new ID when it is replaced.
    pods: Vec<usize>,
    replaced: usize,
    /// The pod JSON split at `@`, so that literal text and variable names alternate.
    template: Vec<String>,
}

fn ip(number: usize) -> String {
    Ipv4Addr::from(0x0a00_0001 + number as u32).to_string()
}

fn hex(words: usize) -> String {
    (0..words)
        .map(|_| format!("{:016x}", RandomState::new().hash_one(0)))
        .collect()
}

/// The namespace and the name of a service.
fn names(service: usize) -> (String, String) {
    (
        format!("team-{}", service / 50),
        format!("service-{service}"),
    )
}

impl Cluster {
    pub(crate) fn create(pods: usize, state: &mut State) -> Self {
        let pods = pods.max(1).next_multiple_of(10 * PODS_PER_SERVICE);
        let cluster = Self {
            pods: (0..pods).collect(),
            replaced: 0,
            template: pod_template()
                .to_string()
                .split('@')
                .map(str::to_owned)
                .collect(),
        };
        for place in 0..pods / PODS_PER_NODE {
            let (name, address) = cluster.node(place);
            let labels = json!({"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"});
            state.put(&json!({
                "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels},
                "status": {
                    "addresses": [{"type": "InternalIP", "address": address}],
                    "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
                },
            }));
        }
        for service in 0..pods / PODS_PER_SERVICE {
            let (namespace, name) = names(service);
            let annotations = json!({
                "prometheus.io/scrape": (service % 10 == 1).to_string(),
                "prometheus.io/port": "9100",
                "kubectl.kubernetes.io/last-applied-configuration": hex(32),
            });
            state.put(&json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": {
                    "namespace": namespace, "name": name,
                    "labels": {"app": name}, "annotations": annotations,
                },
                "spec": {"type": "ClusterIP", "ports": [{"name": "http", "port": 80}]},
            }));
            cluster.put_endpoints(service, None, state);
        }
        (0..pods).for_each(|place| cluster.put_pod(place, "Running", "True", state));
        state.compact();
        cluster
    }

    /// The number of targets that the benchmark's scrape jobs discover, and the number kept after
    /// relabelling.
    pub(crate) fn targets(&self) -> (usize, usize) {
        let pods = self.pods.len();
        let nodes = self.pods.len() / PODS_PER_NODE;
        (2 * nodes + 6 * pods, 2 * nodes + pods / 5)
    }

    /// Replaces one pod, which produces seven watch events.
    pub(crate) fn replace_pod(&mut self, state: &mut State) {
        let place = self.replaced * 7919 % self.pods.len();
        let service = place / PODS_PER_SERVICE;
        self.put_pod(place, "Running", "False", state);
        self.put_endpoints(service, Some(place), state);
        state.delete(&self.pod_key(place));
        self.pods[place] = self.pods.len() + self.replaced;
        self.replaced += 1;
        for (phase, ready) in [
            ("Pending", "False"),
            ("Running", "False"),
            ("Running", "True"),
        ] {
            self.put_pod(place, phase, ready, state);
        }
        self.put_endpoints(service, None, state);
    }

    fn node(&self, place: usize) -> (String, String) {
        let node = place % (self.pods.len() / PODS_PER_NODE);
        (format!("node-{node}.compute.example"), ip(0x80_0000 + node))
    }

    fn pod_name(&self, place: usize) -> String {
        format!(
            "{}-7c9f8d6b54-{:05x}",
            names(place / PODS_PER_SERVICE).1,
            self.pods[place]
        )
    }

    fn pod_key(&self, place: usize) -> String {
        format!(
            "pods/{}/{}",
            names(place / PODS_PER_SERVICE).0,
            self.pod_name(place)
        )
    }

    fn put_pod(&self, place: usize, phase: &str, ready: &str, state: &mut State) {
        let service = place / PODS_PER_SERVICE;
        let fill = |part: &String| match part.as_str() {
            "namespace" => names(service).0,
            "service" => names(service).1,
            "name" => self.pod_name(place),
            "uid" => format!("{:036x}", self.pods[place]),
            "id" => hex(4),
            "ip" => ip(self.pods[place]),
            "node" => self.node(place).0,
            "host" => self.node(place).1,
            "scrape" => service.is_multiple_of(10).to_string(),
            "phase" => phase.to_owned(),
            "ready" => ready.to_owned(),
            text => text.to_owned(),
        };
        state.put_text(
            self.pod_key(place),
            &self.template.iter().map(fill).collect::<String>(),
        );
    }

    fn put_endpoints(&self, service: usize, without: Option<usize>, state: &mut State) {
        let (namespace, name) = names(service);
        let places = (service * PODS_PER_SERVICE..).take(PODS_PER_SERVICE);
        let addresses = places.filter(|place| Some(*place) != without).map(|place| {
            let pod = json!({"kind": "Pod", "namespace": namespace, "name": self.pod_name(place)});
            json!({"ip": ip(self.pods[place]), "nodeName": self.node(place).0, "targetRef": pod})
        });
        let ports = json!([{"name": "http", "port": 8080, "protocol": "TCP"}]);
        state.put(&json!({
            "apiVersion": "v1", "kind": "Endpoints",
            "metadata": {"namespace": namespace, "name": name, "labels": {"app": name}},
            "subsets": [{"addresses": addresses.collect::<Value>(), "ports": ports}],
        }));
    }
}

fn pod_template() -> Value {
    let variable = |n| json!({"name": format!("SETTING_NUMBER_{n}"), "value": hex(2)});
    let container = |name, port| {
        json!({
            "name": name, "image": format!("images.example/@service@/{name}:1.24.3"),
            "ports": [{"name": name, "containerPort": port, "protocol": "TCP"}],
            "env": (0..14).map(variable).collect::<Value>(),
            "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
        })
    };
    let status =
        |name| json!({"name": name, "containerID": "containerd://@id@", "imageID": hex(4)});
    let time = "2026-01-01T00:00:00Z";
    let condition = |kind| json!({"type": kind, "status": "@ready@", "lastTransitionTime": time});
    let conditions = ["Initialized", "Ready", "ContainersReady", "PodScheduled"].map(condition);
    let field = |n| {
        (
            format!("k:{{\"name\":\"SETTING_NUMBER_{n}\"}}"),
            json!({".": {}, "f:value": {}}),
        )
    };
    let owner = json!({"kind": "ReplicaSet", "name": "@service@-7c9f8d6b54", "controller": true});
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "namespace": "@namespace@", "name": "@name@", "uid": "@uid@",
            "resourceVersion": "$VERSION", "ownerReferences": [owner],
            "labels": {
                "app.kubernetes.io/name": "@service@", "app.kubernetes.io/version": "1.24.3",
                "app.kubernetes.io/managed-by": "Helm", "pod-template-hash": "7c9f8d6b54",
                "team": "@namespace@",
            },
            "annotations": {
                "prometheus.io/scrape": "@scrape@", "prometheus.io/port": "9100",
                "cni.example/containerID": "@id@", "cni.example/podIP": "@ip@/32",
            },
            "managedFields": [{"fieldsV1": (0..36).map(field).collect::<Value>()}],
        },
        "spec": {
            "nodeName": "@node@",
            "containers": [container("http", 8080), container("metrics", 9100)],
        },
        "status": {
            "phase": "@phase@", "podIP": "@ip@", "hostIP": "@host@", "conditions": conditions,
            "containerStatuses": [status("http"), status("metrics")],
        },
    })
}
