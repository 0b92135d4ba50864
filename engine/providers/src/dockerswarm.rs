//! Docker Swarm discovery: targets for the nodes, services or tasks of a swarm.

use crate::docker::{ENGINE_KEYS, add_network, check_host, connect, list_filtered};
use crate::index::Index;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "dockerswarm",
        about: "Labels begin with `__meta_dockerswarm_`.\n\n\
            - `nodes`: a target for each node. `node_id`, `node_role`, `node_availability`, \
            `node_hostname`, `node_platform_architecture`, `node_platform_os`, `node_status`, \
            `node_address`, `node_label_KEY`; in this role only `node_engine_version`, \
            `node_manager_leader`, `node_manager_reachability`, `node_manager_address`.\n\
            - `services`: a target for each virtual IP and published TCP port. `service_id`, \
            `service_name`, `service_mode`, `service_label_KEY`, `network_id`, `network_name`, \
            `network_scope`, `network_internal`, `network_ingress`, `network_label_KEY`; in this \
            role only `service_endpoint_port_name`, `service_endpoint_port_publish_mode`, \
            `service_task_container_hostname`, `service_task_container_image`, \
            `service_updating_status`.\n\
            - `tasks`: a target for each address and published TCP port. `task_id`, `task_state`, \
            `task_desired_state`, `task_slot`, `task_container_id`, `task_port_publish_mode`, \
            `container_label_KEY`, and the labels of its node, service and network.",
        keys: &[
            &[key(
                "role",
                Type::Choice(&["nodes", "services", "tasks"]),
                REQUIRED,
            )
            .doc("What to list.")],
            ENGINE_KEYS,
        ],
        http: Http::All,
        check: check_host,
    },
    metrics: &[],
    run: |source| source.poll_with(connect(&source), |source, api| Box::pin(list(source, api))),
};

const PREFIX: &str = "__meta_dockerswarm_";
type LabelPaths = &'static [(&'static str, &'static str)];

const NODE_LABELS: LabelPaths = &[
    ("node_id", "ID"),
    ("node_role", "Spec.Role"),
    ("node_availability", "Spec.Availability"),
    ("node_hostname", "Description.Hostname"),
    (
        "node_platform_architecture",
        "Description.Platform.Architecture",
    ),
    ("node_platform_os", "Description.Platform.OS"),
    ("node_status", "Status.State"),
    ("node_address", "Status.Addr"),
];
const NODE_DETAILS: LabelPaths = &[
    ("node_engine_version", "Description.Engine.EngineVersion"),
    ("node_manager_reachability", "ManagerStatus.Reachability"),
    ("node_manager_address", "ManagerStatus.Addr"),
];
const SERVICE_DETAILS: LabelPaths = &[
    (
        "service_task_container_hostname",
        "Spec.TaskTemplate.ContainerSpec.Hostname",
    ),
    (
        "service_task_container_image",
        "Spec.TaskTemplate.ContainerSpec.Image",
    ),
    ("service_updating_status", "UpdateStatus.State"),
];
const SERVICE_PORT: LabelPaths = &[
    ("service_endpoint_port_name", "Name"),
    ("service_endpoint_port_publish_mode", "PublishMode"),
];
const TASK_LABELS: LabelPaths = &[
    ("task_id", "ID"),
    ("task_desired_state", "DesiredState"),
    ("task_state", "Status.State"),
    ("task_container_id", "Status.ContainerStatus.ContainerID"),
];
const TASK_PORT: LabelPaths = &[("task_port_publish_mode", "PublishMode")];

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    match source.text("role") {
        "nodes" => nodes(source, api).await,
        "services" => services(source, api).await,
        _ => tasks(source, api).await,
    }
}

