//! Converts the JSON of a Kubernetes object into a compact record.
//!
//! Source of the fields: Prometheus discovery/kubernetes. Every JSON key read here must also be
//! kept by the module `json`.

use super::field::Field::{self, *};
use super::record::{Record, Writer};
use super::resource::Resource;
use ringscrape_discovery::prelude::{Json, Value, host_port, sanitize};

/// The order in which a node's addresses are preferred.
const ADDRESS_TYPES: [&str; 6] = [
    "InternalIP",
    "InternalDNS",
    "ExternalIP",
    "ExternalDNS",
    "LegacyHostIP",
    "Hostname",
];
/// Annotations up to this length are assumed to differ per pod, as addresses, times and IDs do.
const SHORT_ANNOTATION_BYTES: usize = 80;

pub(crate) fn record(resource: Resource, object: &Value, out: &mut Writer) -> Record {
    let metadata = &object["metadata"];
    out.own(Key, &key(metadata));
    if Resource::ROLES.contains(&resource) || resource == Resource::Namespace {
        labels_and_annotations(resource, object, out);
    }
    let owner = controller(metadata);
    let owner_of_kind = |kind: &str| {
        if owner["kind"] == kind {
            text(&owner["name"])
        } else {
            ""
        }
    };
    match resource {
        Resource::Node => node(object, out),
        Resource::Pod => pod(object, out),
        Resource::Service => service(object, out),
        Resource::Endpoints => endpoints(object, out),
        Resource::EndpointSlice => endpoint_slice(object, out),
        Resource::Ingress => ingress(&object["spec"], out),
        Resource::Namespace => {}
        Resource::ReplicaSet => out.own(DeploymentName, owner_of_kind("Deployment")),
        Resource::Job => out.own(CronJobName, owner_of_kind("CronJob")),
        Resource::Secret | Resource::ConfigMap => out.own(Spec, &object["data"].to_string()),
        Resource::ServiceMonitor
        | Resource::PodMonitor
        | Resource::Probe
        | Resource::ScrapeConfig => out.own(Spec, &object["spec"].to_string()),
    }
    let has_targets = resource != Resource::Pod || !text(&object["status"]["podIP"]).is_empty();
    out.finish(resource, has_targets)
}

/// Returns the `namespace/name` key from an object's metadata or from an object reference.
pub(crate) fn key(metadata: &Value) -> String {
    [text(&metadata["namespace"]), text(&metadata["name"])].join("/")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The first item whose `key` has this value; null if there is none.
fn find<'a>(items: &'a [Value], key: &str, value: &str) -> &'a Value {
    items
        .iter()
        .find(|item| item[key] == value)
        .unwrap_or(&Value::Null)
}

fn controller(metadata: &Value) -> &Value {
    let mut owners = metadata.items("ownerReferences").iter();
    owners
        .find(|owner| owner["controller"] == true)
        .unwrap_or(&Value::Null)
}

fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// Writes labels and annotations, guessing which values are equal for all pods of one controller
/// and so can be stored once. A wrong guess only costs memory.
fn labels_and_annotations(resource: Resource, object: &Value, out: &mut Writer) {
    let metadata = &object["metadata"];
    let marks = [text(&metadata["name"]), text(&object["status"]["podIP"])];
    let is_own = |value: &str| {
        resource != Resource::Pod
            || marks
                .iter()
                .any(|mark| !mark.is_empty() && value.contains(mark))
    };
    for (key, value) in metadata.entries("labels") {
        let value = text(value);
        out.add(
            Label,
            &sanitize(key),
            value,
            key.ends_with("index") || is_own(value),
        );
    }
    for (key, value) in metadata.entries("annotations") {
        let value = text(value);
        out.add(
            Annotation,
            &sanitize(key),
            value,
            value.len() <= SHORT_ANNOTATION_BYTES || is_own(value),
        );
    }
}

