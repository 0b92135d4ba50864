//! Random rules with all actions give the same labels as in a real vmagent.
//!
//! The rules give no two labels one name, since vmagent's result then depends on their order.

use std::collections::BTreeSet;

use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::Sample;
use serde_json::{Value, json};

use super::{Setup, Vmagent, series};

const JOBS: usize = 300;
const PAGE: &str = "\
shop.cart.items{id=\"1\",a=\"x-y\",b=\"x-y\",k_1=\"X\"} 1
shop.cart{id=\"2\",a=\"x\",b=\"x-y-z\"} 1
shop_total{id=\"3\",a=\"$1\",k_1=\"y\",k_2=\"10\"} 1
other{id=\"4\",b=\"Ünï\"} 1
other{id=\"5\"} 1
";
/// Labels of series, of targets and of neither.
const NAMES: [&str; 8] = ["a", "b", "k_1", "k_2", "zone", "rack", "none", "__name__"];
const WRITTEN: [&str; 6] = ["a", "k_2", "zone", "new", "more", "__tmp"];
const REGEXES: [&str; 12] = [
    "(.*)",
    ".*",
    "(.+)",
    "",
    "x",
    "(x)-(.*)",
    "(?P<head>[a-z]+).*",
    "^x.*$",
    "(?i)x|y",
    "shop.*",
    "(.*);(.*)",
    "[^-]*",
];
/// The vmagent of Debian 12 treats those that can match nothing, the last three, in another way.
const PARTS: [&str; 7] = ["-", "(.)-", "[a-z]", "^.|y$", "x*", "", "(.*)"];
const REPLACEMENTS: [&str; 9] = [
    "$1", "", "fixed", "${1}_$2", "$head", "$$1", "$0!", "${head}s", "$9",
];
const REFERENCES: [&str; 6] = [
    "{{a}}",
    "{{zone}}-$1",
    "{{none}}",
    "{{__name__}}/{{rack}}",
    "{{ a }}{{",
    "<{{k_1}}>",
];
const FILTERS: [&str; 9] = [
    "a=\"x\"",
    "a!=\"\"",
    "b=~\"x-.*\"",
    "zone=\"x\"",
    "rack!~'x|y'",
    "none=\"\"",
    "k_1=~`\\w`",
    "__name__=~\"shop.+\"",
    "new!=\"\"",
];
const ACTIONS: [&str; 22] = [
    "replace",
    "replace",
    "replace",
    "keep",
    "drop",
    "hashmod",
    "labelmap",
    "labeldrop",
    "labelkeep",
    "lowercase",
    "uppercase",
    "keep_metrics",
    "drop_metrics",
    "replace_all",
    "labelmap_all",
    "keep_if_equal",
    "drop_if_equal",
    "keepequal",
    "dropequal",
    "keep_if_contains",
    "drop_if_contains",
    "graphite",
];
/// How many of `ACTIONS` the vmagent of Debian 12 has.
const OLD_ACTIONS: usize = 17;

struct Generator {
    state: u64,
    is_recent: bool,
}

impl Generator {
    fn below(&mut self, count: usize) -> usize {
        self.state = self
            .state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.state >> 33) as usize % count
    }

    fn pick(&mut self, all: &[&'static str]) -> &'static str {
        all[self.below(all.len())]
    }

    fn names(&mut self, least: usize) -> Vec<&'static str> {
        (0..least + self.below(2))
            .map(|_| self.pick(&NAMES))
            .collect()
    }

    fn selector(&mut self) -> String {
        let metric = self.pick(&["", "", "other", "shop.cart"]);
        let joint = self.pick(&[",", ",", " or "]);
        let filters = Vec::from_iter((0..=self.below(2)).map(|_| self.pick(&FILTERS)));
        format!("{metric}{{{}}}", filters.join(joint))
    }

    /// `place` is the rule's number in its job, which keeps the names that it makes distinct.
    fn rule(&mut self, place: usize) -> Value {
        let action = self.pick(
            &ACTIONS[..if self.is_recent {
                ACTIONS.len()
            } else {
                OLD_ACTIONS
            }],
        );
        let sources = self.names(1);
        let target = self.pick(&WRITTEN);
        let regex = self.pick(&REGEXES);
        let mut replacement = self.pick(&REPLACEMENTS);
        let mut rule = match action {
            "replace" => {
                if self.is_recent && self.below(2) == 0 {
                    replacement = self.pick(&REFERENCES);
                }
                let regex = (self.below(3) > 0).then_some(regex);
                json!({
                    "source_labels": sources,
                    "regex": regex,
                    "target_label": target,
                    "replacement": replacement,
                })
            }
            "replace_all" => json!({
                "source_labels": sources,
                "regex": self.pick(&PARTS[..if self.is_recent { 7 } else { 4 }]),
                "target_label": target,
                "replacement": replacement,
            }),
            "keep" | "drop" => json!({"source_labels": sources, "regex": [regex, "y"]}),
            "keep_metrics" | "drop_metrics" => json!({"regex": self.pick(&["shop.*", "other"])}),
            "hashmod" => json!({"source_labels": sources, "target_label": target, "modulus": 997}),
            "labelmap" => json!({"regex": "(a|zone|k_.)", "replacement": format!("m{place}$1")}),
            "labelmap_all" => json!({
                "regex": self.pick(&["^k_", "^(zo|rac)", "^b$"]),
                "replacement": format!("n{place}${{1}}"),
            }),
            "labeldrop" => json!({"regex": self.pick(&["a", "k_.*", "zone|new"])}),
            "labelkeep" => json!({"regex": "__.*|job|instance|target|id|a|zone|m.*"}),
            "keep_if_equal" | "drop_if_equal" => json!({"source_labels": self.names(2)}),
            "graphite" => json!({
                "match": self.pick(&["shop.*.*", "*.cart", "*", "s*_t*l", "shop.*"]),
                "labels": {target: self.pick(&["$1", "${2}-$0", "$3$", "", "${x}"])},
            }),
            "lowercase" | "uppercase" => json!({"source_labels": sources, "target_label": target}),
            _ => json!({"source_labels": sources, "target_label": self.pick(&NAMES)}),
        };
        rule["action"] = action.into();
        if self.below(5) == 0 && !["labelmap", "labelmap_all", "graphite"].contains(&action) {
            rule["separator"] = "-".into();
        }
        match self.below(6) {
            _ if !self.is_recent => {}
            0 | 1 => rule["if"] = self.selector().into(),
            2 => rule["if"] = json!([self.selector(), self.selector()]),
            _ => {}
        }
        rule
    }
}

#[test]
fn random_rules_give_the_labels_of_vmagent() {
    let Some(vmagent) = Vmagent::find() else {
        return;
    };
    let seed = std::env::var("RINGSCRAPE_TEST_SEED").ok();
    let mut generator = Generator {
        state: seed.and_then(|seed| seed.parse().ok()).unwrap_or(1),
        is_recent: vmagent.is_recent,
    };
    let exporter = Exporter::start(|_| Page::text(PAGE));
    // Two targets with the same label names share relabelled series unless rules read the values.
    let group = |target, zone, rack| {
        let labels = json!({"target": target, "zone": zone, "rack": rack});
        json!({"targets": [exporter.address()], "labels": labels})
    };
    let groups = [group("1", "x", "x-y"), group("2", "y-x", "y")];
    let mut jobs = vec![json!({"job_name": "plain", "static_configs": groups})];
    for number in 0..JOBS {
        let rules = Vec::from_iter((0..=generator.below(4)).map(|place| generator.rule(place)));
        let key = if number % 4 == 0 {
            "relabel_configs"
        } else {
            "metric_relabel_configs"
        };
        eprintln!("j{number} has the {key} {}", json!(rules));
        jobs.push(json!({"job_name": format!("j{number}"), "static_configs": groups, key: rules}));
    }
    let file = json!({"global": {"scrape_interval": "3s"}, "scrape_configs": jobs});
    let setup = Setup::new(&format!("{file:#}"));
    let _theirs = setup.start_theirs(&vmagent, &[]);
    let _ours = setup.start_ours(&setup.convert(&[]).expect(0));
    let describe =
        |sample: &Sample| (!sample.name().starts_with("scrape_")).then(|| series(sample));
    let is_complete = |all: &BTreeSet<String>| {
        let rounds = |who| {
            setup.recorder.with(who, |samples| {
                let is_plain = |sample: &&Sample| {
                    sample.name() == "up" && sample.label("job") == Some("plain")
                };
                samples.iter().filter(is_plain).count() / groups.len()
            })
        };
        all.len() > 5 * JOBS && rounds("ours") >= 2 && rounds("theirs") >= 2
    };
    let same = setup.expect_same(&describe, &is_complete);
    eprintln!("{} series of {JOBS} jobs are the same", same.len());
}
