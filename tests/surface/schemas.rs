//! Holds the JSON Schema and the OpenAPI file against the program, with Python's `jsonschema`.

use std::collections::BTreeSet;
use std::process::Command;

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{debian, http, net};
use serde_json::{Value, json};

/// What `validate.py` returns for `pairs`; `None` if its packages are missing.
fn validate(pairs: &[(Value, String)]) -> Option<Vec<Value>> {
    for package in ["python3-jsonschema", "python3-yaml"] {
        debian::program(&format!("/usr/share/doc/{package}/copyright"), package)?;
    }
    let dir = temp_dir();
    write_file(dir.path().join("pairs"), json!(pairs).to_string());
    let script = include_str!("schemas/validate.py");
    let mut python = Command::new("/usr/bin/python3");
    let output = run(python.args(["-c", script, "pairs"]).current_dir(&dir));
    Some(serde_json::from_str(&output.expect(0).stdout).expect("a list"))
}

#[test]
fn the_schema_takes_good_files_and_names_what_is_wrong_with_others() {
    let schema = |kind| -> Value {
        serde_json::from_str(
            &run(&mut cli(&["generate", "schema", kind]))
                .expect(0)
                .stdout,
        )
        .unwrap()
    };
    let [config, jobs, stored, web] = ["config", "jobs", "stored", "web"].map(schema);
    #[rustfmt::skip]
    let cases = [
        (&config, "", ""),
        (&config, "global: {sample_limit: '${N}', lenient_parsing: 'Y', scrape_timeout: ~}", ""),
        (&config, "scrape_config: []", "'scrape_config'"),
        (&config, "global: {scrape_interval: often}", "often"),
        (&config, "scrape_configs: [{static_configs: [{targets: a}]}]", "targets"),
        (&config, "scrape_configs: [{kubernetes_sd_configs: [{rol: pod}]}]", "'rol'"),
        (&config, "remote_write: [{oauth2: {tls_config: {cafile: a}}}]", "'cafile'"),
        (&config, "remote_write: [{aggregation: {rules: [{output: []}]}}]", "'output'"),
        (&config, "metrics: {configs: [{scrape_configs: [{jobname: a}]}]}", "'jobname'"),
        (&config, "global: {scrape_interval: 15}", "scrape_interval"),
        (&config, "global: {scrape_interval: 30s1m}", "scrape_interval"),
        (&config, "global: {scrape_interval: 1m30s, scrape_timeout: 0, sample_limit: 5e3}", ""),
        (&config, "global: {body_size_limit: 10Mi}", "body_size_limit"),
        (&config, "global: {sample_limit: -1}", "sample_limit"),
        (&config, "scrape_configs: [{}]", "'job_name'"),
        (&config, "scrape_configs: [{kubernetes_sd_configs: [{role: pods}]}]", "'pods'"),
        (&config, "scrape_configs: [{kubernetes_sd_configs: [{}]}]", "'role'"),
        (&config, "scrape_configs: [{relabel_configs: [{action: kep}]}]", "'kep'"),
        (&config, "scrape_configs: [{job_name: a, relabel_configs: [{action: Keep}]}]", ""),
        (&config, "remote_write: [{name: a}]", "remote_write[0]"),
        (&config, "remote_write: [{url: 'r:9090/write'}]", "url"),
        (&config, "remote_write: [{url: 'http://r', protocol: otlp}]", "'otlp'"),
        (&config, "scraping_service: {enabled: false}", ""),
        (&config, "server: {http_listen_port: -1}", ""),
        (&jobs, "{scrape_configs: [], global: {}}", "('global' was"),
        (&stored, "{name: a, distribute: config}", "('distribute' was"),
        (&web, "tls_server_config: {cert_file: a, keyfile: b}", "('keyfile' was"),
    ];
    let mut pairs =
        Vec::from_iter(cases.map(|(schema, text, _)| (schema.clone(), text.to_owned())));
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../engine/config/tests/files");
    for file in std::fs::read_dir(folder).unwrap().flatten() {
        if file.file_name().to_string_lossy().ends_with(".good.yml") {
            pairs.push((
                config.clone(),
                std::fs::read_to_string(file.path()).unwrap(),
            ));
        }
    }
    assert!(pairs.len() > cases.len());
    for (index, errors) in validate(&pairs).iter().flatten().enumerate() {
        match cases.get(index).map_or("", |case| case.2) {
            "" => assert_eq!(errors, "", "{}", pairs[index].1),
            named => assert_contains(errors.as_str().unwrap(), named),
        }
    }
}

/// Reduces a schema to its keys. The chart adds to jobs, so it cannot tell what is missing.
fn only_keys(schema: &Value, definitions: &Value) -> Value {
    let mut kept = json!({});
    let reduced = |inner| only_keys(inner, definitions);
    for (word, inner) in entries(schema) {
        kept[word] = match (&**word, inner) {
            ("allOf", _) => return reduced(&inner[0]),
            ("$ref", Value::String(path)) if path.contains("/shared.") => {
                return reduced(&definitions[path.trim_start_matches("#/definitions/")]);
            }
            ("$ref", _) | ("additionalProperties", Value::Bool(false)) => inner.clone(),
            ("properties", _) => entries(inner)
                .map(|(key, value)| (key, reduced(value)))
                .collect(),
            ("items" | "additionalProperties", _) if reduced(inner) != json!({}) => reduced(inner),
            _ => continue,
        };
    }
    kept
}

