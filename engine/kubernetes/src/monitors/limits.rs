//! Caps the limits of an object's jobs at the `enforced_*` settings.

use ringscrape_config::{ScrapeConfig, parse_size_bytes};
use ringscrape_discovery::prelude::*;

const BODY_SIZE: &str = "enforced_body_size_limit";

pub(super) const KEYS: &[Key] = &[
    key("enforced_sample_limit", Type::Count, "").doc(
        "The highest `sample_limit` of an object's jobs. It also applies to those without one.",
    ),
    key("enforced_target_limit", Type::Count, "").doc("The same for `target_limit`."),
    key("enforced_label_limit", Type::Count, "").doc("The same for `label_limit`."),
    key("enforced_label_name_length_limit", Type::Count, "")
        .doc("The same for `label_name_length_limit`."),
    key("enforced_label_value_length_limit", Type::Count, "")
        .doc("The same for `label_value_length_limit`."),
    key("enforced_keep_dropped_targets", Type::Count, "")
        .doc("The same for `keep_dropped_targets`."),
    key(BODY_SIZE, Type::Text, "").doc("The same for `body_size_limit`: a size such as `10MB`."),
];

pub(super) fn check(entry: &Check<'_>) {
    if entry.has(BODY_SIZE) && parse_size_bytes(entry.text(BODY_SIZE)).is_none() {
        let message = format!("`{BODY_SIZE}` must be a size such as `10MB`");
        entry.refuse(BODY_SIZE, &message);
    }
}

pub(super) fn enforce(settings: &Settings, job: &mut ScrapeConfig) {
    let rules = Arc::make_mut(&mut job.rules);
    let count = |name| settings.count(&format!("enforced_{name}"));
    let body_size = parse_size_bytes(settings.text(BODY_SIZE)).unwrap_or(0);
    for (limit, enforced) in [
        (&mut rules.sample_limit, count("sample_limit")),
        (&mut job.target_limit, count("target_limit")),
        (&mut rules.label_limit, count("label_limit")),
        (
            &mut rules.label_name_length_limit,
            count("label_name_length_limit"),
        ),
        (
            &mut rules.label_value_length_limit,
            count("label_value_length_limit"),
        ),
        (&mut job.keep_dropped_targets, count("keep_dropped_targets")),
        (&mut rules.body_size_limit_bytes, body_size),
    ] {
        // 0 means no limit.
        if enforced > 0 && !(1..=enforced).contains(limit) {
            *limit = enforced;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::Config;

    #[test]
    fn each_key_caps_its_own_limit() {
        ringscrape_discovery::register(crate::KINDS);
        for Key { name, .. } in KEYS {
            let key = name.trim_start_matches("enforced_");
            let unit = if *name == BODY_SIZE { "B" } else { "" };
            let job = |limit| {
                let text = format!(
                    "{{kubernetes_monitors: {{{name}: 5{unit}}}, \
                     scrape_configs: [{{job_name: j, {key}: {limit}{unit}}}]}}"
                );
                let config = Config::parse("c.yml".as_ref(), &text, &|_| None).unwrap();
                let job = ScrapeConfig::clone(&config.scrape_configs[0]);
                (job, config.kubernetes_monitors.unwrap())
            };
            for (own, expected) in [(0, 5), (4, 4), (6, 5)] {
                let (mut capped, monitors) = job(own);
                enforce(&monitors.sd_configs[0].settings, &mut capped);
                assert_eq!(capped, job(expected).0, "{key}: {own}");
            }
        }
    }
}
