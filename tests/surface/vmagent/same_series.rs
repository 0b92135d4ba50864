//! A real vmagent and the converted file scrape real exporters and odd pages.

use std::process::Command;

use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::process::Process;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::recorder::Sample;
use ringscrape_tests::{debian, http, net};
use serde_json::json;

use super::{Setup, Vmagent, series};

#[rustfmt::skip]
const PAGES: &[&str] = &[
    "",
    "\n\n# only a comment\n",
    "no_final_newline 1",
    "# HELP crlf Text.\r\n# TYPE crlf gauge\r\ncrlf{a=\"1\"} 1\r\ncrlf 2\r\n",
    "dotted.name 1\nafter 2\n",
    "dashed-name{a=\"1\"} 1\n",
    "1st 1\n",
    "größe{straße=\"ü\"} 1\n",
    "m{dotted.label=\"1\",dashed-label=\"2\",3rd=\"3\"} 1\n",
    "\u{feff}with_mark 1\nsecond 2\n",
    "# TYPE m Gauge\nm 1\n",
    "# TYPE m\nm 1\n",
    "# HELP\n# TYPE\nm 1\n",
    "# HELP 1a b\n#TYPE m counter\nm 1\n",
    "# TYPE m counter\n# TYPE m gauge\nm 1\n",
    "# TYPE m info\nm_info{v=\"1\"} 1\n# TYPE s stateset\ns{s=\"a\"} 1\n# EOF\n",
    "# TYPE m counter\n# UNIT m seconds\nm_total 1\nm_created 1.5e9\n# EOF\nafter 1\n",
    "m_total{a=\"1\"} 1 # {trace=\"x\"} 0.5\n",
    "m 1 # a remark\n",
    "m{a=\"#\",b=\"}\",c=\",\"} 1\n",
    "  m 1\n\tn\t2\no   3  \n",
    "m {a=\"1\"} 1\nn{ a = \"1\" , b = \"2\" , } 2\no{} 3\np{a=\"1\"}4\n",
    "m{a=\"\\\\ \\\" \\n\"} 1\n",
    "m{path=\"C:\\temp\\x\"} 1\n",
    "m{a=\"\"} 1\n",
    "m{=\"1\",a=\"2\"} 1\n",
    "m{__hidden=\"1\",__meta_x=\"2\",_kept=\"3\"} 1\n",
    "m{job=\"own\",instance=\"own\"} 1\n",
    "m{job=\"own\",exported_job=\"older\"} 1\n",
    "m{site=\"own\"} 1\nn{site=\"own\",exported_site=\"older\"} 1\n",
    "up 5\nscrape_samples_scraped 6\nup{a=\"1\"} 7\n",
    "m 1\nm 1\n",
    "m{a=\"1\",b=\"2\"} 1\nm{b=\"2\",a=\"1\"} 1\n",
    "a NaN\nb +Inf\nc -Inf\nd nan\ne inf\nf Infinity\n",
    "a 1e3\nb 1E-2\ne -0.25\nf 007\n",
    "before 1\nm one\nafter 2\n",
    "before 1\nm\nafter 2\n",
    "before 1\nm 1,5\nn 0x10\no 1_000\nafter 2\n",
    "before 1\nm{a=1} 1\nn{a='1'} 1\no{a} 1\nafter 2\n",
    "before 1\nm{a=\"1} 1\nafter{b=\"2\"} 2\n",
    "before 1\nm{a=\"1\" 1\nafter 2\n",
    "before 1\n{a=\"1\"} 1\nafter 2\n",
    "before 1\nm 1 2 3\nafter 2\n",
    "before 1\ncut{a=\"1",
    "m 1 1700000000000\nn 2 1700000000.5\no 3 -5\n",
    "<!DOCTYPE html>\n<html>\n<body>It works</body>\n</html>\n",
    "{\"status\": \"ok\"}\n",
    "OK",
    "# TYPE h histogram\nh_bucket{le=\"1\"} 1\nh_bucket{le=\"10\"} 2\nh_bucket{le=\"1e+06\"} 2\n\
     h_bucket{le=\"2.50\"} 2\nh_bucket{le=\"+Inf\"} 3\nh_sum 4\nh_count 3\n",
    "# TYPE s summary\ns{quantile=\"0\"} 1\ns{quantile=\"0.50\"} 2\ns{quantile=\"1\"} 3\n",
    "# TYPE v histogram\nv_bucket{vmrange=\"1.0e+00...1.1e+00\"} 1\nv_count 1\n",
    "colon:rate5m 1\n",
];

/// Pages that older versions of vmagent read in other ways.
const RECENT_PAGES: &[&str] = &[
    "a .5\nb 5.\n",
    "{\"quoted.name\",\"quoted.label\"=\"1\"} 1\n",
    "{\"quoted.name\"} 1\r\nm{\"a b\"=\"1\"} 2\r\n",
];

