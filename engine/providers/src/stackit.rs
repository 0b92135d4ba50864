//! STACKIT discovery: a target for each server of a project that has an address.

use crate::cloud::{column, first_text, optional, variable};
use ringscrape_discovery::prelude::*;
use ringscrape_model::http_client::{self, Auth, Grant, JwtAlgorithm, OAuth2};

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "stackit",
        about: "A target for each server: its public address, else its private one. Labels \
                `__meta_stackit_*`.",
        keys: &[&[
            key("project", Type::Text, REQUIRED).doc("The project's id."),
            key("region", Type::Text, "eu01").doc("One region."),
            key("endpoint", Type::Url, "").doc("Replaces the region's URL."),
            key("service_account_key", Type::Secret, "")
                .doc("The key as JSON; else `authorization` or `oauth2` is used."),
            key("service_account_key_path", Type::File, "").doc("A file with that key."),
            key("private_key", Type::Secret, "").doc("Its RSA key, if the JSON has none."),
            key("private_key_path", Type::File, "").doc("A file with the RSA key."),
            key("credentials_file_path", Type::File, "")
                .doc("A JSON file with `STACKIT_PRIVATE_KEY` or `STACKIT_PRIVATE_KEY_PATH`."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[],
    run: |source| Box::pin(run(source)),
};

const TOKEN_URL: &str = "https://service-account.api.stackit.cloud/token";

const LABELS: &[(&str, &str)] = &[
    ("availability_zone", "availabilityZone"),
    ("id", "id"),
    ("name", "name"),
    ("power_status", "powerStatus"),
    ("status", "status"),
    ("type", "machineType"),
];

async fn run(source: Source) {
    let url = optional(&source, "endpoint").unwrap_or_else(|| {
        format!(
            "https://iaas.api.{}.stackit.cloud",
            escape(source.text("region"))
        )
    });
    let mut http = HttpClientConfig::clone(source.http());
    let mut api = source.api(&url);
    loop {
        let refresh = async {
            // Keep the client and its token until the service account's key changes.
            let auth = service_account(&source).await?;
            if auth.is_some() && auth != http.auth {
                http.auth = auth;
                api = source.api_with(&url, http.clone());
            }
            list(&source, &api).await
        };
        source.poll(Box::pin(refresh)).await;
    }
}

/// Converts the service account key, if one is configured, into OAuth 2.0 settings.
async fn service_account(source: &Source) -> Result<Option<Auth>> {
    let key = "service_account_key_path";
    let text = match (
        optional(source, "service_account_key"),
        optional(source, key),
    ) {
        (Some(text), _) => text,
        (_, Some(path)) => source.read_file(key, &path).await?,
        _ => return Ok(None),
    };
    let account: Value = text
        .parse()
        .map_err(|_| "the service account key is not JSON")?;
    let account = &account["credentials"];
    let key = private_key(source)
        .await?
        .or_else(|| first_text(account, &["privateKey"]))
        .ok_or("the service account key has no `privateKey`: set `private_key`")?;
    let url = variable(source, "STACKIT_TOKEN_BASEURL")
        .or_else(|| first_text(account, &["tokenEndpoint"]));
    let claim = |name: &str| (name.to_owned(), Secret::new(account[name].to_string()));
    Ok(Some(Auth::OAuth2(Box::new(OAuth2 {
        client_id: account.text("iss"),
        token_url: Secret::new(url.as_deref().unwrap_or(TOKEN_URL)),
        grant: Grant::JwtBearer {
            key: http_client::Source::Inline(Secret::new(key)),
            key_id: Some(account.text("kid")),
            algorithm: JwtAlgorithm::Rs512,
            claims: vec![claim("sub"), claim("aud")],
        },
        scopes: Vec::new(),
        endpoint_params: Vec::new(),
        tls: source.http().tls.clone(),
        proxy: source.http().proxy.clone(),
    }))))
}

/// Finds the RSA key: in the settings, the environment or `credentials_file_path`, in that order.
async fn private_key(source: &Source) -> Result<Option<String>> {
    let mut file = Value::Null;
    if let Some(path) = optional(source, "credentials_file_path") {
        let text = source.read_file("credentials_file_path", &path).await?;
        file = text.parse().map_err(|_| format!("{path} is not JSON"))?;
    }
    let names = ["STACKIT_PRIVATE_KEY", "STACKIT_PRIVATE_KEY_PATH"];
    let places = [
        ["private_key", "private_key_path"].map(|key| optional(source, key)),
        names.map(|name| variable(source, name)),
        names.map(|name| first_text(&file, &[name])),
    ];
    for place in places {
        match place {
            [Some(key), _] => return Ok(Some(key)),
            [_, Some(path)] => return source.read_file("private_key_path", &path).await.map(Some),
            _ => {}
        }
    }
    Ok(None)
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let path = format!("/v1/projects/{}/servers", escape(source.text("project")));
    let mut targets = Vec::new();
    for server in api.get(&path, &[("details", "true")]).await?.items("items") {
        let nics = server.items("nics");
        let public = column(nics, "publicIp");
        let private = column(nics, "ipv4");
        let Some(host) = public.first().or(private.first()) else {
            continue;
        };
        let mut target = Target::new("__meta_stackit_");
        target.address(host, source.port());
        target.copy(server, LABELS);
        target.set("project", source.text("project"));
        target.set("public_ipv4", public.first().map_or("", String::as_str));
        for nic in nics {
            if let Some(ip) = nic["ipv4"].as_str() {
                target.set_keyed("private_ipv4_", &nic.text("networkName"), ip);
            }
        }
        for (key, value) in server.entries("labels") {
            if let Some(value) = value.as_str() {
                target.set_keyed("label_", key, value);
                target.set_keyed("labelpresent_", key, "true");
            }
        }
        targets.push(target);
    }
    Ok(targets)
}
