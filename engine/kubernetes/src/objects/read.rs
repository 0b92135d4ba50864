//! Converts the JSON of a Kubernetes object into a compact record.
//!
//! Source of the fields: Prometheus discovery/kubernetes.

use super::field::Field::{self, *};
use super::json::Json;
use super::record::{Record, Writer};
use super::resource::Resource;
use ringscrape_discovery::prelude::{host_port, sanitize};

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
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// What is kept of an object.
pub(crate) struct ParsedObject {
    pub(crate) record: Record,
    /// Whether it is an Endpoints object that lacks some of its service's addresses.
    pub(crate) is_truncated: bool,
}

pub(crate) fn object(resource: Resource, object: Json<'_>, out: &mut Writer) -> ParsedObject {
    let annotations = object.get("metadata").get("annotations");
    ParsedObject {
        record: record(resource, object, out),
        is_truncated: annotations.str(OVER_CAPACITY) == "truncated",
    }
}

pub(super) fn record(resource: Resource, object: Json<'_>, out: &mut Writer) -> Record {
    let metadata = object.get("metadata");
    out.own(Key, &key(metadata));
    if Resource::ROLES.contains(&resource) || resource == Resource::Namespace {
        labels_and_annotations(resource, object, out);
    }
    let owner_of_kind = |kind: &str| match controller(metadata) {
        owner if owner.str("kind") == kind => owner.str("name"),
        _ => "",
    };
    let whole = |key: &str| object.get(key).to_value().to_string();
    match resource {
        Resource::Node => node(object, out),
        Resource::Pod => pod(object, out),
        Resource::Service => service(object, out),
        Resource::Endpoints => endpoints(object, out),
        Resource::EndpointSlice => endpoint_slice(object, out),
        Resource::Ingress => ingress(object.get("spec"), out),
        Resource::Namespace => {}
        Resource::ReplicaSet => out.own(DeploymentName, owner_of_kind("Deployment")),
        Resource::Job => out.own(CronJobName, owner_of_kind("CronJob")),
        Resource::Secret | Resource::ConfigMap => out.own(Spec, &whole("data")),
        Resource::ServiceMonitor
        | Resource::PodMonitor
        | Resource::Probe
        | Resource::ScrapeConfig => out.own(Spec, &whole("spec")),
    }
    let has_targets = resource != Resource::Pod || !object.get("status").str("podIP").is_empty();
    out.finish(resource, has_targets)
}

/// Returns the `namespace/name` key from an object's metadata or from an object reference.
pub(crate) fn key(metadata: Json<'_>) -> String {
    [metadata.str("namespace"), metadata.str("name")].join("/")
}

/// The first item whose `key` has this value; null if there is none.
fn find<'a>(mut items: impl Iterator<Item = Json<'a>>, key: &str, value: &str) -> Json<'a> {
    let found = items.find(|item| item.text(key) == value);
    found.unwrap_or_default()
}