const CONTENT_TYPES: [&str; 6] = [
    "text/plain; version=0.0.4",
    "",
    "text/html",
    "application/openmetrics-text; version=1.0.0; charset=utf-8",
    "application/octet-stream",
    "text/plain;;",
];

fn start_pages(pages: Vec<&'static str>) -> Exporter {
    Exporter::start(move |scrape| {
        let request = scrape.request;
        let number = request.path().strip_prefix("/page/");
        let Some(index) = number.and_then(|number| number.parse::<usize>().ok()) else {
            let accepts = request.header("accept").unwrap_or_default();
            let open = accepts.contains("openmetrics");
            return Page::text(format!(
                "asked{{for={:?},open=\"{open}\"}} 1\n",
                request.target
            ));
        };
        Page::text(pages[index]).typed(CONTENT_TYPES[index % CONTENT_TYPES.len()])
    })
}

#[test]
fn the_converted_file_gives_the_series_of_vmagent() {
    let node_exporter = debian::program("prometheus-node-exporter", "prometheus-node-exporter");
    let (Some(vmagent), Some(node_exporter)) = (Vmagent::find(), node_exporter) else {
        return;
    };
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let node = net::free_address();
    let mut command = Command::new(node_exporter);
    // Other collectors have series that come and go, such as those of network interfaces.
    let collectors = [
        "disable-defaults",
        "cpu",
        "meminfo",
        "stat",
        "uname",
        "vmstat",
    ];
    command.args(collectors.map(|name| format!("--collector.{name}")));
    command.arg(format!("--web.listen-address={node}"));
    let mut process = Process::spawn("node exporter", &mut command);
    process.wait_serving(|| http::get(node, "/metrics"));

    let mut pages = PAGES.to_vec();
    pages.extend(RECENT_PAGES.iter().filter(|_| vmagent.is_recent));
    let count = pages.len();
    let exporter = start_pages(pages);
    let address = exporter.address();
    let page = |n| {
        let labels = json!({"page": format!("{n}"), "__metrics_path__": format!("/page/{n}")});
        json!({"targets": [address], "labels": labels})
    };
    let pages = Vec::from_iter((0..count).map(page));
    let urls = [
        format!("http://{address}/a%2Fb?kind=all"),
        format!("{address}"),
    ];
    let mut jobs = json!([
        {"job_name": "real", "static_configs": [{"targets": [node, prometheus.address]}]},
        {"job_name": "odd", "sample_limit": 9000, "static_configs": pages},
        {"job_name": "honoring", "honor_labels": true, "static_configs": pages[26..30]},
        {
            "job_name": "urls",
            "metrics_path": "/probe?module=a",
            "params": {"b": ["c d"]},
            "static_configs": [{"targets": urls, "labels": {"site": "target"}}],
        },
        {
            "job_name": "without port",
            "proxy_url": format!("http://{address}"),
            "static_configs": [{"targets": ["127.0.0.1"]}],
        },
    ]);
    if vmagent.is_recent {
        jobs[1]["label_limit"] = 90.into();
    }
    let global = json!({"scrape_interval": "2s", "external_labels": {"site": "north"}});
    let setup = Setup::new(&json!({"global": global, "scrape_configs": jobs}).to_string());

    let converted = setup.convert(&[]).expect(0);
    let _theirs = setup.start_theirs(&vmagent, &[]);
    let ours = setup.start_ours(&converted);
    // Older versions of vmagent send an exposed `up` as it is, and treat URLs and external labels
    // in other ways.
    let differs_in_old = |sample: &Sample| {
        let page = sample
            .label("page")
            .and_then(|page| page.parse::<usize>().ok());
        page.is_some_and(|page| (28..=30).contains(&page))
            || sample.label("job") == Some("urls")
            || sample.name() == "asked"
            || sample.name() == "scrape_response_size_bytes"
    };
    let describe = |sample: &Sample| {
        let name = sample.name();
        if !vmagent.is_recent && differs_in_old(sample) {
            return None;
        }
        // A scrape may time out on a busy machine, which changes the automatic series.
        let is_fixed = sample.label("job") != Some("real") && name != "up";
        match is_fixed && !name.starts_with("scrape_") {
            true => Some(format!("{} {}", series(sample), sample.value())),
            false if name == "up" && sample.value() == 0.0 => None,
            false => Some(series(sample)),
        }
    };
    let same = setup.expect_same(&describe, &|all| {
        let up = all
            .iter()
            .filter(|series| series.starts_with("up{"))
            .count();
        let has = |part: &str| all.iter().any(|series| series.contains(part));
        up >= count && has("node_cpu_seconds_total") && has("prometheus_http_request_duration")
    });
    eprintln!(
        "{} series are the same, of {count} pages and 2 exporters",
        same.len()
    );
    let skipped = ["cause=\"malformed_line\""];
    ours.wait_for_metric("ringscrape_samples_dropped_total", &skipped, 10.0);
    ours.process.wait_for_log("malformed lines are skipped");
}
