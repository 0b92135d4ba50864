//! Redacts secrets from configuration texts, and diffs the redacted texts.

use super::yaml_text;
use imara_diff::{Algorithm, BasicLineDiffPrinter, Diff, InternedInput, UnifiedDiffConfig};
use ringscrape_config::yaml::{self, At, Entry, Node, Value};

/// The placeholder for a secret.
const SECRET: &str = "<secret>";
/// The placeholder for a secret inside a URL, where angle brackets are not allowed.
const SECRET_IN_URL: &str = "xxxxx";
/// A key that contains one of these words holds a secret.
const SECRET_WORDS: [&str; 14] = [
    "authorization_header",
    "external_id",
    "password",
    "passphrase",
    "secret",
    "token",
    "credential",
    "api_key",
    "apikey",
    "private_key",
    "access_key",
    "application_key",
    "consumer_key",
    "service_account_key",
];
/// Keys that hold no secret although they contain one of the `SECRET_WORDS`.
const NON_SECRET_KEYS: [&str; 1] = ["token_url"];
/// Mappings in which every value is a secret.
const SECRET_MAPPINGS: [&str; 5] = [
    "headers",
    "http_headers",
    "proxy_connect_header",
    "endpoint_params",
    "claims",
];
/// YAML keys whose string value is a PEM private key.
const PEM_KEYS: [&str; 2] = ["key", "client_certificate_key"];

/// Lines of context around each change in a diff.
const DIFF_CONTEXT_LINES: u32 = 3;

/// Returns `text` as YAML without secrets or comments, with its `name` key set to `name`.
///
/// # Errors
/// The text is not a YAML mapping.
pub(super) fn scrubbed(name: &str, text: &str) -> Result<String, String> {
    let mut tree = tree(name, text)?;
    redact(&mut tree, false);
    Ok(yaml_text::text(&tree))
}

/// The YAML of a configuration file without secrets and comments, its anchors resolved.
///
/// # Errors
/// The text is not valid YAML.
pub fn without_secrets(text: &str) -> Result<String, String> {
    let tree = ringscrape_config::parse_with_references(text);
    let mut tree = tree.map_err(|(_, message)| message)?;
    redact(&mut tree, false);
    redact_users_and_queries(&mut tree);
    Ok(yaml_text::text(&tree))
}

/// A unified diff from `old` to `new`, with the secrets of both redacted.
pub(super) fn redacted_diff(name: &str, old: &str, new: &str) -> String {
    let trees = tree(name, old).and_then(|old| Ok((old, tree(name, new)?)));
    let Ok((mut old_tree, mut new_tree)) = trees else {
        return "the old or the new configuration is not YAML\n".to_owned();
    };
    let are_same = yaml_text::text(&old_tree) == yaml_text::text(&new_tree);
    redact(&mut old_tree, false);
    redact(&mut new_tree, false);
    let old = yaml_text::text(&old_tree);
    let new = yaml_text::text(&new_tree);
    match (are_same, old == new) {
        (true, _) => "only comments or layout differ\n".to_owned(),
        (false, true) => "only secrets differ, which are not shown\n".to_owned(),
        (false, false) => format!("--- stored\n+++ new\n{}", unified_diff(&old, &new)),
    }
}

/// A unified diff of two texts.
fn unified_diff(old: &str, new: &str) -> String {
    let input = InternedInput::new(old, new);
    let mut diff = Diff::compute(Algorithm::Histogram, &input);
    diff.postprocess_lines(&input);
    let printer = BasicLineDiffPrinter(&input.interner);
    let mut config = UnifiedDiffConfig::default();
    config.context_len(DIFF_CONTEXT_LINES);
    diff.unified_diff(&printer, config, &input).to_string()
}

fn tree(name: &str, text: &str) -> Result<Node, String> {
    let mut tree = yaml::parse(text)
        .map_err(|(at, message)| format!("line {}, column {}: {message}", at.line, at.column))?;
    if matches!(tree.value, Value::Null) {
        tree.value = Value::Map(Vec::new());
    }
    let Value::Map(entries) = &mut tree.value else {
        return Err(format!(
            "a config must be a mapping, not {}",
            tree.describe()
        ));
    };
    entries.retain(|entry| entry.key != "name");
    let node = Node {
        at: At::default(),
        value: Value::Text(name.to_owned()),
    };
    let first = Entry {
        key: "name".to_owned(),
        key_at: At::default(),
        node,
    };
    entries.insert(0, first);
    Ok(tree)
}

