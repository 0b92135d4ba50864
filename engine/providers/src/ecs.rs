//! Amazon ECS discovery: a target for each task that has an address. Hosts are looked up in EC2.

use crate::aws_api::{self, Aws, CLUSTERS, Service, add_list, flatten, request_concurrency};
use crate::cloud::{column, copy_tags, find};
use crate::ec2;
use crate::index::Index;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "ecs",
        about: "A target for each task: the address of its network interface, else of its EC2 \
                instance. Labels `__meta_ecs_*`.",
        keys: &[aws_api::KEYS, &[CLUSTERS, request_concurrency("20")]],
        http: Http::All,
        check: aws_api::check,
    },
    metrics: &[],
    run: |source| Box::pin(aws_api::run(source, &SERVICE)),
};

pub(crate) static SERVICE: Service = Service {
    name: "ecs",
    version: "AmazonEC2ContainerServiceV20141113",
    list: |aws| Box::pin(list(aws)),
};

const CLUSTER_LABELS: &[(&str, &str)] =
    &[("cluster", "clusterName"), ("cluster_arn", "clusterArn")];

const SERVICE_LABELS: &[(&str, &str)] = &[
    ("service", "serviceName"),
    ("service_arn", "serviceArn"),
    ("service_status", "status"),
];

const TASK_LABELS: &[(&str, &str)] = &[
    ("availability_zone", "availabilityZone"),
    ("container_instance_arn", "containerInstanceArn"),
    ("desired_status", "desiredStatus"),
    ("health_status", "healthStatus"),
    ("last_status", "lastStatus"),
    ("launch_type", "launchType"),
    ("platform_family", "platformFamily"),
    ("platform_version", "platformVersion"),
    ("task_arn", "taskArn"),
    ("task_definition", "taskDefinitionArn"),
    ("task_group", "group"),
];

const INSTANCE_LABELS: &[(&str, &str)] = &[
    ("ec2_instance_type", "instanceType"),
    ("ec2_instance_private_ip", "privateIpAddress"),
    ("ec2_instance_public_ip", "ipAddress"),
];

/// The labels that a task without its own network interface inherits from its EC2 instance.
const BRIDGE_LABELS: &[(&str, &str)] = &[
    ("ip_address", "privateIpAddress"),
    ("public_ip", "ipAddress"),
    ("subnet_id", "subnetId"),
];

/// The objects that the tasks of a cluster refer to.
struct Related {
    services: Index,
    container_instances: Index,
    instances: Index,
    interfaces: Index,
}

async fn list(aws: &Aws) -> Result<Vec<Target>> {
    let mut names = aws.source.texts("clusters").to_vec();
    if names.is_empty() {
        let arns = aws.json("ListClusters", json!({"maxResults": 100}), "clusterArns");
        names = arns.await?.texts("");
    }
    let mut targets = Vec::new();
    for cluster in describe(aws, "DescribeClusters", "clusters", "", names).await? {
        let arn = cluster.text("clusterArn");
        let tasks = arns(aws, "ListTasks", "taskArns", &arn).await?;
        if tasks.is_empty() {
            continue;
        }
        let tasks = describe(aws, "DescribeTasks", "tasks", &arn, tasks).await?;
        let related = related(aws, &arn, &tasks).await?;
        for task in &tasks {
            targets.extend(target(aws, &cluster, &related, task));
        }
    }
    Ok(targets)
}

async fn arns(
    aws: &Aws,
    action: &'static str,
    field: &'static str,
    cluster: &str,
) -> Result<Vec<String>> {
    let body = json!({"cluster": cluster, "maxResults": 100});
    Ok(aws.json(action, body, field).await?.texts(""))
}

/// Describes objects in batches. `field` is the name of their list in both request and response.
async fn describe(
    aws: &Aws,
    action: &'static str,
    field: &'static str,
    cluster: &str,
    mut arns: Vec<String>,
) -> Result<Vec<Value>> {
    arns.sort_unstable();
    arns.dedup();
    let mut calls = Vec::new();
    for batch in arns.chunks(if field == "services" { 10 } else { 100 }) {
        let mut body = json!({field: batch, "include": ["TAGS"]});
        if !cluster.is_empty() {
            body["cluster"] = cluster.into();
        }
        calls.push(aws.json(action, body, field));
    }
    aws.run_concurrently(calls).await.map(flatten)
}

