//! Checks the type with which a page's series arrive, when names clash or the page changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest as Export;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use prost::Message as _;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::wait;

use crate::LIMIT;

/// Serves the first page once and then the second, and checks the types that they end up with. In
/// a page, `;` ends a line, and `...` stands for enough series to end a block.
#[track_caller]
fn assert_types(pages: [&str; 2], job_keys: &str, expected: &str) {
    let filler = |at| String::from_iter((0..40).map(|n| format!("z{at}{{n=\"{n}\"}} 1\n")));
    let pages = pages.map(|page| {
        let mut fillers = 0..;
        let line = |line| match line {
            "..." => filler(fillers.next().expect("a number")),
            _ if line.starts_with('#') => format!("{line}\n"),
            _ => format!("{line} 1\n"),
        };
        String::from_iter(page.split("; ").map(line)) + "# EOF\n"
    });
    let exporter = Exporter::start(move |scrape| {
        Page::text(&*pages[usize::from(scrape.number > 1)]).typed("application/openmetrics-text")
    });
    let metrics = Arc::new(Mutex::new(Vec::new()));
    let received = metrics.clone();
    let receiver = Exporter::start(move |post| {
        let export = Export::decode(&*post.request.body).expect("OTLP");
        let scopes = export
            .resource_metrics
            .into_iter()
            .flat_map(|metrics| metrics.scope_metrics);
        received
            .lock()
            .expect("no panic")
            .extend(scopes.flat_map(|scope| scope.metrics));
        Page::text("").typed("application/x-protobuf")
    });
    let config = format!(
        "global: {{scrape_interval: 300ms}}\n\
         scrape_configs: [{{job_name: j, static_configs: [{{targets: ['{}']}}], {job_keys}}}]\n\
         remote_write: [{{url: 'http://{}', protocol: otlp/http, compression: none, \
         queue_config: {{batch_send_deadline: 50ms}}}}]\n",
        exporter.address(),
        receiver.address()
    );
    let _running = Running::start_temp(Engine::Ringscrape, &config, &[]).ready();
    wait::until_true("the second page has been sent", LIMIT, || {
        let metrics = metrics.lock().expect("no panic");
        let first = expected.split(' ').next().expect("a name");
        metrics.iter().filter(|metric| metric.name == first).count() >= 3
    });
    let mut types = BTreeMap::new();
    for metric in metrics.lock().expect("no panic").iter() {
        let kind = match metric.data {
            Some(Data::Gauge(_)) => "gauge",
            Some(Data::Sum(_)) => "sum",
            Some(Data::Summary(_)) => "summary",
            _ => "other",
        };
        if metric.name.starts_with(['a', 'b']) {
            types.insert(metric.name.clone(), format!("{} {kind}", metric.name));
        }
    }
    assert_eq!(Vec::from_iter(types.into_values()).join(", "), expected);
}

const GAUGE: &str = "# TYPE a gauge; a";
const COUNTER: &str = "# TYPE a counter; a_total";

#[test]
fn families_may_share_a_name_as_those_of_go_do() {
    let drop =
        "metric_relabel_configs: [{source_labels: [__name__], regex: a_total, action: drop}]";
    for between in ["; ", "; ...; "] {
        let page = [GAUGE, COUNTER].join(between) + "; ...";
        assert_types([&*page; 2], drop, "a gauge");
        let page = [COUNTER, GAUGE].join(between);
        assert_types([&*page; 2], "", "a gauge, a_total sum");
        let page = ["# TYPE a summary; a_sum; a_count", COUNTER].join(between);
        assert_types([&*page; 2], "", "a summary, a_total sum");
    }
    // The new lines form a block that inherits both families.
    let pages = [
        "# TYPE a gauge; a; # TYPE a counter; a_total; ...",
        r#"# TYPE a gauge; a; a{o="0"}; # TYPE a counter; a_total; a_total{o="0"}; ..."#,
    ];
    assert_types(pages, drop, "a gauge");
    let pages = [
        "# TYPE a gauge; a; # TYPE a counter; a_total",
        r#"# TYPE a gauge; a{o="0"}; a; # TYPE a counter; a_total{o="0"}; a_total"#,
    ];
    assert_types(pages, "series_limit: 2", "a gauge, a_total sum");
}

#[test]
fn a_help_apart_from_its_type_changes_nothing() {
    let page = "# HELP a_total text; # TYPE a counter; # TYPE b counter; a_total; ...; \
                # HELP b text; b_total";
    assert_types([page; 2], "", "a_total sum, b_total sum");
}

#[test]
fn a_renamed_series_keeps_its_type_under_the_name_of_another_family() {
    let rename = "source_labels: [__name__], regex: b_total, target_label: __name__";
    let drop = "{source_labels: [__name__], regex: a, action: drop}";
    for between in ["; ", "; ...; "] {
        let page = ["# TYPE b counter; b_total", GAUGE].join(between) + "; ...";
        let rules = format!("metric_relabel_configs: [{{{rename}, replacement: a_total}}]");
        assert_types([&*page; 2], &rules, "a gauge, a_total sum");
        let rules = format!("metric_relabel_configs: [{drop}, {{{rename}, replacement: a}}]");
        assert_types([&*page; 2], &rules, "a sum");
    }
}

#[test]
fn a_type_that_is_added_or_removed_reaches_the_known_series() {
    let untyped = r#"a{o="0"}; a{o="1"}; ..."#;
    let typed = r#"# TYPE a counter; a{o="0"}; a{o="1"}; ..."#;
    let drop = "metric_relabel_configs: [{source_labels: [o], regex: '0', action: drop}]";
    assert_types([untyped, typed], drop, "a sum");
    assert_types([typed, untyped], "", "a gauge");
}
