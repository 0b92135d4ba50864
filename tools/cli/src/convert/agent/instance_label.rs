//! Works out the `instance` label that Grafana Agent gives the series of an integration.
//!
//! Source: Grafana Agent, `InstanceKey` of each package in static/integrations.

use crate::convert::tree::{Mapping, as_text};

/// Derives the `instance` label from the value of a setting. It never returns any part of a
/// password.
type LabelExtractor = fn(&str) -> Option<String>;

/// The integrations whose `instance` is the server that they monitor. Each row has the integration,
/// the setting with the server's address, the default of that setting, and how to derive the label.
const LABEL_SOURCES: &[(&str, &str, &str, LabelExtractor)] = &[
    ("apache_http", "scrape_uri", "http://localhost/", host),
    ("consul_exporter", "server", "http://localhost:8500", host),
    (
        "dnsmasq_exporter",
        "dnsmasq_address",
        "localhost:53",
        whole_address,
    ),
    (
        "elasticsearch_exporter",
        "address",
        "http://localhost:9200",
        host,
    ),
    ("github_exporter", "api_url", "https://api.github.com", host),
    ("kafka_exporter", "kafka_uris", "", whole_address),
    (
        "memcached_exporter",
        "memcached_address",
        "localhost:11211",
        whole_address,
    ),
    ("mongodb_exporter", "mongodb_uri", "", host),
    ("mssql", "connection_string", "", host),
    ("mysqld_exporter", "data_source_name", "", mysql),
    ("oracledb", "connection_string", "", host),
    ("postgres_exporter", "data_source_names", "", postgres),
    ("redis_exporter", "redis_addr", "", whole_address),
    ("snowflake", "account_name", "", whole_address),
    ("squid", "address", "localhost:3128", whole_address),
];
/// The integrations whose `instance` is a hash of their settings.
const HASHED_INTEGRATIONS: [&str; 2] = ["cloudwatch_exporter", "gcp_exporter"];

/// The `instance` label of an integration, or `None` if it cannot be derived from the file.
/// `agent_address` is the agent's host and port.
pub(super) fn instance_label(
    integration: &str,
    settings: &Mapping,
    agent_address: &str,
) -> Option<String> {
    if let Some(instance) = settings.text("instance") {
        return Some(instance.trim().to_owned());
    }
    let Some((_, key, default, read)) = LABEL_SOURCES.iter().find(|source| source.0 == integration)
    else {
        return (!HASHED_INTEGRATIONS.contains(&integration)).then(|| agent_address.to_owned());
    };
    let given = settings.list(key);
    read(given.first().and_then(as_text).unwrap_or(default)).filter(|label| !label.is_empty())
}

fn whole_address(address: &str) -> Option<String> {
    (!address.contains('@')).then(|| address.to_owned())
}

/// The part of an address between the credentials and the query.
fn address_part(address: &str) -> Option<&str> {
    let (credentials, rest) = address.rsplit_once('@').unwrap_or(("", address));
    // If a `?` precedes the `@`, the `@` may be inside a password in the query.
    (!credentials.contains('?')).then(|| rest.split('?').next())?
}

fn host(url: &str) -> Option<String> {
    Some(
        address_part(url.split_once("://")?.1)?
            .split('/')
            .next()?
            .to_owned(),
    )
}

fn postgres(url: &str) -> Option<String> {
    let place = address_part(url.split_once("://")?.1)?;
    let (server, database) = place.split_once('/').unwrap_or((place, ""));
    Some(format!("postgresql://{server}/{database}"))
}

/// Reads `user:password@net(address)/database`.
fn mysql(name: &str) -> Option<String> {
    let (net, rest) = address_part(name)?.split_once('(')?;
    let (address, database) = rest.split_once(")/")?;
    let net = if net.is_empty() { "tcp" } else { net };
    let port = if net == "tcp" && !address.contains([':', '$']) {
        ":3306"
    } else {
        ""
    };
    Some(format!("{net}({address}{port})/{database}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::yaml;

    #[test]
    fn the_label_is_the_agents_and_holds_no_password() {
        for (integration, settings, expected) in [
            ("node_exporter", "{}", Some("box:1")),
            ("node_exporter", "{instance: ' a '}", Some("a")),
            ("consul_exporter", "{}", Some("localhost:8500")),
            (
                "mysqld_exporter",
                "data_source_name: u:p@x@(db)/",
                Some("tcp(db:3306)/"),
            ),
            ("mysqld_exporter", "data_source_name: ${DSN}", None),
            (
                "mongodb_exporter",
                "mongodb_uri: mongodb://u:p/x@db:1/a",
                Some("db:1"),
            ),
            (
                "mssql",
                "connection_string: sqlserver://db?password=a@b",
                None,
            ),
            ("redis_exporter", "redis_addr: redis://u:p@db", None),
            (
                "postgres_exporter",
                "data_source_names: ['postgres://u:p@db:5432/shop?sslmode=disable']",
                Some("postgresql://db:5432/shop"),
            ),
        ] {
            let settings = Mapping::of(&yaml::parse(settings).unwrap()).unwrap();
            assert_eq!(
                instance_label(integration, &settings, "box:1").as_deref(),
                expected
            );
        }
    }
}
