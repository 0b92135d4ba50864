//! Uyuni discovery: a target for each exporter of a monitored system, found through XML-RPC.
//!
//! API: <https://www.uyuni-project.org/uyuni-docs-api/>.

use crate::index::Index;
use ringscrape_client::xml;
use ringscrape_discovery::prelude::*;
use ringscrape_model::http_client::HIDDEN;
use std::time::Instant;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "uyuni",
        about: "A target for each exporter of a system. Labels `__meta_uyuni_`: `minion_hostname`, \
                `primary_fqdn`, `system_id`, `groups`, `endpoint_name`, `exporter`, \
                `proxy_module`, `metrics_path`, `scheme`.",
        keys: &[&[
            key("server", Type::Url, REQUIRED).doc("The Uyuni server."),
            key("username", Type::Text, REQUIRED).doc("The user of the API."),
            key("password", Type::Secret, REQUIRED).doc("That user's password."),
            key("entitlement", Type::Text, "monitoring_entitled").doc("Selects the systems."),
            key("separator", Type::Text, ",").doc("The separator in the label `groups`."),
            refresh_interval("1m"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[],
    run: |source| Box::pin(run(source)),
};

const ENDPOINT_LABELS: &[(&str, &str)] = &[
    ("system_id", "system_id"),
    ("endpoint_name", "endpoint_name"),
    ("exporter", "exporter_name"),
    ("proxy_module", "module"),
    ("metrics_path", "path"),
];

/// The requested session lifetime. A session is replaced after half of it, and after any error.
const SESSION_SECONDS: u64 = 600;

async fn run(source: Source) {
    let api = source
        .api(source.text("server"))
        .header("Accept", "text/xml")
        .header("Content-Type", "text/xml");
    let mut session = None;
    loop {
        source
            .poll(Box::pin(refresh(&source, &api, &mut session)))
            .await;
    }
}

async fn refresh(
    source: &Source,
    api: &Api,
    session: &mut Option<(String, Instant)>,
) -> Result<Vec<Target>> {
    let (token, since) = match session.take() {
        Some((token, since)) if since.elapsed().as_secs() < SESSION_SECONDS / 2 => (token, since),
        _ => {
            let [user, password] = ["username", "password"].map(|key| source.text(key));
            let token = call(api, "auth.login", json!([user, password, SESSION_SECONDS])).await?;
            (token.text(""), Instant::now())
        }
    };
    if token.is_empty() {
        return Err("auth.login returned no session key".into());
    }
    let targets = list(source, api, &token).await.map_err(|error| Error {
        message: error.message.replace(&token, HIDDEN),
        ..error
    })?;
    *session = Some((token, since));
    Ok(targets)
}

async fn list(source: &Source, api: &Api, token: &str) -> Result<Vec<Target>> {
    let method = "system.listSystemGroupsForSystemsWithEntitlement";
    let systems = call(api, method, json!([token, source.text("entitlement")])).await?;
    let ids: Vec<u64> = systems
        .items("")
        .iter()
        .map(|system| system.number("id"))
        .collect();
    let endpoints = call(api, "system.monitoring.listEndpoints", json!([token, ids])).await?;
    let networks = call(api, "system.getNetworkForSystems", json!([token, ids])).await?;
    let systems = Index::new(systems.items("").to_vec(), "id");
    let networks = Index::new(networks.items("").to_vec(), "system_id");
    let mut targets = Vec::new();
    for endpoint in endpoints.items("") {
        let id = endpoint.text("system_id");
        let network = networks.get(&id);
        let groups = systems.get(&id).items("system_groups");
        let groups: Vec<_> = groups.iter().map(|group| group.text("name")).collect();
        let mut target = Target::new("__meta_uyuni_");
        target.address(&network.text("hostname"), endpoint.number("port"));
        target.copy(endpoint, ENDPOINT_LABELS);
        target.set("minion_hostname", &network.text("hostname"));
        target.set("primary_fqdn", &network.text("primary_fqdn"));
        target.set("groups", &groups.join(source.text("separator")));
        let has_tls = endpoint.number("tls_enabled") == 1;
        target.set("scheme", if has_tls { "https" } else { "http" });
        targets.push(target);
    }
    Ok(targets)
}

async fn call(api: &Api, method: &str, parameters: Value) -> Result<Value> {
    let mut body =
        format!("<?xml version=\"1.0\"?><methodCall><methodName>{method}</methodName><params>");
    for parameter in parameters.items("") {
        body += &format!("<param>{}</param>", encode(parameter));
    }
    let request = api.post_request("/rpc/api", body + "</params></methodCall>")?;
    let response = xml::parse(&api.send(request).await?.body)?;
    match (
        response.at("params.param.value"),
        response.at("fault.value"),
    ) {
        (Value::Null, Value::Null) => Err(format!("{method}: the response is not XML-RPC").into()),
        (value, Value::Null) => Ok(decode(value)),
        (_, fault) => Err(format!("{method}: {:.300}", decode(fault).text("faultString")).into()),
    }
}

fn encode(value: &Value) -> String {
    match value {
        Value::Number(number) => format!("<value><int>{number}</int></value>"),
        Value::Array(items) => {
            let items: String = items.iter().map(encode).collect();
            format!("<value><array><data>{items}</data></array></value>")
        }
        text => {
            let text = text
                .text("")
                .replace('&', "&amp;")
                .replace('<', "&lt;")
                .replace('>', "&gt;");
            format!("<value><string>{text}</string></value>")
        }
    }
}

/// Turns a `<value>` into plain JSON. All scalars stay strings.
fn decode(value: &Value) -> Value {
    match value.entries("").first() {
        Some(("array", array)) => array.items("data.value").iter().map(decode).collect(),
        Some(("struct", members)) => {
            let mut object = json!({});
            for member in members.items("member") {
                object[member.text("name")] = decode(member.at("value"));
            }
            object
        }
        Some(&(_, scalar)) => scalar.clone(),
        None => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::*;

    fn structure(members: &[(&str, &str)]) -> String {
        let members = members.iter().map(|(name, value)| {
            format!("<member><name>{name}</name><value>{value}</value></member>")
        });
        format!(
            "<value><struct>{}</struct></value>",
            members.collect::<String>()
        )
    }

    fn array(values: &str) -> String {
        format!("<array><data>{values}</data></array>")
    }

    #[test]
    fn exporters_become_targets_and_a_lost_session_is_replaced() {
        let server = Server::start();
        let respond = |words: &str, content: String| {
            let body = format!("<methodResponse>{content}</methodResponse>");
            server.on(&format!("POST /rpc/api {words}"), Reply::text(body));
        };
        let response = |words, value: &str| {
            respond(
                words,
                format!("<params><param><value>{value}</value></param></params>"),
            )
        };
        let one = |members: &[(&str, &str)]| array(&structure(members));
        let groups = array(&(structure(&[("name", "a")]) + &structure(&[("name", "b")])));
        let id = ("system_id", "<i4>7</i4>");
        response("auth.login >u< >p&lt;&amp;<", "<string>session1</string>");
        response(
            "WithEntitlement session1 >paid<",
            &one(&[("id", id.1), ("system_groups", &groups)]),
        );
        response(
            "getNetworkForSystems <int>7<",
            &one(&[id, ("hostname", "h"), ("primary_fqdn", "h.test")]),
        );
        response(
            "listEndpoints <int>7<",
            &one(&[
                id,
                ("endpoint_name", "e"),
                ("exporter_name", "x"),
                ("module", "m"),
                ("path", "/p"),
                ("port", "<int>9</int>"),
                ("tls_enabled", "<boolean>1</boolean>"),
            ]),
        );
        let entry = "{server: $URL, username: u, password: 'p<&', entitlement: paid, separator: ;,
            refresh_interval: 50ms}";
        let mut run = server.discover("uyuni", entry);
        assert_label_lines(
            &run.targets()[0],
            "__meta_uyuni_",
            "__address__=h:9 minion_hostname=h primary_fqdn=h.test system_id=7 groups=a;b
             endpoint_name=e exporter=x proxy_module=m metrics_path=/p scheme=https",
        );
        let fault = structure(&[("faultString", "session1 has expired")]);
        respond("session1", format!("<fault>{fault}</fault>"));
        run.error_with("<secret> has expired");
        response("auth.login", "session2");
        response("session2", &array(""));
        run.until(&|targets| targets.is_empty());
    }
}