/// Describes EC2 objects by id. It uses a filter, because a request with a list of ids fails
/// entirely if one of them no longer exists.
async fn describe_at_ec2(
    aws: &Aws,
    [action, filter, items]: [&'static str; 3],
    ids: &[String],
) -> Result<Vec<Value>> {
    let mut calls = Vec::new();
    for batch in ids.chunks(100) {
        let mut form = json!({"Filter.1.Name": filter});
        add_list(&mut form, "Filter.1.Value", batch);
        calls.push(aws.other_service(&ec2::SERVICE).query(action, form, items));
    }
    aws.run_concurrently(calls).await.map(flatten)
}

async fn related(aws: &Aws, cluster: &str, tasks: &[Value]) -> Result<Related> {
    let services = arns(aws, "ListServices", "serviceArns", cluster).await?;
    let services = describe(aws, "DescribeServices", "services", cluster, services).await?;
    let action = "DescribeContainerInstances";
    let hosts = column(tasks, "containerInstanceArn");
    let hosts = describe(aws, action, "containerInstances", cluster, hosts).await?;
    let call = ["DescribeInstances", "instance-id", "reservationSet.item"];
    let mut instances = Vec::new();
    for reservation in describe_at_ec2(aws, call, &column(&hosts, "ec2InstanceId")).await? {
        instances.extend_from_slice(reservation.items("instancesSet.item"));
    }
    let mut ids = Vec::from_iter(tasks.iter().map(|task| detail(task, "networkInterfaceId")));
    ids.retain(|id| !id.is_empty());
    let call = [
        "DescribeNetworkInterfaces",
        "network-interface-id",
        "networkInterfaceSet.item",
    ];
    let interfaces = describe_at_ec2(aws, call, &ids).await?;
    Ok(Related {
        services: Index::new(services, "serviceName"),
        container_instances: Index::new(hosts, "containerInstanceArn"),
        instances: Index::new(instances, "instanceId"),
        interfaces: Index::new(interfaces, "networkInterfaceId"),
    })
}

fn attachment(task: &Value) -> &Value {
    find(task.items("attachments"), "type", "ElasticNetworkInterface")
}

fn detail(task: &Value, name: &str) -> String {
    find(attachment(task).items("details"), "name", name).text("value")
}

fn target(aws: &Aws, cluster: &Value, related: &Related, task: &Value) -> Option<Target> {
    let group = task.text("group");
    let service = related
        .services
        .get(group.strip_prefix("service:").unwrap_or(""));
    let host = task.text("containerInstanceArn");
    let instance_id = related.container_instances.get(&host).text("ec2InstanceId");
    let instance = related.instances.get(&instance_id);
    let mut target = Target::new("__meta_ecs_");
    target.set("region", &aws.region);
    target.set("ec2_instance_id", &instance_id);
    for (object, labels, prefix, tags) in [
        (cluster, CLUSTER_LABELS, "tag_cluster_", "tags"),
        (service, SERVICE_LABELS, "tag_service_", "tags"),
        (task, TASK_LABELS, "tag_task_", "tags"),
        (instance, INSTANCE_LABELS, "tag_ec2_", "tagSet.item"),
    ] {
        target.copy(object, labels);
        copy_tags(&mut target, prefix, object.items(tags));
    }
    if attachment(task).is_null() {
        target.set("network_mode", "bridge");
        target.copy(instance, BRIDGE_LABELS);
    } else {
        let interface = related.interfaces.get(&detail(task, "networkInterfaceId"));
        target.set("network_mode", "awsvpc");
        target.set("ip_address", &detail(task, "privateIPv4Address"));
        target.set("subnet_id", &detail(task, "subnetId"));
        target.set("public_ip", &interface.text("association.publicIp"));
    }
    let host = target.get("ip_address").to_owned();
    target.address(&host, aws.source.port());
    (!host.is_empty()).then_some(target)
}
