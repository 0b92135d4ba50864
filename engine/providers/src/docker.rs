//! Docker discovery: a target for each network and TCP port of each container.
//!
//! API: <https://docs.docker.com/reference/api/engine/>.

use crate::index::Index;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "docker",
        about: "A target for each network and TCP port of a running container. Labels \
                `__meta_docker_`: `container_id`, `container_name`, `container_image`, \
                `container_image_id`, `container_network_mode`, `container_label_KEY`, \
                `network_id`, `network_name`, `network_scope`, `network_internal`, \
                `network_ingress`, `network_label_KEY`, `network_ip`, `port_private`, \
                `port_public`, `port_public_ip`.",
        keys: &[
            ENGINE_KEYS,
            &[
                key("host_networking_host", Type::Text, "localhost")
                    .doc("`__address__` of containers in the host's network."),
                key("match_first_network", Type::Flag, "true")
                    .doc("Use only a container's first network, in order of name."),
            ],
        ],
        http: Http::All,
        check: check_host,
    },
    metrics: &[],
    run: |source| source.poll_with(connect(&source), |source, api| Box::pin(list(source, api))),
};

/// The configuration keys that Docker and Docker Swarm discovery share.
pub(crate) const ENGINE_KEYS: &[Key] = &[
    key("host", Type::Text, REQUIRED).doc(
        "`unix://PATH`, or a URL with `tcp`, `http` or `https`. HTTP settings need the last two.",
    ),
    key("port", Type::Port, "80").doc("For targets without a TCP port."),
    FILTERS,
    refresh_interval("1m"),
];

const CONTAINER_LABELS: &[(&str, &str)] = &[
    ("container_id", "Id"),
    ("container_name", "Names.0"),
    ("container_image", "Image"),
    ("container_image_id", "ImageID"),
    ("container_network_mode", "HostConfig.NetworkMode"),
];

const NETWORK_LABELS: &[(&str, &str)] = &[
    ("network_id", "Id"),
    ("network_name", "Name"),
    ("network_scope", "Scope"),
    ("network_internal", "Internal"),
    ("network_ingress", "Ingress"),
];

/// A container can use another container's network (`container:ID`). At most this many such links
/// are followed.
const NETWORK_LINKS_MAX: usize = 16;

pub(crate) fn check_host(entry: &Check<'_>) {
    match entry.text("host").split_once("://") {
        Some(("unix", _)) => entry.refuse_stored("host", "give `host` as an http or https URL"),
        Some(("tcp" | "http" | "https", _)) => {}
        _ if !entry.has("host") => {}
        _ => entry.refuse(
            "host",
            "`host` must begin with unix://, tcp://, http:// or https://",
        ),
    }
}

pub(crate) fn connect(source: &Source) -> Api {
    match source.text("host").split_once("://") {
        Some(("unix", path)) => source.api_on(
            "http://docker",
            Client::on_unix_socket(Arc::default(), path.into()),
        ),
        Some(("tcp", host)) => source.api_with(&format!("http://{host}"), Default::default()),
        _ => source.api(source.text("host")),
    }
}

/// Lists the objects at `path` that pass `filters`.
pub(crate) async fn list_filtered(source: &Source, api: &Api, path: &str) -> Result<Vec<Value>> {
    let mut filters = Value::Null;
    for filter in source.list("filters") {
        for value in filter.texts("values") {
            filters[filter.text("name")][value] = true.into();
        }
    }
    let filters = if filters.is_null() {
        ""
    } else {
        &filters.to_string()
    };
    api.list(path, &[("filters", filters)]).await
}

