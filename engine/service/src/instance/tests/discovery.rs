//! Tests that the limits of stored configurations also apply to the service discovery mechanisms
//! that are added by registration.

use super::{bad, good};

#[test]
fn registered_kinds_of_discovery_are_bounded() {
    use ringscrape_config::sd::{self, Http, Schema, refresh_interval};
    static KIND: Schema = Schema {
        name: "some",
        about: "",
        keys: &[&[refresh_interval("1m")]],
        http: Http::None,
        check: |_| {},
    };
    sd::register(&KIND);
    let job = |entry| format!("scrape_configs: [{{job_name: a, some_sd_configs: [{entry}]}}]");
    let source = &good(&job("{}")).scrape_configs[0].sd_configs[0];
    assert!(source.networks.is_some() && source.targets_max.is_some());
    assert!(format!("{:?}", bad(&job("{refresh_interval: 1ms}"))).contains("too short"));
}
