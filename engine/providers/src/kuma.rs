//! Kuma discovery: long-polls the control plane for monitoring assignments, which list the targets.
//!
//! API: <https://www.envoyproxy.io/docs/envoy/latest/api-docs/xds_protocol>.

use ringscrape_discovery::prelude::*;
use std::time::Instant;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "kuma",
        about: "A target for each data plane proxy, with its `instance`, `__scheme__` and \
                `__metrics_path__`. Labels `__meta_kuma_`: `mesh`, `service`, `dataplane`, \
                `label_KEY`.",
        keys: &[&[
            key("server", Type::Url, REQUIRED).doc("The URL of the control plane's MADS API."),
            key("client_id", Type::Text, "").doc("This client's id; by default the host name."),
            key("fetch_timeout", Type::Duration, "2m")
                .doc("How long a request waits for a change; capped at 9m."),
            refresh_interval("15s"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[&FAILURES, &SKIPPED, &DURATION],
    run: |source| Box::pin(run(source)),
};

static FAILURES: Metric = Metric::counter(
    "prometheus_sd_kuma_fetch_failures_total",
    "Failed requests to Kuma.",
);
static SKIPPED: Metric = Metric::counter(
    "prometheus_sd_kuma_fetch_skipped_updates_total",
    "Requests to Kuma that ended without a change.",
);
static DURATION: Metric = Metric::summary(
    "prometheus_sd_kuma_fetch_duration_seconds",
    "Duration of requests to Kuma, including time spent waiting for a change.",
);

const TYPE_URL: &str = "type.googleapis.com/kuma.observability.v1.MonitoringAssignment";
/// The longest long-poll time. It must be shorter than the time limit of a refresh.
const WAIT_MAX: Duration = Duration::from_secs(540);
/// Extra time for the response after the long poll has ended.
const GRACE: Duration = Duration::from_secs(15);

async fn run(source: Source) {
    let wait = source.duration("fetch_timeout").min(WAIT_MAX);
    let api = source.api(source.text("server")).timeout(wait + GRACE);
    let path = format!(
        "/v3/discovery:monitoringassignments?fetch-timeout={}ms",
        wait.as_millis()
    );
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname");
    let client_id = match source.text("client_id") {
        "" => host_name.as_deref().unwrap_or("ringscrape").trim(),
        given => given,
    };
    let mut last = Value::Null;
    loop {
        let request = json!({
            "node": {"id": client_id},
            "type_url": TYPE_URL,
            "version_info": field(&last, "version_info", "versionInfo"),
            "response_nonce": last.text("nonce"),
        });
        let refresh = Box::pin(fetch(&source, api.post(&path, &request), &mut last));
        if !source.poll(refresh).await {
            source.add(&FAILURES);
        }
    }
}

/// Reads a field by its snake-case or camel-case name, since protobuf's JSON mapping allows both.
fn field(message: &Value, snake_case: &str, camel_case: &str) -> String {
    message
        .get(snake_case)
        .unwrap_or(&message[camel_case])
        .text("")
}

async fn fetch(
    source: &Source,
    call: BoxFuture<'_, Result<Value>>,
    last: &mut Value,
) -> Result<Vec<Target>> {
    let began = Instant::now();
    let result = call.await;
    source.observe(&DURATION, &[], began.elapsed());
    match result {
        Ok(response) if field(&response, "type_url", "typeUrl") == TYPE_URL => *last = response,
        Ok(_) => return Err("the response contains no monitoring assignments".into()),
        Err(error) if error.status == Some(304) => source.add(&SKIPPED),
        Err(error) => return Err(error),
    }
    let mut targets = Vec::new();
    for assignment in last.items("resources") {
        for proxy in assignment.items("targets") {
            let mut target = Target::new("__meta_kuma_");
            target.set_plain("__address__", &proxy.text("address"));
            target.set_plain("__scheme__", &proxy.text("scheme"));
            target.set_plain(
                "__metrics_path__",
                &field(proxy, "metrics_path", "metricsPath"),
            );
            target.set_plain("instance", &proxy.text("name"));
            target.set("dataplane", &proxy.text("name"));
            target.copy(assignment, &[("mesh", "mesh"), ("service", "service")]);
            target.copy_map("label_", proxy.at("labels"));
            target.copy_map("label_", assignment.at("labels"));
            targets.push(target);
        }
    }
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use super::TYPE_URL;
    use crate::testing::*;

    #[test]
    fn assignments_stay_while_the_server_has_no_change() {
        const ROUTE: &str = "POST /v3/discovery:monitoringassignments";
        let server = Server::start();
        server.on(
            ROUTE,
            json!({"typeUrl": TYPE_URL, "versionInfo": "v7", "nonce": "n7", "resources": [{
                "@type": TYPE_URL, "mesh": "m", "service": "s", "labels": {"k/a": "outer"},
                "targets": [{"name": "d", "address": "h:1", "scheme": "https", "metricsPath": "/m",
                    "labels": {"k/a": "inner", "b": "c"}}]}]}),
        );
        let repeated = format!(r#"{ROUTE} "version_info":"v7" "response_nonce":"n7""#);
        server.on(&repeated, Reply::text("").status(304));
        let entry = "{server: $URL, client_id: me, fetch_timeout: 9s, refresh_interval: 20ms}";
        let mut run = server.discover("kuma", entry);
        wait_until(|| server.requests().len() >= 3);
        server.assert_asked(&format!(r#"{repeated} fetch-timeout=9000ms "id":"me""#));
        assert!(run.metric("prometheus_sd_kuma_fetch_skipped_updates_total") > 0.0);
        assert_eq!((run.status().targets, run.status().failures), (1, 0));
        assert_label_lines(
            &run.targets()[0],
            "__meta_kuma_",
            "__address__=h:1 __scheme__=https __metrics_path__=/m instance=d dataplane=d mesh=m
             service=s label_k_a=outer label_b=c",
        );
        server.on(ROUTE, json!({"type_url": TYPE_URL}));
        run.until(&|targets| targets.is_empty());
    }
}