pub(crate) fn add_network(target: &mut Target, network: &Value) {
    target.copy(network, NETWORK_LABELS);
    target.copy_map("network_label_", network.at("Labels"));
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let containers = list_filtered(source, api, "/containers/json").await?;
    let by_id = Index::new(containers.clone(), "Id");
    let networks = Index::new(api.list("/networks", &[]).await?, "Id");
    let mut targets = Vec::new();
    for container in containers
        .iter()
        .filter(|container| !container.items("Names").is_empty())
    {
        let mut attachments = attachments(container, &by_id);
        if source.flag("match_first_network") {
            attachments.truncate(1);
        }
        for (_, attachment) in attachments {
            let mut ip = attachment.text("IPAddress");
            if ip.is_empty() {
                ip = attachment.text("GlobalIPv6Address");
            }
            let mut common = Target::new("__meta_docker_");
            common.copy(container, CONTAINER_LABELS);
            common.copy_map("container_label_", container.at("Labels"));
            common.set("network_ip", &ip);
            add_network(&mut common, networks.get(&attachment.text("NetworkID")));
            let count_before = targets.len();
            for port in container
                .items("Ports")
                .iter()
                .filter(|port| port["Type"] == "tcp")
            {
                let mut target = common.clone();
                target.address(&ip, port.number("PrivatePort"));
                target.set("port_private", &port.text("PrivatePort"));
                if port.number("PublicPort") > 0 {
                    target.copy(
                        port,
                        &[("port_public", "PublicPort"), ("port_public_ip", "IP")],
                    );
                }
                targets.push(target);
            }
            if targets.len() == count_before {
                match common.get("container_network_mode") {
                    "host" => common.set_plain("__address__", source.text("host_networking_host")),
                    _ => common.address(&ip, source.port()),
                }
                targets.push(common);
            }
        }
    }
    Ok(targets)
}

/// The networks of a container, or of the container whose network it has joined, sorted by name.
fn attachments<'a>(mut container: &'a Value, all: &'a Index) -> Vec<(&'a str, &'a Value)> {
    for _ in 0..NETWORK_LINKS_MAX {
        let mut own = container.entries("NetworkSettings.Networks");
        own.retain(|(_, attachment)| !attachment.is_null());
        match container
            .text("HostConfig.NetworkMode")
            .strip_prefix("container:")
        {
            Some(id) if own.is_empty() => container = all.get(id),
            _ => return own,
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use crate::testing::*;

    #[test]
    fn containers_give_a_target_for_each_network_and_tcp_port() {
        let server = Server::start();
        server.on(
            "GET /containers/json",
            json!([
                {"Id": "c1", "Names": ["/web"], "Image": "web:1", "ImageID": "sha256:1",
                    "Labels": {"a.b": "c"}, "HostConfig": {"NetworkMode": "back"},
                    "Ports": [{"Type": "udp", "PrivatePort": 53},
                        {"Type": "tcp", "PrivatePort": 81, "PublicPort": 8081, "IP": "::"}],
                    "NetworkSettings": {"Networks": {"front": {"GlobalIPv6Address": "fd00::2"},
                        "back": {"NetworkID": "n1", "IPAddress": "192.0.2.2"}}}},
                {"Id": "c2", "Names": ["/sidecar"], "HostConfig": {"NetworkMode": "container:c1"}},
                {"Id": "c3", "Names": ["/host"], "HostConfig": {"NetworkMode": "host"},
                    "NetworkSettings": {"Networks": {"host": {}}}},
                {"Id": "c4", "Names": ["/loop"], "HostConfig": {"NetworkMode": "container:c4"}},
                {"Id": "c5", "Names": ["/podman"], "NetworkSettings": {"Networks": null}},
            ]),
        );
        server.on(
            "GET /networks",
            json!([{"Id": "n1", "Name": "back", "Scope": "local", "Internal": true,
                "Ingress": false, "Labels": {"k": "v"}}]),
        );
        let targets = server.discover("docker", "host: $URL").targets();
        assert_eq!(
            addresses(&targets),
            ["192.0.2.2:81", "192.0.2.2:80", "localhost"]
        );
        assert_label_lines(
            &targets[0],
            "__meta_docker_",
            "__address__=192.0.2.2:81 container_id=c1 container_name=/web container_image=web:1
             container_image_id=sha256:1 container_network_mode=back container_label_a_b=c
             network_id=n1 network_name=back network_scope=local network_internal=true
             network_ingress=false network_label_k=v network_ip=192.0.2.2 port_private=81
             port_public=8081 port_public_ip=::",
        );
        let entry = "{host: 'tcp://$ADDRESS', port: 9, host_networking_host: h,
            match_first_network: false, filters: [{name: label, values: [a, b=c]}]}";
        assert_eq!(
            addresses(&server.discover("docker", entry).targets()),
            [
                "192.0.2.2:81",
                "[fd00::2]:81",
                "192.0.2.2:9",
                "[fd00::2]:9",
                "h"
            ]
        );
        server.assert_asked(r#"GET /containers/json filters={"label":{"a":true,"b=c":true}}"#);
    }
}
