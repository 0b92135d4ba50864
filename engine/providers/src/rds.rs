//! Amazon RDS discovery: a target for each instance of each cluster.

use crate::aws_api::{
    self, Aws, CLUSTERS, Service, add_list, copy_fields, flatten, request_concurrency,
};
use crate::cloud::{copy_tags, find};
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "rds",
        about: "A target for each instance of a cluster: its endpoint with the configured \
                `port`. Labels `__meta_rds_cluster_*` and `__meta_rds_instance_*`.",
        keys: &[
            aws_api::KEYS,
            &[CLUSTERS, FILTERS, request_concurrency("10")],
        ],
        http: Http::All,
        check: aws_api::check,
    },
    metrics: &[],
    run: |source| Box::pin(aws_api::run(source, &SERVICE)),
};

pub(crate) static SERVICE: Service = Service {
    name: "rds",
    version: "2014-10-31",
    list: |aws| Box::pin(list(aws)),
};

/// The API fields that become labels for both clusters and instances, in the format that
/// [`copy_fields`] takes.
const COMMON_FIELDS: &str = "
    ActivityStreamKinesisStreamName ActivityStreamKmsKeyId ActivityStreamMode
    ActivityStreamStatus AllocatedStorage AutoMinorVersionUpgrade AutomaticRestartTime
    AwsBackupRecoveryPointArn BackupRetentionPeriod CharacterSetName CopyTagsToSnapshot
    DatabaseInsightsMode DBSystemId DeletionProtection Engine EngineLifecycleSupport
    EngineVersion IAMDatabaseAuthenticationEnabled Iops KmsKeyId LatestRestorableTime
    MasterUsername MonitoringInterval MonitoringRoleArn MultiAZ NetworkType PercentProgress
    PerformanceInsightsEnabled PerformanceInsightsKMSKeyId PerformanceInsightsRetentionPeriod
    PreferredBackupWindow PreferredMaintenanceWindow PubliclyAccessible StorageEncrypted
    StorageEncryptionType StorageThroughput StorageType UpgradeRolloutOrder";

const CLUSTER_FIELDS: &str = "
    arn=DBClusterArn identifier=DBClusterIdentifier instance_class=DBClusterInstanceClass
    parameter_group=DBClusterParameterGroup resource_id=DbClusterResourceId
    subnet_group=DBSubnetGroup BacktrackConsumedChangeRecords BacktrackWindow Capacity
    CloneGroupId ClusterCreateTime ClusterScalabilityType CrossAccountClone DatabaseName
    EarliestBacktrackTime EarliestRestorableTime Endpoint EngineMode GlobalClusterIdentifier
    GlobalWriteForwardingRequested GlobalWriteForwardingStatus HostedZoneId HttpEndpointEnabled
    IOOptimizedNextAllowedModificationTime LocalWriteForwardingStatus Port ReaderEndpoint
    ReplicationSourceIdentifier ServerlessV2PlatformVersion Status";

const INSTANCE_FIELDS: &str = "
    arn=DBInstanceArn class=DBInstanceClass identifier=DBInstanceIdentifier port=DbInstancePort
    resource_id=DbiResourceId status=DBInstanceStatus
    subnet_group=DBSubnetGroup.DBSubnetGroupName ActivityStreamEngineNativeAuditFieldsIncluded
    ActivityStreamPolicyStatus AutomationMode AvailabilityZone BackupTarget
    CACertificateIdentifier CustomIamInstanceProfile CustomerOwnedIpEnabled DBClusterIdentifier
    DBName DedicatedLogVolume Endpoint.Address Endpoint.HostedZoneId Endpoint.Port
    EnhancedMonitoringResourceArn InstanceCreateTime IsStorageConfigUpgradeAvailable LicenseModel
    ListenerEndpoint.Address ListenerEndpoint.HostedZoneId ListenerEndpoint.Port
    MaxAllocatedStorage MultiTenant NcharCharacterSetName PromotionTier
    ReadReplicaSourceDBClusterIdentifier ReadReplicaSourceDBInstanceIdentifier ReplicaMode
    ResumeFullAutomationModeTime SecondaryAvailabilityZone StorageVolumeStatus TdeCredentialArn
    Timezone";

async fn list(aws: &Aws) -> Result<Vec<Target>> {
    let describe = |form| aws.query("DescribeDBClusters", form, "DBClusters.DBCluster");
    let mut calls = Vec::new();
    for arn in aws.source.texts("clusters") {
        calls.push(describe(json!({"DBClusterIdentifier": arn})));
    }
    if calls.is_empty() {
        calls.push(describe(json!({})));
    }
    let clusters = flatten(aws.run_concurrently(calls).await?);
    let mut form = json!({"Filters.Filter.1.Name": "db-cluster-id"});
    for (number, filter) in (2..).zip(aws.source.list("filters")) {
        form[format!("Filters.Filter.{number}.Name")] = filter.text("name").into();
        let prefix = format!("Filters.Filter.{number}.Values.Value");
        add_list(&mut form, &prefix, filter.texts("values"));
    }
    let mut calls = Vec::new();
    for cluster in &clusters {
        form["Filters.Filter.1.Values.Value.1"] = cluster["DBClusterIdentifier"].clone();
        calls.push(aws.query(
            "DescribeDBInstances",
            form.clone(),
            "DBInstances.DBInstance",
        ));
    }
    let mut targets = Vec::new();
    for (instances, cluster) in aws.run_concurrently(calls).await?.iter().zip(&clusters) {
        let mut common = Target::new("__meta_rds_");
        copy_fields(&mut common, "cluster_*", cluster, COMMON_FIELDS);
        copy_fields(&mut common, "cluster_*", cluster, CLUSTER_FIELDS);
        copy_tags(&mut common, "cluster_tag_", cluster.items("TagList.Tag"));
        let members = cluster.items("DBClusterMembers.DBClusterMember");
        for instance in instances.items("") {
            // An instance that is being created has no endpoint yet.
            let Some(host) = instance.at("Endpoint.Address").as_str() else {
                continue;
            };
            let mut target = common.clone();
            target.address(host, aws.source.port());
            copy_fields(&mut target, "instance_*", instance, COMMON_FIELDS);
            copy_fields(&mut target, "instance_*", instance, INSTANCE_FIELDS);
            copy_tags(&mut target, "instance_tag_", instance.items("TagList.Tag"));
            let member = find(
                members,
                "DBInstanceIdentifier",
                target.get("instance_identifier"),
            );
            copy_fields(&mut target, "instance_*", member, "IsClusterWriter");
            targets.push(target);
        }
    }
    Ok(targets)
}
