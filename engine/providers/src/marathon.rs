//! Marathon discovery: a target for each port of each task.
//!
//! API: <https://mesosphere.github.io/marathon/docs/networking.html>.

use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "marathon",
        about: "A target for each task and port. Labels `__meta_marathon_`: `app`, `image`, \
                `app_label_KEY`, `task`, `port_index`, `port_mapping_label_KEY`, \
                `port_definition_label_KEY`.",
        keys: &[&[
            key("servers", Type::Texts, REQUIRED)
                .doc("URLs of the API. After a failure the next one is asked."),
            key("auth_token", Type::Secret, "").doc("A DC/OS authentication token."),
            key("auth_token_file", Type::File, "").doc("A file with the token."),
            refresh_interval("30s"),
        ]],
        http: Http::All,
        check: |entry| entry.at_most_one_credential(&["auth_token", "auth_token_file"]),
    },
    metrics: &[],
    run: |source| Box::pin(run(source)),
};

async fn run(source: Source) {
    let api = source.api("");
    for server in source.texts("servers").iter().cycle() {
        while source.poll(Box::pin(list(&source, api.at(server)))).await {}
    }
}

async fn list(source: &Source, mut api: Api) -> Result<Vec<Target>> {
    let token = source.secret("auth_token").await?;
    if !token.is_empty() {
        api = api.header("Authorization", &format!("token={token}"));
    }
    let response = api.get("/v2/apps/", &[("embed", "apps.tasks")]).await?;
    Ok(response.items("apps").iter().flat_map(targets).collect())
}

fn targets(app: &Value) -> Vec<Target> {
    let has_own_ip = app.text("networks.0.mode") == "container";
    let mappings = match app.items("container.portMappings") {
        [] => app.items("container.docker.portMappings"),
        mappings => mappings,
    };
    let (declared, stem, field) = match mappings {
        [] => (
            app.items("portDefinitions"),
            "port_definition_label_",
            "port",
        ),
        _ if has_own_ip => (mappings, "port_mapping_label_", "containerPort"),
        _ => (mappings, "port_mapping_label_", "hostPort"),
    };
    // In `ports`, 0 stands for the port that Mesos has assigned to the task.
    let is_assigned = mappings.is_empty() && !app.flag("requirePorts");
    let mut ports: Vec<u64> = declared
        .iter()
        .map(|port| if is_assigned { 0 } else { port.number(field) })
        .collect();
    let mut targets = Vec::new();
    for task in app.items("tasks") {
        let assigned = task.items("ports");
        if declared.is_empty() {
            ports = vec![0; assigned.len()];
        }
        let host = match task.items("ipAddresses") {
            [first, ..] if has_own_ip => first.text("ipAddress"),
            _ => task.text("host"),
        };
        for (index, &port) in ports.iter().enumerate() {
            let mut target = Target::new("__meta_marathon_");
            match port {
                0 if assigned.len() == ports.len() => {
                    target.address(&host, assigned[index].number(""))
                }
                _ => target.address(&host, port),
            }
            target.copy(app, &[("app", "id"), ("image", "container.docker.image")]);
            target.copy_map("app_label_", app.at("labels"));
            target.set("task", &task.text("id"));
            target.set("port_index", &index.to_string());
            if let Some(port) = declared.get(index) {
                target.copy_map(stem, port.at("labels"));
            }
            targets.push(target);
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use crate::testing::*;

    #[test]
    fn ports_are_taken_from_mappings_definitions_or_tasks() {
        let server = Server::start();
        let tasks = json!([{"id": "t", "host": "h", "ports": [31],
            "ipAddresses": [{"ipAddress": "ip"}]}]);
        let ports = json!([{"containerPort": 1, "hostPort": 2, "port": 3, "labels": {"k": "v"}}]);
        server.on(
            "GET /v2/apps/ embed=apps.tasks token=t1",
            json!({"apps": [
                {"id": "/a", "tasks": tasks, "labels": {"a-b": "c"},
                    "networks": [{"mode": "container"}],
                    "container": {"portMappings": ports, "docker": {"image": "i"}}},
                {"id": "/b", "tasks": tasks, "container": {"docker": {"portMappings": ports}}},
                {"id": "/c", "tasks": tasks, "portDefinitions": ports, "requirePorts": true},
                {"id": "/d", "tasks": tasks, "portDefinitions": ports},
                {"id": "/e", "tasks": tasks},
            ]}),
        );
        let targets = server
            .discover("marathon", "{servers: [$URL], auth_token: t1}")
            .targets();
        assert_eq!(addresses(&targets), ["ip:1", "h:2", "h:3", "h:31", "h:31"]);
        assert_label_lines(
            &targets[0],
            "__meta_marathon_",
            "__address__=ip:1 app=/a image=i app_label_a_b=c task=t port_index=0
             port_mapping_label_k=v",
        );
        assert_eq!(
            targets[2].get("__meta_marathon_port_definition_label_k"),
            "v"
        );
    }

    #[test]
    fn the_next_server_is_asked_with_the_current_token() {
        let (server, folder) = (Server::start(), tempfile::tempdir().unwrap());
        let file = folder.path().join("token");
        let entry = format!(
            "{{servers: [$URL/a, $URL/b], auth_token_file: {file:?}, refresh_interval: 20ms}}"
        );
        let mut run = server.discover("marathon", &entry);
        run.error_with("cannot read `auth_token_file`");
        for (name, token) in [("a", "first"), ("b", "second")] {
            std::fs::write(&file, format!("{token}\n")).unwrap();
            server.assert_asked(&format!("GET /{name}/v2/apps/ token={token}"));
        }
    }
}
