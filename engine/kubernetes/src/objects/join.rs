//! Joins an object's record with its service, pods, nodes, namespace and owners to form its
//! targets.
//!
//! Source: Prometheus discovery/kubernetes, pod.go, endpoints.go and endpointslice.go.

use super::field::Field;
use super::labels::{address, write_field};
use super::record::{Position, Record, split_key};
use super::resource::Resource;
use super::table::Table;
use ringscrape_target::{LabelWriter, Object};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The related objects and the options for a join.
pub(crate) struct JoinContext<'a> {
    /// The tables in which related objects are looked up. A resource type without a table adds no
    /// labels.
    pub(crate) tables: &'a [(Resource, &'a Table)],
    /// Whether pods get the name of the Job that owns them as a label (`attach_metadata.job`). That
    /// needs no lookup in a table.
    pub(crate) attaches_job: bool,
    /// If set, endpoints on other nodes are left out.
    pub(crate) own_node: Option<&'a str>,
}

/// An object's record, together with the records of the related objects that add labels to its
/// targets.
pub(super) struct JoinedObject {
    pub(super) record: Arc<Record>,
    /// The records of the related objects that add labels. Those that apply to all targets come
    /// first. For Endpoints and EndpointSlices, those that apply to a single address follow.
    pub(super) attached: Box<[Arc<Record>]>,
    endpoints: Option<Box<Endpoints>>,
    /// Whether a related object was missing. It may appear later.
    pub(super) is_incomplete: bool,
    has_targets: bool,
    attaches_job: bool,
}

struct Endpoints {
    /// How many leading records of `JoinedObject::attached` apply to all targets.
    common: usize,
    members: Box<[EndpointAddress]>,
    targets: Box<[EndpointTarget]>,
}

/// One address of an Endpoints or EndpointSlice object.
struct EndpointAddress {
    section: Position,
    /// The range in `JoinedObject::attached` of the related objects that add labels to this address
    /// only.
    attached: std::ops::Range<u32>,
}

enum EndpointTarget {
    /// A target for a port that the endpoints object lists. Holds the index of the address in
    /// `Endpoints::members`, and the port.
    Listed(u32, Position),
    /// A target for a port that only the pod behind an address declares. Holds the index of the
    /// address in `Endpoints::members`, and the port.
    PodOnly(u32, Position),
}

/// Looks up and collects the records of the objects that add labels to one object's targets, such
/// as its node and namespace.
struct Lookup<'a> {
    related: &'a JoinContext<'a>,
    found: Vec<Arc<Record>>,
    is_incomplete: bool,
}

impl<'a> Lookup<'a> {
    fn attach(
        &mut self,
        resource: Resource,
        (namespace, name): (&str, &str),
    ) -> Option<&'a Record> {
        let (_, table) = self
            .related
            .tables
            .iter()
            .find(|(have, _)| *have == resource)?;
        let record = table.get(&[namespace, name].join("/"));
        self.is_incomplete |= record.is_none();
        self.found.extend(record.cloned());
        record.map(|record| &**record)
    }

    fn attach_owner(&mut self, pod: &Record) {
        let resource = match pod.get(Field::ControllerKind) {
            "ReplicaSet" => Resource::ReplicaSet,
            "Job" => Resource::Job,
            _ => return,
        };
        self.attach(resource, (pod.namespace(), pod.get(Field::ControllerName)));
    }

    fn endpoints(&mut self, record: &Record) -> Endpoints {
        let common = self.found.len();
        let mut members = Vec::new();
        let mut targets = Vec::new();
        let mut ports = Vec::new();
        // For each pod key: the pod, the index of an address that refers to it, and those of its
        // ports that the endpoints object lists.
        let mut pods = BTreeMap::new();
        for (field, section) in record.sections() {
            match field {
                Field::Subset => ports.clear(),
                Field::Port => ports.push(section),
                _ if ports.is_empty() => {}
                _ => {
                    let (kind, key, node) = reference(record, section);
                    if self
                        .related
                        .own_node
                        .is_some_and(|own_node| own_node != node)
                    {
                        continue;
                    }
                    let member = members.len() as u32;
                    let start = self.found.len() as u32;
                    if !node.is_empty() {
                        self.attach(Resource::Node, ("", node));
                    }
                    if kind == "Pod"
                        && let Some(pod) = self.attach(Resource::Pod, split_key(key))
                    {
                        self.attach_owner(pod);
                        let (_, _, served) = pods.entry(key).or_insert((pod, member, Vec::new()));
                        served.extend(
                            ports
                                .iter()
                                .map(|port| record.get_in(*port, Field::PortNumber)),
                        );
                    }
                    members.push(EndpointAddress {
                        section,
                        attached: start..self.found.len() as u32,
                    });
                    targets.extend(
                        ports
                            .iter()
                            .map(|port| EndpointTarget::Listed(member, *port)),
                    );
                }
            }
        }
        for (pod, member, served) in pods.into_values() {
            for (_, port) in pod.sections().take(pod.target_count()) {
                let number = pod.get_in(port, Field::ContainerPort);
                if !number.is_empty() && !served.contains(&number) {
                    targets.push(EndpointTarget::PodOnly(member, port));
                }
            }
        }
        Endpoints {
            common,
            members: members.into(),
            targets: targets.into(),
        }
    }
}