async fn nodes(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let mut targets = Vec::new();
    for node in &list_filtered(source, api, "/nodes").await? {
        let mut target = Target::new(PREFIX);
        target.address(&node.text("Status.Addr"), source.port());
        add_node(&mut target, node);
        target.copy(node, NODE_DETAILS);
        if node.at("ManagerStatus").is_object() {
            target.set(
                "node_manager_leader",
                &node.flag("ManagerStatus.Leader").to_string(),
            );
        }
        targets.push(target);
    }
    Ok(targets)
}

async fn services(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let services = list_filtered(source, api, "/services").await?;
    let networks = Index::new(api.list("/networks", &[]).await?, "Id");
    let mut targets = Vec::new();
    for service in &services {
        for ip in service.items("Endpoint.VirtualIPs") {
            let mut common = Target::new(PREFIX);
            add_service(&mut common, service);
            common.copy(service, SERVICE_DETAILS);
            add_network(&mut common, networks.get(&ip.text("NetworkID")));
            let ports = service.items("Endpoint.Ports");
            targets.extend(targets_by_port(
                &common,
                &ip.text("Addr"),
                ports,
                SERVICE_PORT,
                Some(source.port()),
            ));
        }
    }
    Ok(targets)
}

async fn tasks(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let tasks = list_filtered(source, api, "/tasks").await?;
    let services = Index::new(api.list("/services", &[]).await?, "ID");
    let nodes = Index::new(api.list("/nodes", &[]).await?, "ID");
    let networks = Index::new(api.list("/networks", &[]).await?, "Id");
    let mut targets = Vec::new();
    for task in &tasks {
        let service = services.get(&task.text("ServiceID"));
        let mut common = Target::new(PREFIX);
        common.copy(task, TASK_LABELS);
        common.set("task_slot", &task.number("Slot").to_string());
        common.copy_map("container_label_", task.at("Spec.ContainerSpec.Labels"));
        add_service(&mut common, service);
        add_node(&mut common, nodes.get(&task.text("NodeID")));
        let node = common.get("node_address");
        let ports = task.items("Status.PortStatus.Ports");
        targets.extend(targets_by_port(&common, node, ports, TASK_PORT, None));
        for attachment in task.items("NetworksAttachments") {
            let mut common = common.clone();
            let ports = service.items("Endpoint.Ports");
            add_network(&mut common, networks.get(&attachment.text("Network.ID")));
            for ip in attachment.texts("Addresses") {
                targets.extend(targets_by_port(
                    &common,
                    &ip,
                    ports,
                    TASK_PORT,
                    Some(source.port()),
                ));
            }
        }
    }
    Ok(targets)
}

/// Returns a target for each TCP port, or else one at the port `fallback`. `address` may be in CIDR
/// notation.
fn targets_by_port(
    common: &Target,
    address: &str,
    ports: &[Value],
    labels: LabelPaths,
    fallback: Option<u64>,
) -> Vec<Target> {
    // Skip an empty address: for a service in the host's network, Docker lists a virtual IP entry
    // that has no address.
    let Some(ip) = address.split_terminator('/').next() else {
        return Vec::new();
    };
    let target = |number, port| {
        let mut target = common.clone();
        target.address(ip, number);
        target.copy(port, labels);
        target
    };
    let tcp = ports.iter().filter(|port| port["Protocol"] == "tcp");
    let targets: Vec<_> = tcp
        .map(|port| target(port.number("PublishedPort"), port))
        .collect();
    match fallback {
        Some(number) if targets.is_empty() => vec![target(number, &Value::Null)],
        _ => targets,
    }
}

fn add_node(target: &mut Target, node: &Value) {
    target.copy(node, NODE_LABELS);
    target.copy_map("node_label_", node.at("Spec.Labels"));
}

