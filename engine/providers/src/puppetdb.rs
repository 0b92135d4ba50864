//! PuppetDB discovery: a target for each resource that a query finds.
//!
//! API: <https://www.puppet.com/docs/puppetdb/7/api/query/v4/resources>.

use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "puppetdb",
        about: "A target for each resource, at its `certname`. Labels `__meta_puppetdb_`: `query`, \
                `certname`, `resource`, `type`, `title`, `exported`, `tags`, `file`, \
                `environment`, `parameter_KEY`.",
        keys: &[&[
            key("url", Type::Url, REQUIRED).doc("The root of the API."),
            key("query", Type::Text, REQUIRED).doc("A PQL query for resources."),
            key("include_parameters", Type::Flag, "")
                .doc("Adds `parameter_KEY`. Parameters may hold secrets, and labels are shown."),
            port("80"),
            refresh_interval("1m"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[],
    run: |source| {
        source.poll_api(source.text("url"), |source, api| {
            Box::pin(list(source, api))
        })
    },
};

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let query = source.text("query");
    let response = api
        .post("/pdb/query/v4", &json!({ "query": query }))
        .await?;
    let mut targets = Vec::new();
    for resource in response.as_array().ok_or("the response is not a list")? {
        let mut target = Target::new("__meta_puppetdb_");
        target.address(&resource.text("certname"), source.port());
        target.set("query", query);
        for name in [
            "certname",
            "resource",
            "type",
            "title",
            "file",
            "environment",
        ] {
            target.set(name, &resource.text(name));
        }
        target.set("exported", &resource.flag("exported").to_string());
        target.join("tags", &resource.texts("tags"), ",");
        if source.flag("include_parameters") {
            add_parameters(&mut target, "parameter", resource.at("parameters"));
        }
        targets.push(target);
    }
    Ok(targets)
}

fn add_parameters(target: &mut Target, stem: &str, parameters: &Value) {
    for (key, value) in parameters.entries("") {
        let name = format!("{stem}_{}", sanitize(key));
        if value.is_object() {
            add_parameters(target, &name, value);
        } else {
            let items: Vec<_> = value.items("").iter().map(scalar).collect();
            target.set(&name, &items.join(","));
        }
    }
}

/// Formats a scalar for a label. Numbers follow Go's `%g`: a million is `1e+06`.
fn scalar(value: &Value) -> String {
    let Some(number) = value.as_f64() else {
        return value.text("");
    };
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse().unwrap_or(0) {
        -4..6 => number.to_string(),
        exponent => format!("{digits}e{exponent:+03}"),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::*;

    #[test]
    fn parameters_become_labels_only_on_request() {
        let server = Server::start();
        server.on(
            r#"POST /pdb/query/v4 {"query":"resources{}"}"#,
            json!([{"certname": "h", "resource": "r1", "type": "Class", "title": "Web",
                "exported": false, "tags": ["a", "b"], "file": "/w.pp", "environment": "prod",
                "parameters": {"on": true, "n": [999999, 1234567, 0.00001, "x"], "none": null,
                    "a-b": {"c": "d"}}}]),
        );
        let common = "query=resources{} certname=h resource=r1 type=Class title=Web exported=false
            tags=,a,b, file=/w.pp environment=prod";
        let parameters = "__address__=h:9 parameter_on=true parameter_a_b_c=d
            parameter_n=999999,1.234567e+06,1e-05,x";
        for (keys, labels) in [
            ("", "__address__=h:80"),
            ("port: 9\ninclude_parameters: true", parameters),
        ] {
            let entry = format!("url: $URL\nquery: resources{{}}\n{keys}");
            let targets = server.discover("puppetdb", &entry).targets();
            assert_label_lines(
                &targets[0],
                "__meta_puppetdb_",
                &format!("{common} {labels}"),
            );
        }
    }
}