fn controller(metadata: Json<'_>) -> Json<'_> {
    find(metadata.items("ownerReferences"), "controller", "true")
}

fn protocol(port: Json<'_>) -> &str {
    port.get("protocol").as_str().unwrap_or("TCP")
}

/// Writes labels and annotations, guessing which values are equal for all pods of one controller
/// and so can be stored once. A wrong guess only costs memory.
fn labels_and_annotations(resource: Resource, object: Json<'_>, out: &mut Writer) {
    let metadata = object.get("metadata");
    let marks = [metadata.str("name"), object.get("status").str("podIP")];
    let is_own = |value: &str| {
        resource != Resource::Pod
            || marks
                .iter()
                .any(|mark| !mark.is_empty() && value.contains(mark))
    };
    for (key, value) in metadata.entries("labels") {
        out.add(
            Label,
            &sanitize(key),
            value,
            key.ends_with("index") || is_own(value),
        );
    }
    for (key, value) in metadata.entries("annotations") {
        out.add(
            Annotation,
            &sanitize(key),
            value,
            value.len() <= SHORT_ANNOTATION_BYTES || is_own(value),
        );
    }
}

fn node(node: Json<'_>, out: &mut Writer) {
    let status = node.get("status");
    let addresses = Vec::from_iter(status.items("addresses"));
    let Some(host) = ADDRESS_TYPES.iter().find_map(|kind| {
        find(status.items("addresses"), "type", kind)
            .get("address")
            .as_str()
    }) else {
        return;
    };
    out.begin(Target);
    let kubelet = status.get("daemonEndpoints").get("kubeletEndpoint");
    out.own(Address, &host_port(host, kubelet.number("Port")));
    out.own(Instance, node.get("metadata").str("name"));
    out.own(ProviderId, node.get("spec").str("providerID"));
    // Go through the addresses in reverse: each label needs the first address of its type, and the
    // last value that is set wins.
    for address in addresses.iter().rev() {
        out.add(
            NodeAddress,
            &sanitize(address.str("type")),
            address.str("address"),
            true,
        );
    }
    for condition in status.items("conditions") {
        let [kind, status] = ["type", "status"].map(|key| condition.str(key).to_lowercase());
        out.add(NodeCondition, &sanitize(&kind), &status, false);
    }
}

fn pod(pod: Json<'_>, out: &mut Writer) {
    let metadata = pod.get("metadata");
    let spec = pod.get("spec");
    let status = pod.get("status");
    out.own(PodIp, status.str("podIP"));
    out.own(PodHostIp, status.str("hostIP"));
    out.own(PodNode, spec.str("nodeName"));
    out.own(PodUid, metadata.str("uid"));
    out.shared(PodPhase, status.str("phase"));
    let ready = find(status.items("conditions"), "type", "Ready")
        .get("status")
        .as_str();
    out.own(PodReady, &ready.unwrap_or("unknown").to_lowercase());
    let owner = controller(metadata);
    out.shared(ControllerKind, owner.str("kind"));
    out.shared(ControllerName, owner.str("name"));
    for (containers, statuses, is_init) in [
        ("containers", "containerStatuses", "false"),
        ("initContainers", "initContainerStatuses", "true"),
    ] {
        for container in spec.items(containers) {
            let name = container.str("name");
            let mut ports = container.items("ports");
            // A container without ports still produces one target.
            for _ in 0..ports.clone().count().max(1) {
                out.begin(Target);
                if let Some(port) = ports.next() {
                    out.shared(ContainerPort, &port.text("containerPort"));
                    out.shared(ContainerPortName, port.str("name"));
                    out.shared(ContainerProtocol, protocol(port));
                }
                out.shared(ContainerName, name);
                out.shared(ContainerImage, container.str("image"));
                out.shared(ContainerInit, is_init);
                out.own(
                    ContainerId,
                    find(status.items(statuses), "name", name).str("containerID"),
                );
            }
        }
    }
}

fn service(service: Json<'_>, out: &mut Writer) {
    let spec = service.get("spec");
    let kind = spec.str("type");
    out.shared(ServiceType, kind);
    match kind {
        "ExternalName" => out.own(ExternalName, spec.str("externalName")),
        _ => out.own(ClusterIp, spec.str("clusterIP")),
    }
    if kind == "LoadBalancer" {
        let ingresses = service.get("status").get("loadBalancer").items("ingress");
        let ips = Vec::from_iter(ingresses.filter_map(|json| json.get("ip").as_str()));
        match ips.is_empty() {
            true => out.own(LoadBalancerIp, spec.str("loadBalancerIP")),
            false => out.own(LoadBalancerIp, &ips.join(",")),
        }
    }
    if spec.str("ipFamilyPolicy").ends_with("DualStack") {
        let primary = spec.items("ipFamilies").next().and_then(Json::as_str);
        out.shared(PrimaryFamily, primary.unwrap_or_default());
    }
    let metadata = service.get("metadata");
    let host = format!("{}.{}.svc", metadata.str("name"), metadata.str("namespace"));
    for port in spec.items("ports") {
        out.begin(Target);
        out.own(Address, &host_port(&host, port.number("port")));
        out.shared(ServicePort, &port.text("port"));
        out.shared(ServicePortName, port.str("name"));
        out.shared(ServiceProtocol, protocol(port));
    }
}

fn ingress(spec: Json<'_>, out: &mut Writer) {
    out.shared(IngressClass, spec.str("ingressClassName"));
    for rule in spec.items("rules") {
        let host = rule.str("host");
        let wildcard = host
            .split_once('.')
            .map(|(_, domain)| format!("*.{domain}"));
        let mut tls_hosts = spec
            .items("tls")
            .flat_map(|tls| tls.items("hosts"))
            .filter_map(Json::as_str);
        let has_tls = tls_hosts.any(|name| name == host || Some(name) == wildcard.as_deref());
        // A rule without `http` has one path.
        let http = rule.get("http");
        for path in http.items("paths").chain(http.is_null().then_some(http)) {
            out.begin(Target);
            out.own(Address, host);
            out.own(IngressHost, host);
            out.own(
                IngressPath,
                path.get("path")
                    .as_str()
                    .filter(|path| !path.is_empty())
                    .unwrap_or("/"),
            );
            out.shared(IngressScheme, if has_tls { "https" } else { "http" });
        }
    }
}

fn endpoints(endpoints: Json<'_>, out: &mut Writer) {
    out.own(ServiceKey, &key(endpoints.get("metadata")));
    for subset in endpoints.items("subsets") {
        out.begin(Subset);
        for port in subset.items("ports") {
            out.begin(Port);
            out.own(PortNumber, &port.text("port"));
            out.own(EndpointPortName, port.str("name"));
            out.shared(EndpointProtocol, protocol(port));
        }
        for (addresses, is_ready) in [("addresses", "true"), ("notReadyAddresses", "false")] {
            for address in subset.items(addresses) {
                out.begin(Member);
                out.own(MemberIp, address.str("ip"));
                reference(
                    address.get("targetRef"),
                    [EndpointRefKind, EndpointRefKey],
                    out,
                );
                out.own(EndpointNode, address.str("nodeName"));
                out.own(EndpointHostname, address.str("hostname"));
                out.shared(EndpointReady, is_ready);
            }
        }
    }
}

fn endpoint_slice(slice: Json<'_>, out: &mut Writer) {
    let metadata = slice.get("metadata");
    let service = metadata.get("labels").str("kubernetes.io/service-name");
    out.own(ServiceKey, &[metadata.str("namespace"), service].join("/"));
    out.shared(SliceAddressType, slice.str("addressType"));
    for port in slice.items("ports") {
        out.begin(Port);
        out.own(PortNumber, &port.text("port"));
        out.own(SlicePort, &port.text("port"));
        out.own(SlicePortName, port.str("name"));
        out.shared(SliceProtocol, protocol(port));
        out.shared(SliceAppProtocol, port.str("appProtocol"));
    }
    for endpoint in slice.items("endpoints") {
        let conditions = endpoint.get("conditions");
        for address in endpoint.items("addresses") {
            out.begin(Member);
            out.own(MemberIp, address.as_str().unwrap_or_default());
            reference(endpoint.get("targetRef"), [SliceRefKind, SliceRefKey], out);
            out.own(SliceNode, endpoint.str("nodeName"));
            out.own(SliceHostname, endpoint.str("hostname"));
            out.own(SliceZone, endpoint.str("zone"));
            out.shared(SliceReady, &conditions.text("ready"));
            out.shared(SliceServing, &conditions.text("serving"));
            out.shared(SliceTerminating, &conditions.text("terminating"));
            for (key, value) in endpoint.entries("deprecatedTopology") {
                out.add(Topology, &sanitize(key), value, true);
                out.add(TopologyPresent, &sanitize(key), "true", false);
            }
        }
    }
}

fn reference(reference: Json<'_>, [kind_field, key_field]: [Field; 2], out: &mut Writer) {
    if !reference.is_null() {
        out.shared(kind_field, reference.str("kind"));
        out.own(key_field, &key(reference));
    }
}