/// Redacts the secrets in `node`. If `is_secret` is set, redacts every value below it.
fn redact(node: &mut Node, is_secret: bool) {
    match &mut node.value {
        Value::Null => {}
        // An empty value is left as it is, since it reveals nothing.
        Value::Text(text) if is_secret && !text.is_empty() => SECRET.clone_into(text),
        // A PEM certificate may be bundled with its private key.
        Value::Text(text) if text.contains("PRIVATE KEY-----") => SECRET.clone_into(text),
        Value::Text(text) => {
            if let Some(hidden) = without_credentials(text) {
                *text = hidden;
            }
        }
        Value::List(items) => {
            for item in items {
                redact(item, is_secret);
            }
        }
        Value::Map(entries) => {
            for entry in entries {
                let is_key_of_tls = PEM_KEYS.contains(&entry.key.as_str())
                    && matches!(entry.node.value, Value::Text(_));
                let below = is_secret
                    || is_key_of_tls
                    || is_secret_key(&entry.key)
                    || ringscrape_config::sd::is_secret_key(&entry.key)
                    || SECRET_MAPPINGS.contains(&entry.key.as_str());
                redact(&mut entry.node, below);
            }
        }
    }
}

/// Redacts the user name and query of every URL. Either may hold a token, and clients need no role
/// to read the configuration file through the API.
fn redact_users_and_queries(node: &mut Node) {
    match &mut node.value {
        Value::Null => {}
        Value::List(items) => items.iter_mut().for_each(redact_users_and_queries),
        Value::Map(entries) => {
            let shown = entries.iter_mut().filter(|entry| entry.key != "regex");
            shown.for_each(|entry| redact_users_and_queries(&mut entry.node));
        }
        Value::Text(text) => {
            let Some(start) = text.find("://").map(|at| at + "://".len()) else {
                return;
            };
            if let Some(at) = text[start..].find('?') {
                text.replace_range(start + at + 1.., SECRET_IN_URL);
            }
            let authority = text[start..].split('/').next().unwrap_or_default();
            if let Some(at) = authority.rfind('@') {
                text.replace_range(start..start + at, SECRET_IN_URL);
            }
        }
    }
}

fn is_secret_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let names_file = key.ends_with("_file") || key.ends_with("_files") || key == "token_file_path";
    !names_file
        && !NON_SECRET_KEYS.contains(&key.as_str())
        && SECRET_WORDS.iter().any(|word| key.contains(word))
}