fn node(node: &Value, out: &mut Writer) {
    let addresses = node.items("status.addresses");
    let Some(host) = ADDRESS_TYPES
        .iter()
        .find_map(|kind| find(addresses, "type", kind)["address"].as_str())
    else {
        return;
    };
    out.begin(Target);
    out.own(
        Address,
        &host_port(
            host,
            node.number("status.daemonEndpoints.kubeletEndpoint.Port"),
        ),
    );
    out.own(Instance, &node.text("metadata.name"));
    out.own(ProviderId, &node.text("spec.providerID"));
    // Go through the addresses in reverse: each label needs the first address of its type, and the
    // last value that is set wins.
    for address in addresses.iter().rev() {
        out.add(
            NodeAddress,
            &sanitize(text(&address["type"])),
            text(&address["address"]),
            true,
        );
    }
    for condition in node.items("status.conditions") {
        let [kind, status] = ["type", "status"].map(|key| text(&condition[key]).to_lowercase());
        out.add(NodeCondition, &sanitize(&kind), &status, false);
    }
}

fn pod(pod: &Value, out: &mut Writer) {
    let (metadata, spec, status) = (&pod["metadata"], &pod["spec"], &pod["status"]);
    out.own(PodIp, text(&status["podIP"]));
    out.own(PodHostIp, text(&status["hostIP"]));
    out.own(PodNode, text(&spec["nodeName"]));
    out.own(PodUid, text(&metadata["uid"]));
    out.shared(PodPhase, text(&status["phase"]));
    let ready = find(status.items("conditions"), "type", "Ready")["status"].as_str();
    out.own(PodReady, &ready.unwrap_or("unknown").to_lowercase());
    let owner = controller(metadata);
    out.shared(ControllerKind, text(&owner["kind"]));
    out.shared(ControllerName, text(&owner["name"]));
    for (containers, statuses, is_init) in [
        ("containers", "containerStatuses", "false"),
        ("initContainers", "initContainerStatuses", "true"),
    ] {
        for container in spec.items(containers) {
            let name = text(&container["name"]);
            let ports = container.items("ports");
            // A container without ports still produces one target.
            for index in 0..ports.len().max(1) {
                out.begin(Target);
                if let Some(port) = ports.get(index) {
                    out.shared(ContainerPort, &port.text("containerPort"));
                    out.shared(ContainerPortName, text(&port["name"]));
                    out.shared(ContainerProtocol, protocol(port));
                }
                out.shared(ContainerName, name);
                out.shared(ContainerImage, text(&container["image"]));
                out.shared(ContainerInit, is_init);
                out.own(
                    ContainerId,
                    text(&find(status.items(statuses), "name", name)["containerID"]),
                );
            }
        }
    }
}

fn service(service: &Value, out: &mut Writer) {
    let spec = &service["spec"];
    let kind = text(&spec["type"]);
    out.shared(ServiceType, kind);
    match kind {
        "ExternalName" => out.own(ExternalName, text(&spec["externalName"])),
        _ => out.own(ClusterIp, text(&spec["clusterIP"])),
    }
    if kind == "LoadBalancer" {
        let ingresses = service.items("status.loadBalancer.ingress").iter();
        let ips: Vec<&str> = ingresses.filter_map(|one| one["ip"].as_str()).collect();
        match ips.is_empty() {
            true => out.own(LoadBalancerIp, text(&spec["loadBalancerIP"])),
            false => out.own(LoadBalancerIp, &ips.join(",")),
        }
    }
    if text(&spec["ipFamilyPolicy"]).ends_with("DualStack") {
        out.shared(PrimaryFamily, text(&spec["ipFamilies"][0]));
    }
    let host = format!(
        "{}.{}.svc",
        service.text("metadata.name"),
        service.text("metadata.namespace")
    );
    for port in spec.items("ports") {
        out.begin(Target);
        out.own(Address, &host_port(&host, port.number("port")));
        out.shared(ServicePort, &port.text("port"));
        out.shared(ServicePortName, text(&port["name"]));
        out.shared(ServiceProtocol, protocol(port));
    }
}

