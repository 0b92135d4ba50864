//! Converts the pipelines of a collector and of Alloy that end in OTLP.

use super::*;

#[test]
fn a_collectors_pipelines_keep_their_routes() {
    let setup = Setup::new("m_a 1\n", &[("c.yml", include_str!("collector.yml"))]);
    let (file, notes) = setup.convert("otelcol c.yml", 3);
    assert_eq!(notes.matches("not converted").count(), 2, "{notes}");
    for part in [
        "not converted: processor transform/names",
        "not converted: exporter prometheusremotewrite: `target_info`",
        "not needed: processor batch",
        "stays in the collector: pipeline traces",
        "stays in the collector: receiver otlp",
        "--config.expand-env",
    ] {
        assert_contains(&notes, part);
    }
    for part in [
        "http://127.0.0.1:1",
        "otlp/grpc",
        "credentials: sesame",
        "https://127.0.0.1:2/otlp/v1/metrics",
        "TLS13",
        "${SITE}",
    ] {
        assert_contains(&file, part);
    }
    let _running = Running::start_temp(Engine::Ringscrape, &file, &["--config.expand-env"]).ready();
    let labels = "copy=first-first job=first site=north via=collector";
    setup.expect("w", &[&format!("m_a {labels}")]);
}

#[test]
fn alloys_exporters_are_carried_over() {
    let text = r#"
        prometheus.scrape "a" {
          targets    = [{__address__ = "TARGET"}]
          forward_to = [otelcol.receiver.prometheus.a.receiver]
        }
        otelcol.receiver.prometheus "a" {
          output { metrics = [otelcol.processor.batch.a.input] }
        }
        otelcol.processor.batch "a" {
          output { metrics = [otelcol.exporter.otlp.a.input] }
        }
        otelcol.auth.bearer "a" { token = sys.env("SITE") }
        otelcol.exporter.otlp "a" {
          client {
            endpoint = "receiver.example:4317"
            auth     = otelcol.auth.bearer.a.handler
            tls { insecure_skip_verify = true }
          }
        }
        otelcol.exporter.otlphttp "idle" {
          client { endpoint = "http://idle.example" }
        }"#;
    let (file, notes) = Setup::new("", &[("c.alloy", text)]).convert("alloy c.alloy", 0);
    for part in [
        "https://receiver.example:4317",
        "otlp/grpc",
        "${SITE}",
        "insecure_skip_verify",
    ] {
        assert_contains(&file, part);
    }
    assert_contains(&notes, "otelcol.processor.batch");
    assert!(
        !file.contains("idle.example") && !notes.contains("stays"),
        "{file}"
    );
}

/// A collector's file on one line. `processors` has their ids and settings.
fn collector(exporter: &str, processors: &[&str]) -> String {
    let id = |part: &str| part.split(':').next().unwrap_or_default().to_owned();
    let labels = "{__meta_kubernetes_pod_name: pod-7, a.b: c}";
    format!(
        "{{receivers: {{prometheus: {{config: {{scrape_configs: [{{job_name: j, \
         scrape_interval: 1s, \
         static_configs: [{{targets: ['TARGET'], labels: {labels}}}]}}]}}}}}}, \
         exporters: {{{exporter}}}, processors: {{{}}}, service: {{pipelines: {{metrics: \
         {{receivers: [prometheus], processors: {:?}, exporters: [{}]}}}}}}}}",
        processors.join(", "),
        Vec::from_iter(processors.iter().map(|processor| id(processor))),
        id(exporter)
    )
}

fn converted(text: &str, code: i32) -> String {
    Setup::new("", &[("c.yml", text)])
        .convert("otelcol c.yml", code)
        .0
}

#[test]
fn a_collectors_file_is_found_wherever_it_is_kept() {
    let plain =
        collector("otlp: {endpoint: 'r:1', tls: {insecure: True}}", &[]).replace("TARGET", "t:1");
    let expected = converted(&plain, 0);
    assert_contains(&expected, "http://r:1");
    let file = converted(
        &plain
            .replace("'r:1'", "$HOST")
            .replace("True", "'${env:PLAIN}'"),
        0,
    );
    assert_names(&file, &["url: \"${HOST}\"", "plaintext: \"${PLAIN}\""]);
    for text in [
        format!("---\nkind: Service\n--- # It.\nkind: ConfigMap\ndata:\n  relay: |\n    {plain}\n"),
        format!(
            "a: b\r---\rkind: List\r\nitems: [{{kind: ConfigMap, data: {{a: {plain:?}}}}}]\r\n---\r\n"
        ),
        format!("kind: OpenTelemetryCollector\nspec: {{config: {plain}}}"),
        format!(
            "prometheus: {{}}\nchart: {{config: {}}}",
            plain.replace("receivers: [prometheus],", "")
        ),
        plain.replace("['t:1']", "'${env:NO_TARGETS:-[t:1]}'"),
    ] {
        let found = converted(&text, 0);
        assert_eq!(
            found.split("# run with").last(),
            expected.split("# run with").last()
        );
    }
    for (text, words) in [
        (format!("{plain}\n---\n{plain}"), "further collectors"),
        (
            format!("presets: {{kubernetesAttributes: {{enabled: true}}}}\nconfig: {plain}"),
            "preset",
        ),
        (plain.replace("t:1", "{{ .Values.target }}"), "template"),
        (
            plain.replace("a.b", "'${env:NO_NAME}'"),
            "a key in `labels`",
        ),
    ] {
        assert_contains(&converted(&text, 3), words);
    }
}

