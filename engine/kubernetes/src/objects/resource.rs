//! The types of Kubernetes objects, with their names and API paths.

use Resource::*;
use ringscrape_discovery::prelude::escape;

/// The types of objects that are listed and watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Resource {
    Node,
    Pod,
    Service,
    Endpoints,
    EndpointSlice,
    Ingress,
    Namespace,
    ReplicaSet,
    Job,
    Secret,
    ConfigMap,
    ServiceMonitor,
    PodMonitor,
    Probe,
    ScrapeConfig,
}

impl Resource {
    /// The resources that can be a discovery `role`.
    pub(crate) const ROLES: [Self; 6] = [Node, Pod, Service, Endpoints, EndpointSlice, Ingress];
    /// The Prometheus Operator's resources, which describe jobs.
    pub(crate) const MONITORS: [Self; 4] = [ServiceMonitor, PodMonitor, Probe, ScrapeConfig];

    fn names(self) -> [&'static str; 3] {
        const OPERATOR: &str = "apis/monitoring.coreos.com/v1";
        match self {
            Node => ["node", "nodes", "api/v1"],
            Pod => ["pod", "pods", "api/v1"],
            Service => ["service", "services", "api/v1"],
            Endpoints => ["endpoints", "endpoints", "api/v1"],
            EndpointSlice => [
                "endpointslice",
                "endpointslices",
                "apis/discovery.k8s.io/v1",
            ],
            Ingress => ["ingress", "ingresses", "apis/networking.k8s.io/v1"],
            Namespace => ["namespace", "namespaces", "api/v1"],
            ReplicaSet => ["replicaset", "replicasets", "apis/apps/v1"],
            Job => ["job", "jobs", "apis/batch/v1"],
            Secret => ["secret", "secrets", "api/v1"],
            ConfigMap => ["configmap", "configmaps", "api/v1"],
            ServiceMonitor => ["serviceMonitor", "servicemonitors", OPERATOR],
            PodMonitor => ["podMonitor", "podmonitors", OPERATOR],
            Probe => ["probe", "probes", OPERATOR],
            ScrapeConfig => [
                "scrapeConfig",
                "scrapeconfigs",
                "apis/monitoring.coreos.com/v1alpha1",
            ],
        }
    }

    /// The resource's name as used in discovery roles, labels and job names.
    pub(crate) fn name(self) -> &'static str {
        self.names()[0]
    }

    /// The plural name, as used in API paths and RBAC rules.
    pub(crate) fn plural(self) -> &'static str {
        self.names()[1]
    }

    /// The API path for listing the objects in `namespace`, or in all namespaces if it is empty.
    pub(crate) fn path(self, namespace: &str) -> String {
        let [_, plural, group] = self.names();
        match namespace {
            "" => format!("/{group}/{plural}"),
            _ => format!("/{group}/namespaces/{}/{plural}", escape(namespace)),
        }
    }

    pub(crate) fn is_namespaced(self) -> bool {
        !matches!(self, Node | Namespace)
    }

    pub(crate) fn has_endpoints(self) -> bool {
        matches!(self, Endpoints | EndpointSlice)
    }

    /// Whether objects of this type have `data`, as Secrets and ConfigMaps do. They are only ever
    /// read one at a time, by name.
    pub(crate) fn has_data(self) -> bool {
        matches!(self, Secret | ConfigMap)
    }

    pub(crate) fn needs_metadata_only(self) -> bool {
        matches!(self, Namespace | ReplicaSet | Job)
    }
}