#[test]
fn the_chart_knows_the_keys_of_the_program() {
    let schema = run(&mut cli(&["generate", "schema", "config"])).expect(0);
    let schema: Value = serde_json::from_str(&schema.stdout).unwrap();
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../tools/deploy/helm/values.schema.json"
    );
    let old = std::fs::read_to_string(path).unwrap();
    let all = &schema["definitions"];
    let (head, _) = old.rsplit_once("\n    \"config\": ").unwrap();
    let mut new = format!("{head}\n    \"config\": {}", schema["allOf"][0]["else"]);
    for (name, value) in entries(all).filter(|(name, _)| !name.starts_with("shared.")) {
        new += &format!(",\n    \"{name}\": {}", only_keys(value, all));
    }
    new += "\n  }\n}\n";
    match std::env::var_os("UPDATE_DOCS") {
        Some(_) => std::fs::write(path, new).unwrap(),
        None => assert!(old == new, "run this test with UPDATE_DOCS=1"),
    }
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Makes a schema refuse the fields that it does not describe.
fn close(schema: &mut Value) {
    if let Value::Object(keys) = schema {
        keys.values_mut().for_each(close);
        if keys.contains_key("properties") {
            keys.insert("additionalProperties".to_owned(), false.into());
        }
    }
}

/// Sends the request that the examples of `operation` make.
fn call(running: &Running, method: &str, path: &str, operation: &Value) -> http::Response {
    let text = |value: &Value| value.as_str().map_or(value.to_string(), str::to_owned);
    let mut url = format!("{path}?");
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    for parameter in parameters.filter(|parameter| !parameter["example"].is_null()) {
        let value = String::from_iter(
            text(&parameter["example"])
                .bytes()
                .map(|b| format!("%{b:02X}")),
        );
        match parameter["in"] == "path" {
            true => url = url.replace("{name}", &value),
            false => url += &format!("{}={value}&", text(&parameter["name"])),
        }
    }
    let body =
        entries(&operation["requestBody"]["content"]).map(|(_, value)| text(&value["example"]));
    let headers = [("Accept", "application/json")];
    let body = String::from_iter(body);
    http::send(running.address, method, &url, &headers, &body).expect("an answer")
}

#[test]
fn the_openapi_file_has_every_route_and_describes_its_responses() {
    let exporter = Exporter::counting();
    let receiver = Recorder::start();
    let config = crate::one_job(&receiver.url("w"), exporter.address()).replace(": one", ": shop")
        + "  relabel_configs: [{target_label: team, replacement: a}]\n\
           scraping_service: {enabled: true, kvstore: {store: gossip}}\n";
    let gossip = format!("--cluster.listen-address={}", net::free_address());
    let flags = [
        "--config.enable-read-api",
        "--web.enable-remote-write-receiver",
        "--cluster.enabled",
        "--cluster.node-name=node-1",
        &gossip,
    ];
    let running = Running::start_temp(Engine::Ringscrape, &config, &flags).ready();
    running
        .put_config("team", "scrape_configs: [{job_name: till}]")
        .expect(201);
    receiver.wait_for("w", 2, |sample| sample.name() == "x");
    let file = running.send("GET", "/api/v1/openapi.yaml", "").expect(200);
    let Some(mut api) = validate(&[(Value::Null, file.text())]) else {
        return;
    };
    let mut api = api.remove(0);
    assert_eq!(api["info"]["version"], env!("CARGO_PKG_VERSION"));
    close(&mut api);
    let mut operations = Vec::new();
    for (path, item) in entries(&api["paths"]) {
        operations
            .extend(entries(item).map(|(method, value)| (method.to_uppercase(), path, value)));
    }

    let ids = operations
        .iter()
        .flat_map(|operation| operation.2["operationId"].as_str());
    assert_eq!(BTreeSet::from_iter(ids).len(), operations.len());

    let named = operations
        .iter()
        .map(|(method, path, _)| format!("{method} {path}"));
    let named = BTreeSet::from_iter(named.map(|route| route.replace("{name}", "NAME")));
    let routes = BTreeSet::from_iter(
        include_str!("../released/routes.txt")
            .lines()
            .map(String::from),
    );
    for route in routes.symmetric_difference(&named) {
        let response = running.send("GET", route.strip_prefix("GET ").expect(route), "");
        let is_page = response.header("location").is_some() || response.text().contains("<html");
        assert!(
            is_page,
            "{route} is in only one of routes.txt and openapi.yaml"
        );
    }

    // What takes something away comes last.
    operations.sort_by_key(|(method, path, _)| {
        (
            path.ends_with("quit"),
            path.ends_with("drain"),
            method == "DELETE",
        )
    });
    operations.dedup_by(|operation, other| operation.1 == "/-/quit" && other.1 == operation.1);
    let mut pairs = Vec::new();
    for (method, path, operation) in &operations {
        let reply = call(&running, method, path, operation);
        let what = format!("{method} {path}: {} {}", reply.status, reply.text());
        let response = &operation["responses"][reply.status.to_string()];
        assert!(response.is_object(), "{what}");
        let kind = reply
            .header("content-type")
            .unwrap_or_default()
            .split(';')
            .next()
            .unwrap();
        let mut schema = response["content"][kind]["schema"].clone();
        assert!(
            schema.is_object() || reply.body.is_empty(),
            "{kind} of {what}"
        );
        if kind == "application/json" {
            schema["components"] = api["components"].clone();
            schema["title"] = what.into();
            pairs.push((schema, reply.text()));
        }
    }
    for (errors, (schema, _)) in validate(&pairs).unwrap().iter().zip(&pairs) {
        assert_eq!(errors, "", "{}", schema["title"]);
    }
}