#[test]
fn target_info_is_dropped_or_explained() {
    let convert = |exporter: &str| {
        Setup::new("", &[("c.yml", &collector(exporter, &[]))]).convert("otelcol c.yml", 0)
    };
    let (file, _) =
        convert("prometheusremotewrite: {endpoint: 'http://r/', target_info: {enabled: false}}");
    assert_names(
        &file.replace('"', ""),
        &["regex: target_info", "action: drop"],
    );
    for (url, is_explained) in [
        ("http://r/api/v1/otlp", true),
        ("${env:NO_URL:-http://r/}", true),
        ("http://r/", false),
    ] {
        let (_, notes) = convert(&format!("otlphttp: {{endpoint: '{url}'}}"));
        assert_eq!(
            notes.contains("out-of-order window"),
            is_explained,
            "{notes}"
        );
    }
}

#[test]
fn an_allocators_selectors_become_monitors() {
    let head = format!(
        "kind: OpenTelemetryCollector\nspec:\n  config: {}",
        collector("otlp: {endpoint: 'r:1'}", &[])
    );
    let objects = "prometheusCR: {enabled: true, denyNamespaces: [x], podMonitorSelector: \
        {matchLabels: {a: b}, matchExpressions: [{key: c, operator: NotIn, values: [d, e]}]}}";
    let inline = format!("{head}\n  targetAllocator: {{enabled: yes, {objects}}}");
    let apart = format!(
        "{head}\nmetadata: {{labels: {{opentelemetry.io/target-allocator: t}}}}\n---\n\
         kind: TargetAllocator\nmetadata: {{name: t}}\nspec: {{{objects}}}"
    );
    for text in [&inline, &apart] {
        let file = converted(text, 0);
        assert_names(
            &file,
            &[
                "PodMonitor",
                "a=b,c notin (d,e)",
                "name!=x",
                "30s",
                "job_name",
            ],
        );
        assert!(!file.contains("ServiceMonitor"), "{file}");
    }
    let alpha = format!("apiVersion: opentelemetry.io/v1alpha1\n{inline}");
    assert_contains(&converted(&alpha, 0), "ServiceMonitor");
}

#[test]
fn remote_write_gets_the_series_that_the_collector_sent() {
    let page = "# TYPE m_total_hits counter\nm_total_hits{_x=\"1\",old=\"v-1\"} 1\n\
                # TYPE m_h histogram\nm_h_bucket{le=\"1.0\"} 1\nm_h_bucket{le=\"1e+06\"} 1\n\
                # TYPE m_s summary\nm_s_count 1\nm_g 1\nm_g_count{team=\"own\"} 1\n";
    let processors = [
        "filter: {metrics: {exclude: {match_type: strict, metric_names: [m_s, m_g]}}}",
        "attributes: {actions: [{action: insert, key: team, value: $$t}, \
         {action: upsert, key: new, from_attribute: old}, {action: delete, key: old}]}",
        r#"transform: {metric_statements: ['replace_pattern(datapoint.attributes["new"],
           "(.)-", "$$1")']}"#,
    ];
    let text = collector(
        "prometheusremotewrite: {endpoint: 'http://RECEIVER/w', target_info: {enabled: false}}",
        &processors,
    );
    let setup = Setup::new(page, &[("c.yml", &text)]);
    let _running = Running::start_temp(
        Engine::Ringscrape,
        &setup.convert("otelcol c.yml", 0).0,
        &[],
    );
    let expected = [
        "m_g_count a_b=c job=j team=own",
        "m_h_bucket a_b=c job=j le=1 team=$t",
        "m_h_bucket a_b=c job=j le=1000000 team=$t",
        "m_hits_total a_b=c job=j key_x=1 new=v1 team=$t",
    ];
    setup.expect("w", &expected);
}

#[test]
fn a_resource_follows_discovery_and_stays_out_of_remote_write() {
    use std::io::{Read, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let exporter = format!(
        "otlphttp: {{endpoint: 'http://{}', compression: none, \
         headers: {{Authorization: '${{env:NO_AUTH:-Basic aHVzaA==}}'}}}}",
        listener.local_addr().unwrap()
    );
    let processors = [
        "resourcedetection: {detectors: [env, system]}",
        "resource: {attributes: [{action: insert, key: copy, from_attribute: k8s.pod.name}]}",
    ];
    let setup = Setup::new("m_a 1\n", &[("c.yml", &collector(&exporter, &processors))]);
    let file = setup.convert("otelcol c.yml", 0).0;
    let (head, rest) = file.split_once("remote_write:\n").unwrap();
    let indent = rest.split('-').next().unwrap();
    let file = setup.fill(&format!(
        "{head}remote_write:\n{indent}- url: http://RECEIVER/w\n{rest}"
    ));
    let running = Running::start_temp(Engine::Ringscrape, &file, &["--config.expand-env"]).ready();
    listener.set_nonblocking(true).unwrap();
    for pod in ["pod-7", "pod-8"] {
        running.reload(&file.replace("pod-7", pod)).expect(200);
        let request = wait::until(pod, LIMIT, String::new, || {
            let mut stream = listener.accept().ok()?.0;
            let mut bytes = vec![0];
            stream.read_exact(&mut bytes).ok()?;
            stream
                .write_all(b"HTTP/1.1 204 -\r\nConnection: close\r\n\r\n")
                .ok()?;
            stream.read_to_end(&mut bytes).ok()?;
            let text = String::from_utf8_lossy(&bytes).replace(char::is_control, "");
            Some(text).filter(|text| text.contains(&format!("copy{pod}")))
        });
        assert_names(
            &request,
            &[
                "Basic aHVzaA==",
                "os.typelinux",
                "url.schemehttp",
                "server.port",
            ],
        );
        assert!(!request.contains("server.address"), "{request}");
    }
    setup.expect("w", &["m_a a.b=c job=j"]);
}