/// Redacts a URL's password and secret query parameters. Returns `None` if there are none.
fn without_credentials(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let authority_end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let authority = &rest[..authority_end];
    let user_end = authority.rfind('@').or_else(|| {
        // A password with a slash makes the URL invalid, but must still be hidden.
        let port = authority.rsplit_once(':')?.1;
        let is_port = port.bytes().all(|byte| byte.is_ascii_digit());
        let path_end = rest.find(['?', '#']).unwrap_or(rest.len());
        (!is_port).then(|| rest[..path_end].rfind('@')).flatten()
    });
    let (user, rest) = match user_end {
        Some(at) => (Some(&rest[..at]), &rest[at + 1..]),
        None => (None, rest),
    };
    let mut hidden = format!("{scheme}://");
    if let Some(user) = user {
        hidden += &match user.split_once(':') {
            Some((name, _)) => format!("{name}:{SECRET_IN_URL}@"),
            None => format!("{user}@"),
        };
    }
    match rest.split_once('?') {
        None => hidden.push_str(rest),
        Some((path, query)) => {
            let (query, fragment) = query.split_at(query.find('#').unwrap_or(query.len()));
            let pairs = query.split('&').map(|pair| match pair.split_once('=') {
                Some((name, _)) if is_secret_key(name) => format!("{name}={SECRET_IN_URL}"),
                _ => pair.to_owned(),
            });
            hidden += &format!("{path}?{}{fragment}", Vec::from_iter(pairs).join("&"));
        }
    }
    (hidden != text).then_some(hidden)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_shows_neither_user_nor_query_of_a_url() {
        let shown = without_secrets("a: [{url: 'https://hush@h/p?sig=hush'}]").unwrap();
        assert!(shown.contains("\"https://xxxxx@h/p?xxxxx\""), "{shown}");
    }

    #[test]
    fn keys_of_cloud_accounts_are_hidden() {
        for key in ["application_key", "consumer_key", "service_account_key"] {
            let shown = without_secrets(&format!("{key}: hush")).unwrap();
            assert!(!shown.contains("hush"), "{shown}");
        }
    }

    #[test]
    fn secrets_are_scrubbed_wherever_a_configuration_has_them() {
        let text = "
# password: HUSH
name: other
scrape_configs:
- job_name: a
  basic_auth: {username: admin, password: HUSH}
  authorization: {type: Bearer, credentials: HUSH}
  params: {token: [HUSH], module: [http]}
  static_configs: [{targets: ['127.0.0.1:1'], labels: {cluster: c}}]
  oauth2: {client_id: me, client_secret: HUSH, token_url: 'http://u:HUSH@h/t', \
                    client_secret_file: /run/s}
remote_write:
- url: http://user:HUSH@localhost/push?api_key=HUSH&db=x
  headers: {X-Any: HUSH}
  bearer_token: HUSH
  sigv4: {access_key: HUSH, secret_key: 'HU
    SH'}
  tls_config: {key: HUSH, key_file: /run/k}
  basic_auth: {password: ''}
";
        let shown = scrubbed("exists", text).unwrap();
        let wanted = "\
name: exists
scrape_configs:
- job_name: a
  basic_auth:
    username: admin
    password: <secret>
  authorization:
    type: Bearer
    credentials: <secret>
  params:
    token:
    - <secret>
    module:
    - http
  static_configs:
  - targets:
    - 127.0.0.1:1
    labels:
      cluster: c
  oauth2:
    client_id: me
    client_secret: <secret>
    token_url: \"http://u:xxxxx@h/t\"
    client_secret_file: /run/s
remote_write:
- url: \"http://user:xxxxx@localhost/push?api_key=xxxxx&db=x\"
  headers:
    X-Any: <secret>
  bearer_token: <secret>
  sigv4:
    access_key: <secret>
    secret_key: <secret>
  tls_config:
    key: <secret>
    key_file: /run/k
  basic_auth:
    password: \"\"
";
        assert_eq!(shown, wanted);
    }

    #[test]
    fn only_the_secret_parts_of_a_url_go() {
        for (url, shown) in [
            ("http://u:p@h/", Some("http://u:xxxxx@h/")),
            ("http://u:p@w@h/?a=1", Some("http://u:xxxxx@h/?a=1")),
            ("http://u:p/w@h/x", Some("http://u:xxxxx@h/x")),
            ("http://u@h/", None),
            ("http://h/?token=a#f", Some("http://h/?token=xxxxx#f")),
            ("http://h/?a=b@c", None),
            ("http://h:80/a@b", None),
            ("plain:text@x", None),
        ] {
            assert_eq!(without_credentials(url).as_deref(), shown, "{url}");
        }
    }

    #[test]
    fn what_is_no_mapping_is_refused() {
        assert!(scrubbed("a", "[1]").unwrap_err().contains("a mapping"));
        assert!(scrubbed("a", "{").is_err());
        assert_eq!(scrubbed("a", ""), Ok("name: a\n".to_owned()));
    }

    #[test]
    fn differences_show_lines_and_no_secrets() {
        let diff = |old, new| redacted_diff("n", old, new);
        assert_eq!(diff("a: 1 # x", "a: 1"), "only comments or layout differ\n");
        let both = diff("password: a", "password: b");
        assert_eq!(both, "only secrets differ, which are not shown\n");
        let lines = diff("a: 1\npassword: a", "a: 2\npassword: b");
        let wanted = "--- stored\n+++ new\n@@ -1,3 +1,3 @@\n name: n\n-a: 1\n+a: 2\n \
                      password: <secret>\n";
        assert_eq!(lines, wanted);
    }
}