fn ingress(spec: &Value, out: &mut Writer) {
    out.shared(IngressClass, text(&spec["ingressClassName"]));
    for rule in spec.items("rules") {
        let host = text(&rule["host"]);
        let wildcard = host
            .split_once('.')
            .map(|(_, domain)| format!("*.{domain}"));
        let mut tls_hosts = spec
            .items("tls")
            .iter()
            .flat_map(|tls| tls.items("hosts"))
            .map(text);
        let has_tls = tls_hosts.any(|name| name == host || Some(name) == wildcard.as_deref());
        let paths = match rule["http"].is_null() {
            true => &[Value::Null],
            false => rule.items("http.paths"),
        };
        for path in paths {
            out.begin(Target);
            out.own(Address, host);
            out.own(IngressHost, host);
            out.own(
                IngressPath,
                path["path"]
                    .as_str()
                    .filter(|path| !path.is_empty())
                    .unwrap_or("/"),
            );
            out.shared(IngressScheme, if has_tls { "https" } else { "http" });
        }
    }
}

fn endpoints(endpoints: &Value, out: &mut Writer) {
    out.own(ServiceKey, &key(&endpoints["metadata"]));
    for subset in endpoints.items("subsets") {
        out.begin(Subset);
        for port in subset.items("ports") {
            out.begin(Port);
            out.own(PortNumber, &port.text("port"));
            out.own(EndpointPortName, text(&port["name"]));
            out.shared(EndpointProtocol, protocol(port));
        }
        for (addresses, is_ready) in [("addresses", "true"), ("notReadyAddresses", "false")] {
            for address in subset.items(addresses) {
                out.begin(Member);
                out.own(MemberIp, text(&address["ip"]));
                reference(
                    &address["targetRef"],
                    [EndpointRefKind, EndpointRefKey],
                    out,
                );
                out.own(EndpointNode, text(&address["nodeName"]));
                out.own(EndpointHostname, text(&address["hostname"]));
                out.shared(EndpointReady, is_ready);
            }
        }
    }
}

fn endpoint_slice(slice: &Value, out: &mut Writer) {
    let metadata = &slice["metadata"];
    let service = &metadata["labels"]["kubernetes.io/service-name"];
    out.own(
        ServiceKey,
        &[text(&metadata["namespace"]), text(service)].join("/"),
    );
    out.shared(SliceAddressType, text(&slice["addressType"]));
    for port in slice.items("ports") {
        out.begin(Port);
        out.own(PortNumber, &port.text("port"));
        out.own(SlicePort, &port.text("port"));
        out.own(SlicePortName, text(&port["name"]));
        out.shared(SliceProtocol, protocol(port));
        out.shared(SliceAppProtocol, text(&port["appProtocol"]));
    }
    for endpoint in slice.items("endpoints") {
        for address in endpoint.items("addresses") {
            out.begin(Member);
            out.own(MemberIp, text(address));
            reference(&endpoint["targetRef"], [SliceRefKind, SliceRefKey], out);
            out.own(SliceNode, text(&endpoint["nodeName"]));
            out.own(SliceHostname, text(&endpoint["hostname"]));
            out.own(SliceZone, text(&endpoint["zone"]));
            out.shared(SliceReady, &endpoint.text("conditions.ready"));
            out.shared(SliceServing, &endpoint.text("conditions.serving"));
            out.shared(SliceTerminating, &endpoint.text("conditions.terminating"));
            for (key, value) in endpoint.entries("deprecatedTopology") {
                out.add(Topology, &sanitize(key), text(value), true);
                out.add(TopologyPresent, &sanitize(key), "true", false);
            }
        }
    }
}

fn reference(reference: &Value, [kind_field, key_field]: [Field; 2], out: &mut Writer) {
    if !reference.is_null() {
        out.shared(kind_field, text(&reference["kind"]));
        out.own(key_field, &key(reference));
    }
}
