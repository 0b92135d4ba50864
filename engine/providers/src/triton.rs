//! Triton discovery: a target for each container or compute node that the Container Monitor lists.
//!
//! API: <https://github.com/TritonDataCenter/triton-cmon>.

use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "triton",
        about: "A target `UUID.SUFFIX:PORT` for each container or compute node. Labels \
                `__meta_triton_`: `machine_id`, `machine_alias`; of containers also `groups`, \
                `machine_brand`, `machine_image`, `server_id`.",
        keys: &[&[
            key("account", Type::Text, REQUIRED)
                .doc("Not sent: the client certificate names the account."),
            key("role", Type::Choice(&["container", "cn"]), "container").doc("What to list."),
            key("dns_suffix", Type::Text, REQUIRED).doc("The domain appended to each UUID."),
            key("endpoint", Type::Text, REQUIRED).doc("The host of the API."),
            key("groups", Type::Texts, "").doc("Only containers in these groups."),
            key("port", Type::Port, "9163").doc("The port of the API and of the targets."),
            key("version", Type::Count, "1").doc("The version of the API."),
            refresh_interval("1m"),
        ]],
        http: Http::Tls,
        check: |_| {},
    },
    metrics: &[],
    run: |source| source.poll_with(connect(&source), |source, api| Box::pin(list(source, api))),
};

const CONTAINER_LABELS: &[(&str, &str)] = &[
    ("machine_id", "vm_uuid"),
    ("machine_alias", "vm_alias"),
    ("machine_brand", "vm_brand"),
    ("machine_image", "vm_image_uuid"),
    ("server_id", "server_uuid"),
];
const COMPUTE_NODE_LABELS: &[(&str, &str)] = &[
    ("machine_id", "server_uuid"),
    ("machine_alias", "server_hostname"),
];

fn connect(source: &Source) -> Api {
    let host = source.text("endpoint");
    let version = source.count("version");
    source.api(&format!("https://{host}:{}/v{version}", source.port()))
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let (path, items, labels) = match source.text("role") {
        "cn" => ("/gz/discover", "cns", COMPUTE_NODE_LABELS),
        _ => ("/discover", "containers", CONTAINER_LABELS),
    };
    let groups = source.texts("groups").join(",");
    let mut targets = Vec::new();
    for machine in api.get(path, &[("groups", &groups)]).await?.items(items) {
        let mut target = Target::new("__meta_triton_");
        target.copy(machine, labels);
        target.join("groups", &machine.texts("groups"), ",");
        let host = format!("{}.{}", target.get("machine_id"), source.text("dns_suffix"));
        target.address(&host, source.port());
        targets.push(target);
    }
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use crate::testing::*;

    #[test]
    fn containers_and_compute_nodes_become_targets() {
        let server = Server::start();
        server.on(
            "GET /v1/discover groups=a,b https://cmon.test:9163",
            json!({"containers": [{"vm_uuid": "u", "vm_alias": "web", "vm_brand": "lx",
                "vm_image_uuid": "i", "server_uuid": "s", "groups": ["a"]}]}),
        );
        server.on(
            "GET /v2/gz/discover",
            json!({"cns": [{"server_uuid": "s", "server_hostname": "h"}]}),
        );
        let check = |keys, labels| {
            let entry = format!("{{account: x, dns_suffix: z, endpoint: cmon.test, {keys}}}");
            let targets = server.discover("triton", &entry).targets();
            assert_label_lines(&targets[0], "__meta_triton_", labels);
        };
        check(
            "groups: [a, b], tls_config: {server_name: c}",
            "__address__=u.z:9163 machine_id=u machine_alias=web machine_brand=lx machine_image=i
             server_id=s groups=,a,",
        );
        check(
            "role: cn, version: 2, port: 9",
            "__address__=s.z:9 machine_id=s machine_alias=h",
        );
    }
}
