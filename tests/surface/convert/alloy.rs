//! Converts Alloy's files as people write them, and runs the results.

use std::collections::BTreeSet;

use ringscrape_tests::command::{assert_contains, run};
use ringscrape_tests::engine::{Engine, Running, ringscrape as program};
use ringscrape_tests::files::write_file;
use ringscrape_tests::wait;

use super::{Setup, assert_names};
use crate::LIMIT;

const WRITER: &str = r#"
prometheus.remote_write "out" {
  endpoint {
    url = "http://RECEIVER/out"
    queue_config { batch_send_deadline = "100ms" }
  }
}
"#;

fn start(setup: &Setup, file: &str) -> Running {
    let flags = ["--config.expand-env"];
    Running::start(Engine::Ringscrape, setup.dir.path(), file, &flags)
}

/// Converts `text` with `WRITER`, which must be carried over whole. Returns the file and the notes.
fn converted(text: &str) -> (Setup, String, String) {
    let setup = Setup::new("m_a 1\nm_b 1\n", &[("c.alloy", &format!("{text}{WRITER}"))]);
    let (file, notes) = setup.convert("alloy c.alloy", 0);
    (setup, file, notes)
}

fn host_name() -> String {
    let of_kernel = || std::fs::read_to_string("/proc/sys/kernel/hostname");
    let name = std::env::var("HOSTNAME").or_else(|_| of_kernel());
    name.expect("a host name").trim().to_owned()
}

/// Waits until the receiver's samples have exactly these values of `labels`.
fn expect_values(setup: &Setup, labels: &[&str], wanted: &[&str]) {
    let values = || -> BTreeSet<String> {
        let samples = setup.recorder.samples("out");
        let values = samples.iter().map(|sample| {
            let value = |name: &&str| sample.labels.iter().find(|(have, _)| have == name);
            let values = labels.iter().filter_map(value).map(|(_, value)| &**value);
            Vec::from_iter(values).join(" ")
        });
        values.collect()
    };
    let state = || format!("{:#?}", values());
    wait::until("the series arrive", LIMIT, state, || {
        values().iter().eq(wanted).then_some(())
    });
}

#[test]
fn a_built_in_exporter_becomes_a_job_for_the_standalone_one() {
    let (setup, file, notes) = converted(
        r#"
        prometheus.exporter.unix "here" {
          set_collectors = ["cpu"]
          textfile { directory = "/srv/it's" }
        }
        prometheus.scrape "here" {
          targets         = [coalesce(prometheus.exporter.unix.here.targets, [])[0]]
          forward_to      = [prometheus.relabel.short.receiver]
          scrape_interval = "1s"
          scrape_timeout  = "1s"
        }
        prometheus.relabel "short" {
          forward_to = [prometheus.remote_write.out.receiver]
          rule {
            source_labels = ["__name__"]
            regex         = "m_a|up"
            action        = "keep"
          }
        }"#,
    );
    assert_contains(
        &notes,
        "run `node_exporter --web.listen-address=127.0.0.1:9100 --web.disable-exporter-metrics \
         --collector.disable-defaults --collector.cpu \
         --collector.textfile.directory='/srv/it'\\''s'`",
    );
    let file = file.replace("127.0.0.1:9100", &setup.fill("TARGET"));
    let _running = start(&setup, &file);
    let wanted = ["m_a", "up"].map(|name| format!("{name} integrations/unix {}", host_name()));
    let labels = ["__name__", "job", "instance"];
    expect_values(&setup, &labels, &[&wanted[0], &wanted[1]]);
}

