//! Amazon ElastiCache discovery: a target for each serverless cache and each node of a cluster.

use crate::aws_api::{self, Aws, CLUSTERS, Service, copy_fields, flatten, request_concurrency};
use crate::cloud::copy_tags;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "elasticache",
        about: "A target for each serverless cache and each node of a cluster, with its own \
                port. Labels `__meta_elasticache_*`.",
        keys: &[aws_api::KEYS, &[CLUSTERS, request_concurrency("10")]],
        http: Http::All,
        check: aws_api::check,
    },
    metrics: &[],
    run: |source| Box::pin(aws_api::run(source, &SERVICE)),
};

pub(crate) static SERVICE: Service = Service {
    name: "elasticache",
    version: "2015-02-02",
    list: |aws| Box::pin(list(aws)),
};

// The API fields of a serverless cache that become labels. Like the following tables, it is in the
// format that `copy_fields` takes.
const SERVERLESS_FIELDS: &str = "
    name=ServerlessCacheName ARN CreateTime DailySnapshotTime Description Endpoint.Address
    Endpoint.Port Engine FullEngineVersion KmsKeyId MajorEngineVersion SnapshotRetentionLimit
    Status UserGroupId endpoint_reader_address=ReaderEndpoint.Address
    endpoint_reader_port=ReaderEndpoint.Port
    cache_usage_limit_data_storagemaximum=CacheUsageLimits.DataStorage.Maximum
    cache_usage_limit_data_storageminimum=CacheUsageLimits.DataStorage.Minimum
    cache_usage_limit_data_storageunit=CacheUsageLimits.DataStorage.Unit
    cache_usage_limit_ecpu_per_secondmaximum=CacheUsageLimits.ECPUPerSecond.Maximum
    cache_usage_limit_ecpu_per_secondminimum=CacheUsageLimits.ECPUPerSecond.Minimum";

const CLUSTER_FIELDS: &str = "
    ARN AtRestEncryptionEnabled AuthTokenEnabled AutoMinorVersionUpgrade CacheClusterCreateTime
    CacheClusterId CacheClusterStatus CacheNodeType CacheSubnetGroupName
    ClientDownloadLandingPage ConfigurationEndpoint.Address ConfigurationEndpoint.Port Engine
    EngineVersion IpDiscovery NetworkType NumCacheNodes PreferredAvailabilityZone
    PreferredMaintenanceWindow PreferredOutpostArn ReplicationGroupId
    ReplicationGroupLogDeliveryEnabled SnapshotRetentionLimit SnapshotWindow
    TransitEncryptionEnabled TransitEncryptionMode PendingModifiedValues.AuthTokenStatus
    PendingModifiedValues.CacheNodeType PendingModifiedValues.EngineVersion
    PendingModifiedValues.NumCacheNodes PendingModifiedValues.TransitEncryptionEnabled
    PendingModifiedValues.TransitEncryptionMode
    auth_token_last_modified=AuthTokenLastModifiedDate
    cache_parameter_group=CacheParameterGroup.CacheParameterGroupName
    notification_topic_arn=NotificationConfiguration.TopicArn
    notification_topic_status=NotificationConfiguration.TopicStatus";

const LOG_DELIVERY_FIELDS: &str = "
    DestinationType LogFormat LogType Message Status
    log_group=DestinationDetails.CloudWatchLogsDetails.LogGroup
    delivery_stream=DestinationDetails.KinesisFirehoseDetails.DeliveryStream";

const NODE_FIELDS: &str = "
    availability_zone=CustomerAvailabilityZone create_time=CacheNodeCreateTime id=CacheNodeId
    status=CacheNodeStatus CustomerOutpostArn Endpoint.Address Endpoint.Port ParameterGroupStatus
    SourceCacheNodeId";

/// Lists in the API response whose items become numbered labels. Each row has the list's path, the
/// pattern of the label names and the fields to copy with `copy_fields`.
const NUMBERED_LISTS: &[[&str; 3]] = &[
    [
        "SecurityGroupIds.SecurityGroupId",
        "*",
        "security_group_id=",
    ],
    ["SubnetIds.SubnetId", "*", "subnet_id="],
    [
        "SecurityGroups.member",
        "security_group_membership_*",
        "id=SecurityGroupId Status",
    ],
    [
        "LogDeliveryConfigurations.LogDeliveryConfiguration",
        "log_delivery_configuration_*",
        LOG_DELIVERY_FIELDS,
    ],
];

