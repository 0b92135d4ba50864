//! Nomad discovery: a target for each instance of a service.
//!
//! API: <https://developer.hashicorp.com/nomad/api-docs/services>.

use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "nomad",
        about: "A target for each instance of a service. An ACL token goes into `authorization`. \
                Labels `__meta_nomad_`: `address`, `dc`, `namespace`, `node_id`, `service`, \
                `service_address`, `service_id`, `service_port`, `tags`.",
        keys: &[&[
            key("server", Type::Url, "http://localhost:4646").doc("The API's URL."),
            key("region", Type::Text, "global").doc("The region to ask."),
            key("namespace", Type::Text, "default").doc("`*` stands for all."),
            key("tag_separator", Type::Text, ",").doc("The separator in the label `tags`."),
            key("allow_stale", Type::Flag, "true").doc("Allows reads from non-leader servers."),
            refresh_interval("1m"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[&Metric::counter(
        "prometheus_sd_nomad_failures_total",
        "Failed refreshes of nomad_sd_configs.",
    )],
    run: |source| {
        source.poll_api(source.text("server"), |source, api| {
            Box::pin(list(source, api))
        })
    },
};

const LABELS: &[(&str, &str)] = &[
    ("address", "Address"),
    ("dc", "Datacenter"),
    ("namespace", "Namespace"),
    ("node_id", "NodeID"),
    ("service", "ServiceName"),
    ("service_address", "Address"),
    ("service_id", "ID"),
    ("service_port", "Port"),
];

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let region = ("region", source.text("region"));
    let stale = ("stale", source.query_flag("allow_stale"));
    let query = [region, stale, ("namespace", source.text("namespace"))];
    let mut targets = Vec::new();
    for namespace in api.list("/v1/services", &query).await? {
        let query = [region, stale, ("namespace", &namespace.text("Namespace"))];
        for service in namespace.items("Services") {
            let path = format!("/v1/service/{}", escape(&service.text("ServiceName")));
            for instance in api.list(&path, &query).await? {
                let mut target = Target::new("__meta_nomad_");
                target.address(&instance.text("Address"), instance.number("Port"));
                target.copy(&instance, LABELS);
                target.join(
                    "tags",
                    &instance.texts("Tags"),
                    source.text("tag_separator"),
                );
                targets.push(target);
            }
        }
    }
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use crate::testing::*;

    #[test]
    fn instances_are_asked_for_in_their_own_namespace() {
        let server = Server::start();
        server.on(
            "GET /v1/services",
            json!([{"Namespace": "shop", "Services": [{"ServiceName": "web"}]}]),
        );
        server.on(
            "GET /v1/service/web namespace=shop",
            json!([{"ID": "i1", "ServiceName": "web", "Namespace": "shop", "NodeID": "n1",
                "Datacenter": "dc2", "Tags": ["a", "b"], "Address": "fd00::1", "Port": 81}]),
        );
        let entry = "{server: $URL, region: eu, namespace: '*', tag_separator: ;, allow_stale: no}";
        assert_label_lines(
            &server.discover("nomad", entry).targets()[0],
            "__meta_nomad_",
            "__address__=[fd00::1]:81 address=fd00::1 dc=dc2 namespace=shop node_id=n1 service=web
             service_address=fd00::1 service_id=i1 service_port=81 tags=;a;b;",
        );
        server.assert_asked("GET /v1/services region=eu&namespace=*");
        server.discover("nomad", "{server: $URL}").targets();
        server.assert_asked("GET /v1/services region=global&stale=true&namespace=default");
    }
}
