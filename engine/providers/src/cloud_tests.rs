//! Runs the scripts in `cases/`, which test the cloud providers against mock responses.
//!
//! A step is a line with a verb, and an indented block below it. `$URL` is the test's server.
//!
//! | Step | Meaning |
//! | --- | --- |
//! | `on PATTERN` | Respond with the block; `^NAME: VALUE` is a header or the `status`. |
//! | `run KIND ENTRY` | Discover. One `target` or `partly` must follow for each target. |
//! | `target PREFIX` | The next target has exactly the block's labels; `%20` is a space. |
//! | `partly PREFIX` | The next target has these labels among others. |
//! | `same KIND ENTRY` | This entry finds the same as the last `run`. |
//! | `fails KIND ENTRY` | Discovery fails with the block's text. |
//! | `break PATTERN` | With 401, 429 or 500 for this request, the last `run` finds nothing. |
//! | `asked PATTERN` | Such a request has arrived. |
//! | `counted METRIC` | This metric of the last `run` rises above 0. |
//! | `check KIND ENTRY` | Its problems contain each line of the block; no block: it is valid. |
//! | `stored KIND ENTRY` | As `check`, in a stored configuration. |
//! | `confine NETWORK` | Later entries run as stored ones with this `allow_networks`. |
//! | `env NAME=VALUE ...` | Set environment variables. |
//! | `sh` | Run the block, with all requests so far in the file `requests`. |

use crate::testing::*;
use ringscrape_model::networks::{Network, Networks};
use std::process::{Child, Command};
use std::sync::Arc;

/// An environment variable that is set in the child process that runs one script.
const ISOLATED: &str = "RINGSCRAPE_TEST_ISOLATED";
/// Environment variables that point every credentials service at the test's server.
const ENVIRONMENT: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT=$URL AWS_ENDPOINT_URL_STS=$URL/sts
    AZURE_AUTHORITY_HOST=$URL AZURE_POD_IDENTITY_AUTHORITY_HOST=$URL GCE_METADATA_HOST=$ADDRESS
    STACKIT_TOKEN_BASEURL=$URL/token HTTPS_PROXY=$URL";

macro_rules! cases {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            if let Some(mut case) = Case::isolated(stringify!($name)) {
                case.play(stringify!($name));
            }
        }
    )*};
}

cases! {
    aws_credentials azure consul_token digitalocean ec2 ecs elasticache gce gce_federation hetzner
    ionos lightsail linode msk oci openstack outscale ovhcloud rds scaleway stackit vultr
}

#[test]
#[ignore = "runs with --deep"]
fn moto() {
    struct Moto(Child);
    impl Drop for Moto {
        fn drop(&mut self) {
            let _ = (self.0.kill(), self.0.wait());
        }
    }
    let Some(mut case) = Case::isolated("moto") else {
        return;
    };
    let mut command = Command::new("moto_server");
    command.args(["-H", "127.0.0.1", "-p", "0"]);
    command.stderr(std::fs::File::create("moto.log").unwrap());
    let _moto = Moto(command.spawn().expect("moto_server is on PATH"));
    let url = eventually(|| {
        let log = std::fs::read_to_string("moto.log").unwrap();
        let rest = log.split_once("Running on ").ok_or(&log)?.1;
        Ok(rest.split_once('\n').ok_or(&log)?.0.to_owned())
    });
    case.set_variables(&format!(
        "AWS_ENDPOINT_URL={url} AWS_ENDPOINT_URL_STS={url}"
    ));
    case.is_real = true;
    case.play("moto");
}

