//! Lists the exporters that are built into Alloy and Grafana Agent, each with the standalone
//! program that exposes the same metrics.

/// One built-in exporter.
pub(super) struct Exporter {
    /// The last part of Alloy's `prometheus.exporter.NAME`.
    pub(super) alloy_name: &'static str,
    /// The key under Grafana Agent's `integrations`.
    pub(super) agent_name: &'static str,
    pub(super) program: &'static str,
    /// The port on which the program listens by default.
    pub(super) port: u16,
    pub(super) path: &'static str,
}

/// Alloy's name, the Agent's name, the program, its port and its path.
#[rustfmt::skip]
const EXPORTERS: &[(&str, &str, &str, u16, &str)] = &[
    ("apache", "apache_http", "apache_exporter", 9117, "/metrics"),
    ("blackbox", "blackbox", "blackbox_exporter", 9115, "/probe"),
    ("cadvisor", "cadvisor", "cadvisor", 8080, "/metrics"),
    ("cloudwatch", "cloudwatch_exporter", "yace", 5000, "/metrics"),
    ("consul", "consul_exporter", "consul_exporter", 9107, "/metrics"),
    ("dnsmasq", "dnsmasq_exporter", "dnsmasq_exporter", 9153, "/metrics"),
    ("elasticsearch", "elasticsearch_exporter", "elasticsearch_exporter", 9114, "/metrics"),
    ("gcp", "gcp_exporter", "stackdriver_exporter", 9255, "/metrics"),
    ("github", "github_exporter", "github-exporter", 9171, "/metrics"),
    ("kafka", "kafka_exporter", "kafka_exporter", 9308, "/metrics"),
    ("memcached", "memcached_exporter", "memcached_exporter", 9150, "/metrics"),
    ("mongodb", "mongodb_exporter", "mongodb_exporter", 9216, "/metrics"),
    ("mssql", "mssql", "sql_exporter", 9399, "/metrics"),
    ("mysql", "mysqld_exporter", "mysqld_exporter", 9104, "/metrics"),
    ("oracledb", "oracledb", "oracledb_exporter", 9161, "/metrics"),
    ("postgres", "postgres_exporter", "postgres_exporter", 9187, "/metrics"),
    ("process", "process_exporter", "process-exporter", 9256, "/metrics"),
    ("redis", "redis_exporter", "redis_exporter", 9121, "/metrics"),
    // The agent's own metrics. Those of ringscrape have other names.
    ("self", "agent", "ringscrape", 9095, "/metrics"),
    ("snmp", "snmp", "snmp_exporter", 9116, "/snmp"),
    ("snowflake", "snowflake", "snowflake-exporter", 9975, "/metrics"),
    ("squid", "squid", "squid-exporter", 9301, "/metrics"),
    // A fixed text, which the collector `textfile` can serve.
    ("static", "static", "node_exporter", 9100, "/metrics"),
    ("statsd", "statsd_exporter", "statsd_exporter", 9102, "/metrics"),
    ("unix", "node_exporter", "node_exporter", 9100, "/metrics"),
    ("windows", "windows_exporter", "windows_exporter", 9182, "/metrics"),
];

impl Exporter {
    /// The first exporter for which `is_wanted` holds.
    pub(super) fn find(is_wanted: impl Fn(&Self) -> bool) -> Option<Self> {
        let all = EXPORTERS
            .iter()
            .map(|&(alloy, agent, program, port, path)| Self {
                alloy_name: alloy,
                agent_name: agent,
                program,
                port,
                path,
            });
        all.into_iter().find(is_wanted)
    }

    /// The `job` label of a built-in exporter, given its name in Alloy or in the Agent. Both append
    /// `/NAME` for each target of `blackbox` and `snmp`.
    pub(super) fn job(name: &str) -> String {
        format!("integrations/{name}")
    }

    /// Where the program listens if it runs beside ringscrape with its defaults.
    pub(super) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}