#[test]
fn exporters_of_databases_and_probes_keep_their_labels() {
    let (setup, file, notes) = converted(
        r#"
        prometheus.exporter.mysql "a" { data_source_name = "me:hush@(db)/shop?tls=true" }
        prometheus.exporter.mysql "b" { data_source_name = sys.env("DSN") }
        prometheus.exporter.postgres "c" { data_source_names = ["postgres://me:hush@pg:5/x?a=b"] }
        prometheus.exporter.blackbox "d" {
          target {
            name    = "door"
            address = "door.example:22"
            module  = "ssh"
            labels  = {name = "front"}
          }
        }
        prometheus.exporter.snmp "e" {
          targets = [{name = "sw", address = "sw.example", auth = "v2"}]
        }
        prometheus.scrape "all" {
          targets = concat(
            prometheus.exporter.mysql.a.targets, prometheus.exporter.mysql.b.targets,
            prometheus.exporter.postgres.c.targets, prometheus.exporter.blackbox.d.targets,
            prometheus.exporter.snmp.e.targets,
          )
          forward_to = [prometheus.remote_write.out.receiver]
        }"#,
    );
    assert_names(&file, &[]);
    assert_contains(&notes, "run mysqld_exporter on 127.0.0.1:19104");
    assert_contains(&notes, "MYSQL_B_INSTANCE: set it to the `instance` label");
    // This only relabels the listed targets, and connects to none.
    write_file(setup.dir.path().join("r.yml"), file);
    let line = "check service-discovery r.yml";
    let found = run(&mut setup.command(program(), line)).expect(0).stdout;
    let found: Vec<serde_json::Value> = serde_json::from_str(&found).unwrap();
    let labels = found.iter().map(|target| {
        let labels = target["labels"].as_object().unwrap().iter();
        let labels = labels.filter(|(name, _)| !name.starts_with("__"));
        Vec::from_iter(labels.map(|(_, value)| value.as_str().unwrap())).join(" ")
    });
    let wanted = [
        "tcp(db:3306)/shop integrations/mysql",
        "${MYSQL_B_INSTANCE} integrations/mysql",
        "postgresql://pg:5/x integrations/postgres",
        "prometheus.exporter.blackbox.d integrations/blackbox/door front",
        "prometheus.exporter.snmp.e integrations/snmp/sw",
    ];
    assert_eq!(Vec::from_iter(labels), wanted);
}

#[test]
fn variables_secrets_and_the_host_name_stay_references() {
    let text = r#"
        local.file "token" { filename = "absent" }
        remote.kubernetes.secret "vault" {
          namespace = "ops"
          name      = "keys"
        }
        prometheus.scrape "a" {
          targets         = [
            {__address__ = "TARGET", tier = coalesce(env("TIER"), env("RING"), "dev")},
          ]
          forward_to      = [prometheus.remote_write.out.receiver]
          scrape_interval = coalesce(sys.env("EVERY"), "1s")
          scrape_timeout  = string.format("%ds", 7 - 2 * 3)
        }
        prometheus.scrape "b" {
          targets      = [{__address__ = "TARGET"}]
          bearer_token = string.trim_space(local.file.token.content)
          forward_to   = [prometheus.remote_write.out.receiver]
        }
        prometheus.remote_write "out" {
          external_labels = {host = constants.hostname, site = sys.env("SITE"), text = "${SITE}"}
          endpoint {
            url = "http://RECEIVER/out"
            basic_auth {
              username = convert.nonsensitive(remote.kubernetes.secret.vault.data["user-name"])
              password = sys.env("SITE")
            }
            queue_config { batch_send_deadline = "100ms" }
          }
        }"#;
    let setup = Setup::new("m_a 1\n", &[("c.alloy", text)]);
    let (file, notes) = setup.convert("alloy c.alloy", 0);
    assert!(!file.contains(super::SITE), "{file}");
    assert_names(
        &file,
        &["${TIER:-${RING:-dev}}", "bearer_token_file: /", "/absent\n"],
    );
    let wanted = [
        "VAULT_USER_NAME: set it to `user-name` of the Secret ops/keys",
        "--config.file=FILE --config.expand-env",
    ];
    assert_names(&notes, &wanted);
    let mut command = Engine::Ringscrape.command();
    command.arg("--config.expand-env");
    command.envs([
        ("SITE", super::SITE),
        ("RING", "blue"),
        ("VAULT_USER_NAME", "me"),
    ]);
    let _running = Running::start_command(Engine::Ringscrape, command, &file);
    let host = host_name();
    let job = "job=prometheus.scrape.a";
    setup.expect(
        "out",
        &[&format!(
            "m_a host={host} {job} site=a$b text=${{SITE}} tier=blue"
        )],
    );
}

