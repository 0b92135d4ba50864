//! Works out the `instance` label that Grafana Agent gives the series of an integration.
//!
//! Source: Grafana Agent, `InstanceKey` of each package in static/integrations.

use crate::convert::tree::{Mapping, as_text};

/// Takes the label from the value of a setting. It never returns a part of a password.
type Reader = fn(&str) -> Option<String>;

/// The integrations that are named after the server that they watch: the setting with its address,
/// the default of that setting, and how it is read.
const SOURCES: &[(&str, &str, &str, Reader)] = &[
    ("apache_http", "scrape_uri", "http://localhost/", host),
    ("consul_exporter", "server", "http://localhost:8500", host),
    ("dnsmasq_exporter", "dnsmasq_address", "localhost:53", whole),
    (
        "elasticsearch_exporter",
        "address",
        "http://localhost:9200",
        host,
    ),
    ("github_exporter", "api_url", "https://api.github.com", host),
    ("kafka_exporter", "kafka_uris", "", whole),
    (
        "memcached_exporter",
        "memcached_address",
        "localhost:11211",
        whole,
    ),
    ("mongodb_exporter", "mongodb_uri", "", host),
    ("mssql", "connection_string", "", host),
    ("mysqld_exporter", "data_source_name", "", mysql),
    ("oracledb", "connection_string", "", host),
    ("postgres_exporter", "data_source_names", "", postgres),
    ("redis_exporter", "redis_addr", "", whole),
    ("snowflake", "account_name", "", whole),
    ("squid", "address", "localhost:3128", whole),
];
/// The integrations that are named by a hash of their settings.
const HASHED: [&str; 2] = ["cloudwatch_exporter", "gcp_exporter"];

/// `of_agent` is the agent's host and port. Returns `None` if the file does not tell the label.
pub(super) fn of(integration: &str, settings: &Mapping, of_agent: &str) -> Option<String> {
    if let Some(instance) = settings.text("instance") {
        return Some(instance.trim().to_owned());
    }
    let Some((_, key, default, read)) = SOURCES.iter().find(|one| one.0 == integration) else {
        return (!HASHED.contains(&integration)).then(|| of_agent.to_owned());
    };
    let given = settings.list(key);
    read(given.first().and_then(as_text).unwrap_or(default)).filter(|label| !label.is_empty())
}

fn whole(address: &str) -> Option<String> {
    (!address.contains('@')).then(|| address.to_owned())
}

/// What lies between the credentials and the query.
fn place(address: &str) -> Option<&str> {
    let (credentials, rest) = address.rsplit_once('@').unwrap_or(("", address));
    // Otherwise the `@` may be inside a password in the query.
    (!credentials.contains('?')).then(|| rest.split('?').next())?
}

fn host(url: &str) -> Option<String> {
    Some(
        place(url.split_once("://")?.1)?
            .split('/')
            .next()?
            .to_owned(),
    )
}

fn postgres(url: &str) -> Option<String> {
    let place = place(url.split_once("://")?.1)?;
    let (server, database) = place.split_once('/').unwrap_or((place, ""));
    Some(format!("postgresql://{server}/{database}"))
}

/// Reads `user:password@net(address)/database`.
fn mysql(name: &str) -> Option<String> {
    let (net, rest) = place(name)?.split_once('(')?;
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
            assert_eq!(of(integration, &settings, "box:1").as_deref(), expected);
        }
    }
}
