//! Amazon MSK discovery: a target for each broker or controller endpoint of a provisioned cluster.

use crate::aws_api::{self, Aws, CLUSTERS, Calls, Service, request_concurrency};
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "msk",
        about: "A target for each endpoint of a broker or controller. The JMX exporter has \
                `port` 11001, the node exporter 11002. Labels `__meta_msk_*`.",
        keys: &[aws_api::KEYS, &[CLUSTERS, request_concurrency("10")]],
        http: Http::All,
        check: aws_api::check,
    },
    metrics: &[],
    run: |source| Box::pin(aws_api::run(source, &SERVICE)),
};

pub(crate) static SERVICE: Service = Service {
    name: "kafka",
    version: "",
    list: |aws| Box::pin(list(aws)),
};

const CLUSTER_LABELS: &[(&str, &str)] = &[
    ("cluster_arn", "clusterArn"),
    ("cluster_name", "clusterName"),
    ("cluster_state", "state"),
    ("cluster_type", "clusterType"),
    ("cluster_version", "currentVersion"),
];

const SOFTWARE_LABELS: &[(&str, &str)] = &[
    ("cluster_configuration_arn", "configurationArn"),
    ("cluster_configuration_revision", "configurationRevision"),
    ("cluster_kafka_version", "kafkaVersion"),
];

const NODE_LABELS: &[(&str, &str)] = &[
    ("broker_client_subnet", "brokerNodeInfo.clientSubnet"),
    ("broker_client_vpc_ip", "brokerNodeInfo.clientVpcIpAddress"),
    ("node_added_time", "addedToClusterTime"),
    ("node_arn", "nodeARN"),
    ("node_attached_eni", "brokerNodeInfo.attachedENIId"),
    ("node_instance_type", "instanceType"),
];

const NEXT_PAGE: Next = Next::Token("nextToken", "nextToken");
const PAGE_SIZE: (&str, &str) = ("maxResults", "100");

async fn list(aws: &Aws) -> Result<Vec<Target>> {
    let api = &aws.api;
    let mut calls = Calls::new();
    for arn in aws.source.texts("clusters") {
        calls.push(Box::pin(async move {
            let path = format!("/api/v2/clusters/{}", escape(arn));
            Ok(api.get(&path, &[]).await?["clusterInfo"].clone())
        }));
    }
    let query = [("clusterTypeFilter", "PROVISIONED"), PAGE_SIZE];
    let mut clusters = match calls.is_empty() {
        true => {
            api.pages("/api/v2/clusters", &query, "clusterInfoList", NEXT_PAGE)
                .await?
        }
        false => aws.run_concurrently(calls).await?,
    };
    clusters.retain(|cluster| cluster["clusterType"] == "PROVISIONED");
    let mut calls = Calls::new();
    for cluster in &clusters {
        calls.push(Box::pin(async move {
            let path = format!("/v1/clusters/{}/nodes", escape(&cluster.text("clusterArn")));
            let nodes = api
                .pages(&path, &[PAGE_SIZE], "nodeInfoList", NEXT_PAGE)
                .await?;
            Ok(nodes.into())
        }));
    }
    let mut targets = Vec::new();
    for (nodes, cluster) in aws.run_concurrently(calls).await?.iter().zip(&clusters) {
        for node in nodes.items("") {
            add_targets(&mut targets, cluster, node, aws.source.port());
        }
    }
    Ok(targets)
}

fn add_targets(targets: &mut Vec<Target>, cluster: &Value, node: &Value, port: u64) {
    let exporters = cluster.at("provisioned.openMonitoring.prometheus");
    let enabled = |name: &str| exporters[name].text("enabledInBroker");
    let mut target = Target::new("__meta_msk_");
    target.copy(cluster, CLUSTER_LABELS);
    target.copy(
        cluster.at("provisioned.currentBrokerSoftwareInfo"),
        SOFTWARE_LABELS,
    );
    target.copy_map("cluster_tag_", &cluster["tags"]);
    target.set("cluster_jmx_exporter_enabled", &enabled("jmxExporter"));
    target.copy(node, NODE_LABELS);
    let role = if node["brokerNodeInfo"].is_object() {
        let id = node.at("brokerNodeInfo.brokerId").as_f64().unwrap_or(0.0);
        target.set("broker_id", &format!("{id:.0}"));
        target.set("broker_node_exporter_enabled", &enabled("nodeExporter"));
        "broker"
    } else {
        "controller"
    };
    target.set("node_type", &role.to_uppercase());
    let hosts = node.texts(&format!("{role}NodeInfo.endpoints"));
    for (index, host) in hosts.iter().enumerate() {
        target.set(&format!("{role}_endpoint_index"), &index.to_string());
        target.address(host, port);
        targets.push(target.clone());
    }
}