#[test]
fn modules_in_a_folder_get_their_arguments_and_their_own_rules() {
    let files = [
        ("main.alloy", include_str!("modules.alloy")),
        ("out.alloy", WRITER),
    ];
    let setup = Setup::new("m_a 1\nm_b{x=\"1\"} 1\n", &files);
    std::fs::create_dir(setup.dir.path().join("lib")).unwrap();
    let library = r#"declare "one" {
        argument "address" {}
        export "targets" { value = [{__address__ = argument.address.value}] }
    }"#;
    write_file(setup.dir.path().join("lib/targets.alloy"), library);
    let (file, notes) = setup.convert("alloy .", 0);
    assert_eq!(notes.matches("stays in Alloy: logs; traces").count(), 1);
    assert!(
        !notes.contains("loki") && !notes.contains("docker"),
        "{notes}"
    );
    let _running = start(&setup, &file);
    // As in Alloy, the rules also apply to `up` and `scrape_*`.
    let wanted = [
        "m_a team.blue/prometheus.scrape.app blue",
        "m_b raw 1",
        "m_b raw 2",
        "m_b team.red/prometheus.scrape.app red",
        "up team.blue/prometheus.scrape.app blue",
    ];
    let labels = [
        "__name__",
        "job",
        "team",
        "x",
        "_scrape_component",
        "__tmp_kept",
    ];
    expect_values(&setup, &labels, &wanted);
}

#[test]
fn monitors_keep_their_selectors_and_defaults() {
    let monitor = |kind: &str, team: &str| {
        format!(
            r#"prometheus.operator.{kind} "all" {{
              forward_to = [prometheus.remote_write.out.receiver]
              namespaces = ["north"]
              scrape {{ default_scrape_interval = "20s" }}
              selector {{
                match_labels = {{team = "{team}"}}
                match_expression {{
                  key      = "tier"
                  operator = "NotIn"
                  values   = ["a", "b"]
                }}
              }}
            }}
            "#
        )
    };
    let job = r#"prometheus.scrape "own" {
        targets    = [{__address__ = "TARGET"}]
        forward_to = [prometheus.remote_write.out.receiver]
    }"#;
    let both = monitor("servicemonitors", "web") + &monitor("podmonitors", "web") + job;
    let (_, file, _) = converted(&both);
    let wanted = [
        "team=web,tier notin (a,b)",
        "- ServiceMonitor\n",
        "- PodMonitor\n",
        "- north\n",
        "default: true\n    fallback_scrape_protocol: PrometheusText0.0.4\n",
        "global:\n  scrape_interval: 20s\n",
        "  scrape_interval: 1m\n",
        "/out\n",
    ];
    assert_names(&file, &wanted);
    let skip = |kind: &str, start: &str| {
        let rule = format!(
            "rule {{ source_labels = [\"job\"] regex = \"{start}/x/.*\" action = \"drop\" }}"
        );
        monitor(kind, kind).replace("selector {", &format!("{rule} selector {{"))
    };
    let (_, file, _) = converted(&(skip("podmonitors", "podMonitor") + &skip("probes", "probe")));
    assert_names(
        &file,
        &["kind_selectors:", "team=probes,", "team=podmonitors,"],
    );
    assert_eq!(
        file.matches("- __tmp_prometheus_job_name\n").count(),
        2,
        "{file}"
    );
    let unlike = monitor("podmonitors", "a") + &skip("probes", ".*") + WRITER;
    let (file, notes) = Setup::new("", &[("c", &unlike)]).convert("alloy c", 3);
    assert_contains(&notes, "probes.all: it has other rules");
    assert!(!file.contains("- Probe"), "{file}");
}

#[test]
fn a_module_of_a_repository_is_read_from_a_clone() {
    let main = r#"import.git "far" { path = "m.alloy" }
        far.sink "all" {}"#;
    let module = format!("declare \"sink\" {{ {WRITER} }}");
    let setup = Setup::new("", &[("c", main), ("m.alloy", &module)]);
    assert_contains(&setup.convert("alloy c --repository=.", 3).0, "/out\n");
}

#[test]
fn an_endpoint_without_jobs_is_kept_and_logs_are_no_failure() {
    let (_, file, notes) = converted("loki.write \"logs\" {}");
    assert_contains(&file, "/out\n");
    assert_names(&notes, &["stays in Alloy: logs\n", "nothing is scraped"]);
}

