//! Eureka discovery: a target for each instance of each application.
//!
//! API: <https://github.com/Netflix/eureka/wiki/Eureka-REST-operations>.

use ringscrape_client::xml;
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "eureka",
        about: "A target for each instance, whatever its status; `instance` is its id. Labels: \
                `__meta_eureka_app_name`, and after `__meta_eureka_app_instance_`: `id`, \
                `hostname`, `homepage_url`, `statuspage_url`, `healthcheck_url`, `ip_addr`, \
                `vip_address`, `secure_vip_address`, `status`, `port`, `port_enabled`, \
                `secure_port`, `secure_port_enabled`, `country_id`, `datacenterinfo_name`, \
                `datacenterinfo_metadata_KEY`, `metadata_KEY`.",
        keys: &[&[
            key("server", Type::Url, REQUIRED).doc("The API, such as `http://eureka:8761/eureka`."),
            refresh_interval("30s"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[],
    run: |source| source.poll_with(connect(&source), |_, api| Box::pin(list(api))),
};

const PREFIX: &str = "__meta_eureka_app_instance_";
const LABELS: &[(&str, &str)] = &[
    ("id", "instanceId"),
    ("hostname", "hostName"),
    ("homepage_url", "homePageUrl"),
    ("statuspage_url", "statusPageUrl"),
    ("healthcheck_url", "healthCheckUrl"),
    ("ip_addr", "ipAddr"),
    ("vip_address", "vipAddress"),
    ("secure_vip_address", "secureVipAddress"),
    ("status", "status"),
    ("datacenterinfo_name", "dataCenterInfo.name"),
];

fn connect(source: &Source) -> Api {
    source
        .api(source.text("server"))
        .header("Accept", "application/xml")
}

async fn list(api: &Api) -> Result<Vec<Target>> {
    let response = api.send(api.request("/apps", &[])?).await?;
    let mut targets = Vec::new();
    for application in xml::parse(&response.body)?.items("application") {
        for instance in application.items("instance") {
            targets.push(target(&application.text("name"), instance));
        }
    }
    Ok(targets)
}

fn target(application: &str, instance: &Value) -> Target {
    let mut target = Target::new(PREFIX);
    target.set_plain("__meta_eureka_app_name", application);
    target.set_plain("instance", &instance.text("instanceId"));
    target.copy(instance, LABELS);
    target.set("country_id", &instance.number("countryId").to_string());
    for (name, element) in [("port", "port"), ("secure_port", "securePort")] {
        if let Some(port) = instance.get(element) {
            target.set(name, xml::text(port).trim());
            target.set(
                &format!("{name}_enabled"),
                &port.flag("@enabled").to_string(),
            );
        }
    }
    target.address(
        &instance.text("hostName"),
        target.get("port").parse().unwrap_or(80),
    );
    for (stem, path) in [
        ("metadata_", "metadata"),
        ("datacenterinfo_metadata_", "dataCenterInfo.metadata"),
    ] {
        for (key, value) in instance.entries(path) {
            if !key.starts_with(['@', '#']) {
                target.set_keyed(stem, key, xml::text(value));
            }
        }
    }
    target
}

#[cfg(test)]
mod tests {
    use crate::testing::*;

    const APPS: &str = r#"<applications><application><name>SHOP</name>
        <instance><instanceId>i1</instanceId><hostName>h</hostName><ipAddr>192.0.2.1</ipAddr>
          <status>DOWN</status><port enabled="true">81</port><countryId>1</countryId>
          <securePort enabled="false">443</securePort><homePageUrl>/</homePageUrl>
          <statusPageUrl>/s</statusPageUrl><healthCheckUrl>/h</healthCheckUrl>
          <vipAddress>v</vipAddress><secureVipAddress>sv</secureVipAddress>
          <dataCenterInfo class="c"><name>Amazon</name><metadata><ami-id>a</ami-id></metadata>
          </dataCenterInfo><metadata class="c"><management.port>9</management.port></metadata>
        </instance>
        <instance><hostName>bare</hostName></instance></application></applications>"#;

    #[test]
    fn instances_become_targets() {
        let server = Server::start();
        server.on("GET /eureka/apps", Reply::text(APPS));
        let targets = server.discover("eureka", "server: $URL/eureka").targets();
        server.assert_asked("GET /eureka/apps application/xml");
        assert_eq!(addresses(&targets), ["h:81", "bare:80"]);
        assert_label_lines(
            &targets[0],
            super::PREFIX,
            "__address__=h:81 instance=i1 __meta_eureka_app_name=SHOP id=i1 hostname=h status=DOWN
             homepage_url=/ statuspage_url=/s healthcheck_url=/h ip_addr=192.0.2.1 vip_address=v
             secure_vip_address=sv port=81 port_enabled=true secure_port=443 country_id=1
             secure_port_enabled=false datacenterinfo_name=Amazon datacenterinfo_metadata_ami_id=a
             metadata_management_port=9",
        );
    }
}
