//! Checks the certificates and credentials that a configuration refers to.

use ringscrape_client::check;
use ringscrape_config::Config;

/// One line for each problem, with its job or endpoint.
pub(super) fn problems(config: &Config) -> Vec<String> {
    let mut clients = Vec::new();
    for job in &config.scrape_configs {
        let name = format!("job {:?}", job.job_name);
        for source in &job.http_sd_configs {
            clients.push((format!("http_sd_configs of {name}"), &source.http_client));
        }
        for source in &job.sd_configs {
            let kind = source.schema.name;
            clients.push((format!("{kind}_sd_configs of {name}"), &source.http_client));
        }
        clients.push((name, &job.http_client));
    }
    for endpoint in &config.remote_write {
        clients.push((
            format!("remote_write to {}", endpoint.display_url()),
            &endpoint.http_client,
        ));
    }
    let mut lines = Vec::new();
    for (owner, client) in clients {
        lines.extend(
            check::problems(client)
                .iter()
                .map(|problem| format!("{owner}: {problem}")),
        );
    }
    lines
}