#[test]
fn converted_alloy_pipelines_keep_their_labels_and_receivers() {
    let files = [
        ("c.alloy", include_str!("pipelines.alloy")),
        ("targets.json", r#"[{"targets": ["TARGET"]}]"#),
        ("token", "hush"),
    ];
    let setup = Setup::new("m_a 1\nm_b 1\n", &files);
    let (file, _) = setup.convert("alloy c.alloy", 0);
    assert_names(&file, &["bearer_token_file: ", "--log.level=warn"]);
    let _running = start(&setup, &file);
    setup.expect(
        "some",
        &[
            "m_a from=literal ä job=prometheus.scrape.apps site=a$b",
            "m_a from=targets job=prometheus.scrape.apps site=a$b",
        ],
    );
    let all = [
        "m_a from=literal ä job=prometheus.scrape.apps",
        "m_a from=targets job=prometheus.scrape.apps",
        "m_a job=other",
        "m_b from=literal ä job=prometheus.scrape.apps",
        "m_b from=targets job=prometheus.scrape.apps",
        "m_b job=other",
    ];
    setup.expect("all", &all);
    assert_eq!(
        setup.exporter.count(setup.exporter.address().ip(), "/"),
        0,
        "the path is the job's"
    );
}

#[test]
fn what_only_alloy_can_do_is_named() {
    let text = include_str!("pipelines.alloy")
        .replace("\"a$b\"", "string.to_upper(sys.env(\"SITE\"))")
        .replace(
            "[{\"__address__\" = \"TARGET\"}]",
            "beyla.ebpf.host.targets",
        )
        .replace("  files =", "  novel = \"hush\"\n  files =");
    let more = "beyla.ebpf \"host\" {}\nprometheus.receive_http \"in\" { x = -a[0].b * 2 }\n\
                import.git \"far\" {}\nfar.jobs \"all\" {}\n\
                import.git \"mimir\" {}\nmimir.scrape \"all\" {}\n";
    let setup = Setup::new("", &[("a.alloy", &text), ("b.alloy", more)]);
    let wanted = [
        "string.to_upper() of a variable",
        "unconverted_external_labels",
        "unknown key `novel`",
        "prometheus.scrape.other: `targets`: only Alloy has the targets of beyla.ebpf.host",
        "b.alloy:2: prometheus.receive_http.in",
        "b.alloy:4: far.jobs.all: its module is not fetched",
        "b.alloy:6: mimir.scrape.all: its module is not fetched",
    ];
    assert_names(&setup.convert("alloy a.alloy b.alloy", 3).1, &wanted);
}

#[test]
fn an_escape_in_json_does_not_become_a_variable() {
    let url = r#"coalesce(sys.env("A"), encoding.from_json(`"\udb80\udc01"`))"#;
    let text = format!("prometheus.remote_write \"w\" {{ endpoint {{ url = {url} }} }}");
    let (_, notes) = Setup::new("", &[("c", &text)]).convert("alloy c", 3);
    assert_names(&notes, &["private-use character"]);
}

#[test]
fn broken_alloy_files_are_refused_with_their_line() {
    let circle = include_str!("pipelines.alloy").replace(
        "= discovery.file.listed.targets",
        "= discovery.relabel.listed.output",
    );
    let deep = format!("a {{ b = {}", "[".repeat(100_000));
    let mut doubling = "declare \"twice\" { argument \"a\" {}\n\
                        export \"a\" { value = argument.a.value + argument.a.value } }\n\
                        x { y = twice.n40.a }\n"
        .to_owned();
    doubling += &format!("twice \"n0\" {{ a = \"{}\" }}\n", "x".repeat(100_000));
    doubling.extend((1..=40).map(|n| format!("twice \"n{n}\" {{ a = twice.n{}.a }}\n", n - 1)));
    for (text, wanted) in [
        ("a {\n b = \"hush\n}", "c:2: expected a closing quote"),
        ("a { b = \"\\d\" }", "c:1: expected an escape"),
        ("a { b = [1 2] }", "expected `,` or `]`"),
        ("a {", "found the end of the file"),
        ("a {}\na {}", "c:2: a: it is defined twice"),
        (&circle, "leads in a circle"),
        (&deep, "less nesting"),
        (
            "declare \"m\" { m \"a\" {} }\nm \"a\" {}",
            "does one use itself?",
        ),
        (&doubling, "grow beyond 256 MiB"),
    ] {
        let (file, notes) = Setup::new("", &[("c", text)]).convert("alloy c", 1);
        assert_eq!(file, "");
        assert_names(&notes, &[wanted]);
    }
}