fn add_service(target: &mut Target, service: &Value) {
    target.copy(
        service,
        &[("service_id", "ID"), ("service_name", "Spec.Name")],
    );
    target.copy_map("service_label_", service.at("Spec.Labels"));
    for mode in ["Replicated", "Global"] {
        if service.at("Spec.Mode").at(mode).is_object() {
            target.set("service_mode", &mode.to_lowercase());
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::*;

    const NODE_LABELS: &str = "node_id=m node_role=manager node_availability=active node_hostname=h
        node_platform_architecture=arm node_platform_os=linux node_status=ready
        node_address=192.0.2.1 node_label_k=v";
    const SERVICE: &str = "service_id=s service_name=web service_mode=global service_label_k=w
        network_id=n network_name=ingress";

    fn find(role: &str) -> Vec<Labels> {
        let server = Server::start();
        server.on("GET /networks", json!([{"Id": "n", "Name": "ingress"}]));
        server.on(
            "GET /nodes",
            json!([{"ID": "m", "Status": {"State": "ready", "Addr": "192.0.2.1"},
                "Spec": {"Role": "manager", "Availability": "active", "Labels": {"k": "v"}},
                "Description": {"Hostname": "h", "Engine": {"EngineVersion": "27"},
                    "Platform": {"Architecture": "arm", "OS": "linux"}},
                "ManagerStatus": {"Reachability": "reachable", "Addr": "m:2377"}}]),
        );
        server.on(
            "GET /services",
            json!([{"ID": "s", "UpdateStatus": {"State": "paused"},
                "Spec": {"Name": "web", "Mode": {"Global": {}}, "Labels": {"k": "w"},
                    "TaskTemplate": {"ContainerSpec": {"Hostname": "ch", "Image": "i:1"}}},
                "Endpoint": {"VirtualIPs": [{"NetworkID": "n", "Addr": "10.0.0.2/24"}], "Ports": [
                    {"Protocol": "tcp", "PublishedPort": 81, "Name": "p", "PublishMode": "ingress"},
                    {"Protocol": "udp", "PublishedPort": 53}]}},
                {"ID": "t", "Endpoint": {"VirtualIPs": [{"Addr": "10.0.0.3/24"}, {}]}}]),
        );
        server.on(
            "GET /tasks",
            json!([{"ID": "t", "ServiceID": "s", "NodeID": "m", "DesiredState": "running",
                "Spec": {"ContainerSpec": {"Labels": {"k": "x"}}},
                "Status": {"State": "starting", "ContainerStatus": {"ContainerID": "c"},
                    "PortStatus": {"Ports": [{"Protocol": "tcp", "PublishedPort": 82}]}},
                "NetworksAttachments": [{"Network": {"ID": "n"}, "Addresses": ["10.0.0.4/24"]}]}]),
        );
        let entry =
            format!("host: $URL\nrole: {role}\nport: 9\nfilters: [{{name: a, values: [b]}}]");
        let targets = server.discover("dockerswarm", &entry).targets();
        server.assert_asked(&format!("GET /{role} filters="));
        targets
    }

    #[test]
    fn each_role_has_its_targets_and_labels() {
        let has = |target: &Labels, labels: &[&str]| {
            assert_label_lines(target, super::PREFIX, &labels.join(" "))
        };
        let own = "__address__=192.0.2.1:9 node_engine_version=27 node_manager_leader=false
            node_manager_reachability=reachable node_manager_address=m:2377";
        has(&find("nodes")[0], &[own, NODE_LABELS]);

        let services = find("services");
        assert_eq!(addresses(&services), ["10.0.0.2:81", "10.0.0.3:9"]);
        let own = "__address__=10.0.0.2:81 service_endpoint_port_name=p
            service_endpoint_port_publish_mode=ingress service_task_container_hostname=ch
            service_task_container_image=i:1 service_updating_status=paused";
        has(&services[0], &[own, SERVICE]);

        let tasks = find("tasks");
        assert_eq!(addresses(&tasks), ["192.0.2.1:82", "10.0.0.4:81"]);
        let own = "__address__=10.0.0.4:81 task_id=t task_desired_state=running task_state=starting
            task_slot=0 task_container_id=c task_port_publish_mode=ingress container_label_k=x";
        has(&tasks[1], &[own, NODE_LABELS, SERVICE]);
    }
}