async fn list(aws: &Aws) -> Result<Vec<Target>> {
    let with_nodes = json!({"ShowCacheNodeInfo": true});
    let calls = vec![
        aws.query(
            "DescribeServerlessCaches",
            json!({}),
            "ServerlessCaches.member",
        ),
        aws.query(
            "DescribeCacheClusters",
            with_nodes,
            "CacheClusters.CacheCluster",
        ),
    ];
    let mut caches = flatten(aws.run_concurrently(calls).await?);
    caches.retain(|cache| {
        is_selected(cache, aws.source.texts("clusters")) && nodes(cache).iter().any(has_endpoint)
    });
    let calls = caches.iter().map(|cache| Box::pin(tags(aws, cache)) as _);
    let all_tags = aws.run_concurrently(calls.collect()).await?;
    let arns = caches.iter().map(|cache| cache.text("ARN"));
    *lock(&aws.tags) = arns.zip(all_tags.iter().cloned()).collect();
    let mut targets = Vec::new();
    for (tags, cache) in all_tags.iter().zip(&caches) {
        if tags.is_null() {
            continue;
        }
        let common = labels(cache, tags);
        for node in nodes(cache).iter().filter(|node| has_endpoint(node)) {
            let mut target = common.clone();
            target.address(&node.text("Endpoint.Address"), node.number("Endpoint.Port"));
            if !is_serverless(cache) {
                copy_fields(&mut target, "cache_cluster_node_*", node, NODE_FIELDS);
            }
            targets.push(target);
        }
    }
    Ok(targets)
}

/// Fetches a cache's tags. The API does not return them while the cache is unavailable, as during a
/// snapshot, so the previous tags are kept. If there are none, the result is null, and the cache is
/// left out rather than scraped with different labels.
async fn tags(aws: &Aws, cache: &Value) -> Result<Value> {
    let form = json!({"ResourceName": cache["ARN"]});
    match aws.query("ListTagsForResource", form, "TagList.Tag").await {
        Err(error) if matches!(error.status, Some(400 | 404)) && !error.is_temporary => {
            let arn = cache.text("ARN");
            let known = lock(&aws.tags).get(&arn).cloned();
            if known.is_none() {
                tracing::warn!(arn, %error, "leaving out a cache until its tags can be read");
            }
            Ok(known.unwrap_or_default())
        }
        response => response,
    }
}

fn is_serverless(cache: &Value) -> bool {
    cache["ServerlessCacheName"].is_string()
}

/// Returns the nodes of a cache. A serverless cache counts as a single node.
fn nodes(cache: &Value) -> &[Value] {
    match is_serverless(cache) {
        true => std::slice::from_ref(cache),
        false => cache.items("CacheNodes.CacheNode"),
    }
}

fn has_endpoint(node: &Value) -> bool {
    node.at("Endpoint.Address").is_string()
}

/// Whether `arns` selects the cache. As in Prometheus, if no ARN is of the cache's type, all caches
/// of that type are selected.
fn is_selected(cache: &Value, arns: &[String]) -> bool {
    let kind = match is_serverless(cache) {
        true => ":serverlesscache:",
        false => ":replicationgroup:",
    };
    let fields = [
        "ServerlessCacheName",
        "ReplicationGroupId",
        "CacheClusterId",
    ];
    let mut wanted = arns
        .iter()
        .filter_map(|arn| arn.split_once(kind))
        .peekable();
    wanted.peek().is_none()
        || wanted.any(|(_, name)| fields.iter().any(|field| cache[field] == name))
}

fn labels(cache: &Value, tags: &Value) -> Target {
    let (option, prefix, table) = match is_serverless(cache) {
        true => ("serverless", "serverless_cache_", SERVERLESS_FIELDS),
        false => ("node", "cache_cluster_", CLUSTER_FIELDS),
    };
    let mut target = Target::new("__meta_elasticache_");
    target.set("deployment_option", option);
    copy_fields(&mut target, &format!("{prefix}*"), cache, table);
    copy_tags(&mut target, &format!("{prefix}tag_"), tags.items(""));
    for [path, pattern, table] in NUMBERED_LISTS {
        for (index, item) in cache.items(path).iter().enumerate() {
            let pattern = format!("{prefix}{pattern}_{index}");
            copy_fields(&mut target, &pattern, item, table);
        }
    }
    let removed = cache.texts("PendingModifiedValues.CacheNodeIdsToRemove.CacheNodeId");
    let name = "cache_cluster_pending_modified_values_cache_node_ids_to_remove";
    target.set(name, &removed.join(","));
    target
}
