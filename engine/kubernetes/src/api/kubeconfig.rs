//! Reads the server and credentials of a kubeconfig file's current context.
//!
//! Source: kubernetes.io/docs/reference/config-api/kubeconfig.v1.

use super::{Login, exec, inline, read_file};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringscrape_config::yaml;
use ringscrape_discovery::prelude::{Arc, Duration, Json, Value, json};
use ringscrape_model::http_client::{Auth, Header, HttpClientConfig, Secret, Source};
use std::path::Path;

const READ_INTERVAL: Duration = Duration::from_secs(60);

pub(super) async fn login(path: &Path) -> Result<Login, String> {
    // The parser's message might quote a secret.
    let file = yaml::parse(&read_file(path).await?)
        .map(|root| to_json(&root))
        .map_err(|(at, _)| format!("line {} is not YAML", at.line))?;
    let folder = path.parent().unwrap_or(Path::new(""));
    let context = named(&file, "context", &file.text("current-context"))?;
    let cluster = named(&file, "cluster", &context.text("cluster"))?;
    let user = match context.text("user").as_str() {
        "" => &Value::Null,
        name => named(&file, "user", name)?,
    };
    let mut http = http_settings(cluster, user, folder)?;
    let mut lifetime = READ_INTERVAL;
    if !user["exec"].is_null() && http.auth.is_none() && http.tls.identity.is_none() {
        let info = match is_true(user, "exec.provideClusterInfo") {
            true => cluster_info(cluster, &http).await?,
            false => Value::Null,
        };
        let run = exec::run(&user["exec"], info, folder, &mut http).await;
        lifetime =
            run.map_err(|cause| format!("`exec` {:?}: {cause}", user.text("exec.command")))?;
    }
    Ok(Login {
        server: cluster.text("server"),
        http: Arc::new(http),
        lifetime,
    })
}

/// Converts YAML to JSON. All scalars except null become strings.
fn to_json(node: &yaml::Node) -> Value {
    match &node.value {
        yaml::Value::Null => Value::Null,
        yaml::Value::Text(text) => text.as_str().into(),
        yaml::Value::List(items) => items.iter().map(to_json).collect(),
        yaml::Value::Map(entries) => entries
            .iter()
            .map(|entry| (entry.key.clone(), to_json(&entry.node)))
            .collect(),
    }
}

fn is_true(value: &Value, path: &str) -> bool {
    value.text(path).eq_ignore_ascii_case("true")
}

/// Finds the entry called `name` in `contexts`, `clusters` or `users`.
fn named<'a>(file: &'a Value, kind: &str, name: &str) -> Result<&'a Value, String> {
    let found = file
        .items(&format!("{kind}s"))
        .iter()
        .find(|entry| entry["name"] == name);
    found
        .map(|entry| &entry[kind])
        .ok_or_else(|| format!("there is no {kind} {name:?}: check `current-context`"))
}

fn http_settings(cluster: &Value, user: &Value, folder: &Path) -> Result<HttpClientConfig, String> {
    if !user["auth-provider"].is_null() {
        return Err("`auth-provider` is not supported: use your provider's `exec` plugin".into());
    }
    if !user["as-user-extra"].is_null() {
        return Err("`as-user-extra` is not supported".into());
    }
    let given = |owner: &Value, key| Some(owner.text(key)).filter(|text| !text.is_empty());
    let file = |owner, key| {
        given(owner, key).map(|path| Source::File {
            key,
            path: folder.join(path),
        })
    };
    let pem = |owner, key: &'static str| {
        let data: String = Json::text(owner, &format!("{key}-data"))
            .split_whitespace()
            .collect();
        let bytes = BASE64_STANDARD
            .decode(data)
            .map_err(|_| format!("`{key}-data` is not base64"))?;
        Ok::<_, String>(
            inline(String::from_utf8_lossy(&bytes).into_owned()).or_else(|| file(owner, key)),
        )
    };
    let mut http = HttpClientConfig::default();
    http.tls.ca = pem(cluster, "certificate-authority")?;
    http.tls.server_name = given(cluster, "tls-server-name");
    http.tls.insecure_skip_verify = is_true(cluster, "insecure-skip-tls-verify");
    http.tls.identity = match (pem(user, "client-certificate")?, pem(user, "client-key")?) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return Err("give both `client-certificate` and `client-key`".into()),
    };
    http.proxy.url = given(cluster, "proxy-url").map(Secret::new);
    let basic = inline(user.text("username")).map(|username| Auth::Basic {
        username,
        password: inline(user.text("password")).unwrap_or_default(),
    });
    http.auth = file(user, "tokenFile")
        .or(inline(user.text("token")))
        .map(Auth::bearer)
        .or(basic);
    for (key, field) in [("as", "User"), ("as-uid", "Uid"), ("as-groups", "Group")] {
        let values = user.texts(key).into_iter().filter_map(inline);
        http.headers.extend(values.map(|value| Header {
            name: format!("Impersonate-{field}"),
            value,
            is_secret: false,
        }));
    }
    Ok(http)
}

/// Builds the cluster information that is passed to a plugin with `provideClusterInfo`.
async fn cluster_info(cluster: &Value, http: &HttpClientConfig) -> Result<Value, String> {
    let authority = match &http.tls.ca {
        Some(Source::File { path, .. }) => read_file(path).await?,
        Some(Source::Inline(text)) => text.expose().to_owned(),
        None => String::new(),
    };
    Ok(json!({
        "server": cluster["server"],
        "tls-server-name": cluster["tls-server-name"],
        "proxy-url": cluster["proxy-url"],
        "insecure-skip-tls-verify": http.tls.insecure_skip_verify,
        "certificate-authority-data": BASE64_STANDARD.encode(authority),
        "config": named(cluster, "extension", "client.authentication.k8s.io/exec").ok(),
    }))
}