#[test]
fn a_throttled_request_is_sent_again_within_its_refresh() {
    let name = "a_throttled_request_is_sent_again_within_its_refresh";
    let Some(Case { server, .. }) = Case::isolated(name) else {
        return;
    };
    let throttled = Reply::text(r#"{"__type": "ThrottlingException"}"#).status(400);
    server.on("POST /", json!({"nextPageToken": "two"}));
    server.on("POST / pageToken", throttled);
    let entry = "{region: r, access_key: a, secret_key: s}";
    let mut run = server.discover("lightsail", entry);
    run.error_with("ThrottlingException");
    let is_second_page = |request: &String| request.contains("pageToken");
    assert!(server.requests()[1..4].iter().all(is_second_page));

    let server = Server::start();
    server.on("POST /", json!({"nextPageToken": "two"}));
    server.on("POST / pageToken", Reply::text("Throttling").status(400));
    let jobs = crate::common_tests::stored("lightsail", entry, "127.0.0.0/8");
    let error = Run::start(&jobs, Some(&server)).error_with("400");
    assert!(!error.contains("Throttling"), "{error}");
    assert!(server.requests()[1..4].iter().all(is_second_page));
}

#[test]
fn a_cache_that_is_not_available_keeps_its_tags() {
    let name = "a_cache_that_is_not_available_keeps_its_tags";
    let Some(Case { server, .. }) = Case::isolated(name) else {
        return;
    };
    let response = |action: &str, content: &str| {
        let xml = format!("<{action}Response>{content}</{action}Response>");
        server.on(&format!("POST / Action={action}"), Reply::text(xml));
    };
    let cache = |status: &str| {
        format!(
            "<ServerlessCaches><member><ServerlessCacheName>c</ServerlessCacheName><ARN>a</ARN>\
             <Status>{status}</Status><Endpoint><Address>c.test</Address><Port>1</Port>\
             </Endpoint></member></ServerlessCaches>"
        )
    };
    response("DescribeCacheClusters", "<CacheClusters/>");
    response("DescribeServerlessCaches", &cache("available"));
    let tags = "<TagList><Tag><Key>k</Key><Value>v</Value></Tag></TagList>";
    response("ListTagsForResource", tags);
    let entry = "{region: r, access_key: a, secret_key: s, refresh_interval: 50ms}";
    let mut run = server.discover("elasticache", entry);
    assert_eq!(run.targets().len(), 1);
    server.on(
        "POST / Action=ListTagsForResource",
        Reply::text("").status(400),
    );
    response("DescribeServerlessCaches", &cache("modifying"));
    let has = |target: &Labels, wanted| target.iter().any(|(_, value)| value == wanted);
    let targets = run.until(&|targets| targets.iter().all(|labels| has(labels, "modifying")));
    assert!(
        matches!(&targets[..], [target] if has(target, "v")),
        "{targets:?}"
    );
}

#[derive(Default)]
struct Case {
    server: Server,
    /// Whether requests go to a real server instead of being redirected to the mock server.
    is_real: bool,
    networks: Option<Arc<Networks>>,
    routes: Vec<(String, Reply)>,
    /// The state of the last `run` step: its configuration entry, its running discovery, the
    /// targets found and how many of those have been checked.
    entry: String,
    run: Option<Run>,
    targets: Vec<Labels>,
    compared: usize,
}

impl Case {
    /// Re-runs the test `name` in a child process with an empty environment and home directory, so
    /// that it cannot find the machine's credentials. Returns a `Case` in the child and `None` in
    /// the parent.
    fn isolated(name: &str) -> Option<Self> {
        if std::env::var_os(ISOLATED).is_some() {
            let case = Self {
                server: Server::start(),
                ..Self::default()
            };
            case.set_variables(ENVIRONMENT);
            return Some(case);
        }
        let home = tempfile::tempdir().unwrap();
        let output = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "--include-ignored",
                &format!("cloud_tests::{name}"),
            ])
            .current_dir(&home)
            .env_clear()
            .env(ISOLATED, "1")
            .env("HOME", home.path())
            .env("PATH", std::env::var_os("PATH").unwrap())
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).replace('\n', "\n| ");
        assert!(
            output.status.success() && text.contains(" 1 passed"),
            "{text}"
        );
        None
    }

    fn set_variables(&self, pairs: &str) {
        for (name, value) in split_pairs(&self.server.fill(pairs)) {
            // SAFETY: this process runs one test and resolves no host names, so the environment is
            // only read through the standard library, which locks it.
            unsafe { std::env::set_var(name, value) };
        }
    }

    fn play(&mut self, name: &str) {
        let path = format!("{}/cases/{name}.case", env!("CARGO_MANIFEST_DIR"));
        let script = std::fs::read_to_string(path).unwrap();
        let mut lines = script.lines().zip(1..).peekable();
        while let Some((line, number)) = lines.next() {
            let mut block = String::new();
            while let Some((line, _)) = lines.next_if(|(line, _)| line.starts_with("  ")) {
                block += &format!("{}\n", &line[2..]);
            }
            if !line.is_empty() && !line.starts_with('#') {
                println!("{name}.case:{number}: {line:.70}");
                let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
                self.step(verb, rest, block.trim());
            }
        }
        self.assert_all_compared();
    }

    fn assert_all_compared(&self) {
        assert_eq!(&self.targets[self.compared..], [], "more targets");
    }

    fn discover(&self, kind_and_entry: &str) -> Run {
        let (kind, entry) = kind_and_entry.split_once(' ').unwrap();
        let mut jobs = jobs(&job_text(kind, &self.server.fill(entry)));
        Arc::make_mut(&mut jobs[0]).sd_configs[0].networks = self.networks.clone();
        Run::start(&jobs, (!self.is_real).then_some(&self.server))
    }

    fn step(&mut self, verb: &str, rest: &str, block: &str) {
        match verb {
            "on" => {
                self.server.on(rest, reply(block));
                self.routes.push((rest.to_owned(), reply(block)));
            }
            "run" => {
                self.assert_all_compared();
                self.targets = self.run.insert(self.discover(rest)).targets();
                self.entry = rest.to_owned();
                self.compared = 0;
            }
            "target" | "partly" => self.compare(rest, block, verb == "target"),
            "same" => assert_eq!(self.discover(rest).targets(), self.targets),
            "fails" => {
                let error = self.discover(rest).error();
                assert!(error.contains(block) && !error.contains("hush"), "{error}");
            }
            "break" => self.break_request(rest),
            "asked" => self.server.assert_asked(rest),
            "counted" => eventually(|| {
                let samples = self.run.as_ref().unwrap().discovery.status().samples();
                let found = samples
                    .iter()
                    .find(|sample| sample.metric.name == rest && sample.value > 0.0);
                found.map(|_| ()).ok_or(format!("{rest} stays 0"))
            }),
            "check" | "stored" => {
                let (kind, entry) = rest.split_once(' ').unwrap();
                let found = match verb {
                    "check" => problems(kind, entry),
                    _ => stored_problems(kind, entry),
                };
                assert_eq!(found.is_empty(), block.is_empty(), "{found}");
                assert!(block.lines().all(|line| found.contains(line)), "{found}");
            }
            "confine" => {
                self.networks = Some(Networks::Listed(vec![Network::parse(rest).unwrap()]).into())
            }
            "env" => self.set_variables(rest),
            "sh" => {
                std::fs::write("requests", self.server.requests().join("\n")).unwrap();
                let script = self.server.fill(block);
                let output = Command::new("sh").args(["-ec", &script]).output().unwrap();
                assert!(output.status.success(), "{output:?}");
            }
            _ => panic!("unknown step"),
        }
    }

    fn compare(&mut self, prefix: &str, block: &str, is_whole: bool) {
        let target = self.targets.get(self.compared).expect("one more target");
        self.compared += 1;
        let pairs = split_pairs(block);
        let mut expected = Vec::from_iter(target.iter().filter(|_| !is_whole));
        expected.extend(pairs.iter().map(|(name, value)| (*name, value.as_str())));
        assert_labels(target, prefix, &expected);
    }

    fn break_request(&self, pattern: &str) {
        for status in [401, 429, 500] {
            let refusal = Reply::text("no").status(status).header("Retry-After", "0");
            self.server.on(pattern, refusal);
            let mut run = self.discover(&self.entry);
            run.error_with(&format!("is {status}"));
            assert!(run.status().last_success.is_none() && run.current().is_empty());
        }
        for (pattern, reply) in &self.routes {
            self.server.on(pattern, reply.clone());
        }
    }
}

fn split_pairs(text: &str) -> Vec<(&str, String)> {
    let pairs = text
        .split_whitespace()
        .map(|pair| pair.split_once('=').unwrap());
    pairs
        .map(|(name, value)| (name, value.replace("%20", " ")))
        .collect()
}

fn reply(block: &str) -> Reply {
    let Some(block) = block.strip_prefix('^') else {
        return Reply::text(block);
    };
    let (line, rest) = block.split_once('\n').unwrap_or((block, ""));
    match line.split_once(": ").unwrap() {
        ("status", code) => reply(rest).status(code.parse().unwrap()),
        (name, value) => reply(rest).header(name, value),
    }
}