/// Returns the kind and key of an endpoint address's `targetRef`, and the name of its node.
fn reference(record: &Record, member: Position) -> (&str, &str, &str) {
    let is_slice = record.resource == Resource::EndpointSlice;
    let fields = match is_slice {
        true => [Field::SliceRefKind, Field::SliceRefKey, Field::SliceNode],
        false => [
            Field::EndpointRefKind,
            Field::EndpointRefKey,
            Field::EndpointNode,
        ],
    };
    let [kind, key, node] = fields.map(|field| record.get_in(member, field));
    match kind == "Node" && (is_slice || node.is_empty()) {
        true => (kind, key, split_key(key).1),
        false => (kind, key, node),
    }
}

/// Finds the pod's port with this number. If several match, the last container's first match wins.
fn container_port(pod: &Record, number: &str) -> Option<Position> {
    let container = |port| pod.get_in(port, Field::ContainerName);
    let ports = pod.sections().map(|(_, port)| port);
    let equal = ports
        .filter(|port| !number.is_empty() && pod.get_in(*port, Field::ContainerPort) == number);
    equal.reduce(|first, next| {
        if container(first) == container(next) {
            first
        } else {
            next
        }
    })
}

impl JoinedObject {
    pub(super) fn new(record: &Arc<Record>, related: &JoinContext<'_>) -> Self {
        let mut lookup = Lookup {
            related,
            found: Vec::new(),
            is_incomplete: false,
        };
        let mut has_targets = true;
        let mut endpoints = None;
        if record.resource == Resource::Pod {
            // A pod gets no targets if the nodes are watched and its node is not among them. This
            // is how a selector for nodes filters pods.
            lookup.attach(Resource::Node, ("", record.get(Field::PodNode)));
            has_targets = !lookup.is_incomplete;
            lookup.attach_owner(record);
        }
        lookup.attach(Resource::Namespace, ("", record.namespace()));
        if record.resource.has_endpoints() {
            let service =
                lookup.attach(Resource::Service, split_key(record.get(Field::ServiceKey)));
            // A dual-stack service has a slice per IP family. Use only the primary family, so that
            // its pods are scraped once.
            let family = service.map_or("", |service| service.get(Field::PrimaryFamily));
            has_targets =
                family.is_empty() || ["", family].contains(&record.get(Field::SliceAddressType));
            endpoints = has_targets.then(|| Box::new(lookup.endpoints(record)));
        }
        Self {
            record: record.clone(),
            attached: lookup.found.as_slice().into(),
            endpoints,
            is_incomplete: lookup.is_incomplete,
            has_targets,
            attaches_job: related.attaches_job,
        }
    }

    fn write_job_name(&self, pod: &Record, out: &mut LabelWriter<'_>) {
        if self.attaches_job && pod.get(Field::ControllerKind) == "Job" {
            write_field(
                Field::JobName,
                &|| pod.get(Field::ControllerName).to_owned(),
                out,
            );
        }
    }

    fn write_endpoint(&self, endpoints: &Endpoints, target: usize, out: &mut LabelWriter<'_>) {
        let record = &self.record;
        let (member, port, is_served) = match endpoints.targets[target] {
            EndpointTarget::Listed(member, port) => (member, port, true),
            EndpointTarget::PodOnly(member, port) => (member, port, false),
        };
        let EndpointAddress { section, attached } = &endpoints.members[member as usize];
        let attached = &self.attached[attached.start as usize..attached.end as usize];
        record.write_head(out);
        for record in self.attached[..endpoints.common].iter().chain(attached) {
            if is_served || record.resource != Resource::Node {
                record.write_attached(out);
            }
        }
        let number = || record.get_in(port, Field::PortNumber);
        if is_served {
            record.write_section(*section, out);
            record.write_section(port, out);
            out.set(&[b"__address__"], &|| {
                address(record.get_in(*section, Field::MemberIp), number())
            });
        }
        let Some(pod) = attached
            .iter()
            .find(|record| record.resource == Resource::Pod)
        else {
            return;
        };
        self.write_job_name(pod, out);
        if !is_served {
            pod.write_section(port, out);
            pod.write_pod_address(port, out);
        } else if let Some(declared) = container_port(pod, number()) {
            pod.write_section(declared, out);
            if record.resource == Resource::Endpoints {
                write_field(
                    Field::ContainerProtocol,
                    &|| record.get_in(port, Field::EndpointProtocol).to_owned(),
                    out,
                );
            }
        }
        // Clear the container ID label, which only targets of role `pod` have.
        write_field(Field::ContainerId, &String::new, out);
    }
}

impl Object for JoinedObject {
    fn target_count(&self) -> usize {
        match &self.endpoints {
            Some(endpoints) => endpoints.targets.len(),
            None if self.has_targets => self.record.target_count(),
            None => 0,
        }
    }

    fn write_labels(&self, target: usize, out: &mut LabelWriter<'_>) {
        if let Some(endpoints) = &self.endpoints {
            return self.write_endpoint(endpoints, target, out);
        }
        self.record.write_labels(target, out);
        self.write_job_name(&self.record, out);
        for record in &self.attached {
            record.write_attached(out);
        }
    }

    fn is_common(&self, label: &str) -> bool {
        self.record.is_common(label)
    }
}
