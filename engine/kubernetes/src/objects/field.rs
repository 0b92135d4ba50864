//! Lists the fields of a Kubernetes object that are kept in its compact `Record`, and the label
//! that each one becomes.

macro_rules! fields {
    ($($field:ident $label:literal,)*) => {
        /// Identifies a value in a record. It is stored as one byte.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Field { $($field,)* }

        const FIELDS: &[(Field, &str)] = &[$((Field::$field, $label),)*];
    };
}

// Each string is the label name after `__meta_kubernetes_`. An empty string means that the field is
// not a label, or that the module `labels` builds its name.
fields! {
    // Each field in this group starts a section of the record, which holds the fields of one
    // target, subset, port or endpoint address.
    Target "",
    Subset "",
    Port "",
    Member "",
    // The fields in this group are entries of a map. The entry's key is appended to the label name.
    Label "",
    Annotation "",
    NodeAddress "node_address_",
    NodeCondition "node_condition_",
    Topology "endpointslice_endpoint_topology_",
    TopologyPresent "endpointslice_endpoint_topology_present_",
    // The remaining fields are plain values.
    Key "",
    Address "",
    Instance "",
    Spec "",
    ProviderId "node_provider_id",
    PodIp "pod_ip",
    PodHostIp "pod_host_ip",
    PodNode "pod_node_name",
    PodUid "pod_uid",
    PodPhase "pod_phase",
    PodReady "pod_ready",
    ControllerKind "pod_controller_kind",
    ControllerName "pod_controller_name",
    DeploymentName "pod_deployment_name",
    JobName "pod_job_name",
    CronJobName "pod_cronjob_name",
    ContainerName "pod_container_name",
    ContainerId "pod_container_id",
    ContainerImage "pod_container_image",
    ContainerInit "pod_container_init",
    ContainerPortName "pod_container_port_name",
    ContainerPort "pod_container_port_number",
    ContainerProtocol "pod_container_port_protocol",
    ServiceType "service_type",
    ClusterIp "service_cluster_ip",
    ExternalName "service_external_name",
    LoadBalancerIp "service_loadbalancer_ip",
    PrimaryFamily "",
    ServicePortName "service_port_name",
    ServicePort "service_port_number",
    ServiceProtocol "service_port_protocol",
    IngressClass "ingress_class_name",
    IngressHost "ingress_host",
    IngressPath "ingress_path",
    IngressScheme "ingress_scheme",
    ServiceKey "",
    MemberIp "",
    PortNumber "",
    EndpointPortName "endpoint_port_name",
    EndpointProtocol "endpoint_port_protocol",
    EndpointReady "endpoint_ready",
    EndpointNode "endpoint_node_name",
    EndpointHostname "endpoint_hostname",
    EndpointRefKind "endpoint_address_target_kind",
    EndpointRefKey "endpoint_address_target_name",
    SliceAddressType "endpointslice_address_type",
    SlicePort "endpointslice_port",
    SlicePortName "endpointslice_port_name",
    SliceProtocol "endpointslice_port_protocol",
    SliceAppProtocol "endpointslice_port_app_protocol",
    SliceReady "endpointslice_endpoint_conditions_ready",
    SliceServing "endpointslice_endpoint_conditions_serving",
    SliceTerminating "endpointslice_endpoint_conditions_terminating",
    SliceNode "endpointslice_endpoint_node_name",
    SliceHostname "endpointslice_endpoint_hostname",
    SliceZone "endpointslice_endpoint_zone",
    SliceRefKind "endpointslice_address_target_kind",
    SliceRefKey "endpointslice_address_target_name",
}

impl Field {
    pub(super) fn from_byte(byte: u8) -> Self {
        FIELDS[usize::from(byte)].0
    }

    pub(super) fn label(self) -> &'static str {
        FIELDS[self as usize].1
    }

    pub(super) fn begins_section(self) -> bool {
        self as u8 <= Self::Member as u8
    }

    pub(super) fn has_key(self) -> bool {
        !self.begins_section() && self as u8 <= Self::TopologyPresent as u8
    }
}
