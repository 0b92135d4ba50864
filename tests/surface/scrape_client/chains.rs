//! Lets ringscrape and a real Prometheus judge the same chains, which have random faults.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::kubernetes::Prometheus;
use ringscrape_tests::wait;
use serde_json::json;

use super::issuing::*;
use crate::LIMIT;

const RANDOM_CHAINS: usize = 500;
const KEY_USAGE: &str = "2.5.29.15";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const POLICIES: &str = "2.5.29.32";
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;
const TEN: &[u8] = &[10, 0, 0, 0, 255, 0, 0, 0];

/// A name, and a change to a chain at the place [`Chain::at`].
type Fault = (&'static str, fn(&mut Chain));

/// Oddities and faults on which both must agree.
#[rustfmt::skip]
const SAME: &[Fault] = &[
    ("expired", |c| c.here().validity[1] = "210101000000Z"),
    ("not valid yet", |c| c.here().validity[0] = "490101000000Z"),
    ("time with a zone", |c| c.here().validity[1] = "491230000000+0100"),
    ("expired, with a zone", |c| c.here().validity[1] = "210101000000-0100"),
    ("time without seconds", |c| c.here().validity[1] = shortest_time()),
    ("impossible date", |c| c.here().validity[1] = "490231000000Z"),
    ("version 1", |c| c.here().is_version_1 = true),
    ("no extensions", |c| c.here().extensions.clear()),
    ("CA:FALSE", |c| c.set(BASIC_CONSTRAINTS, true, &[])),
    ("path length 0", |c| c.set(BASIC_CONSTRAINTS, true, &[TRUE, &der(2, [0])])),
    ("path length 1", |c| c.set(BASIC_CONSTRAINTS, false, &[TRUE, &der(2, [1])])),
    ("signs only data", |c| c.here().set(KEY_USAGE, true, der(3, [7, 0x80]))),
    ("signs only certificates", |c| c.here().set(KEY_USAGE, true, der(3, [2, 4]))),
    ("key usage alone", |c| c.here().extensions = vec![(KEY_USAGE, true, der(3, [2, 4]))]),
    ("for servers", |c| c.purpose("1.3.6.1.5.5.7.3.1")),
    ("for clients", |c| c.purpose("1.3.6.1.5.5.7.3.2")),
    ("for anything", |c| c.purpose("2.5.29.37.0")),
    ("for Netscape's step-up", |c| c.purpose("2.16.840.1.113730.4.1")),
    ("Netscape client", |c| c.here().set("2.16.840.1.113730.1.1", false, der(3, [7, 0x80]))),
    ("critical Netscape type", |c| c.here().set("2.16.840.1.113730.1.1", true, der(3, [2, 0x44]))),
    ("unknown extension", |c| c.set("1.2.3", false, &[])),
    ("unknown critical extension", |c| c.set("1.2.4", true, &[])),
    ("critical policy", |c| c.set(POLICIES, true, &[&sequence(&[&identifier("1.2.3")])])),
    ("key identifier", |c| c.here().set("2.5.29.14", false, der(4, "own"))),
    ("wrong key identifier", |c| c.set("2.5.29.35", false, &[&der(0x80, "other")])),
    ("wrong serial of the issuer", |c| c.set("2.5.29.35", false, &[&der(0x82, [9])])),
    ("SHA-1", |c| c.here().algorithm = ("1.2.840.10045.4.1", MessageDigest::sha1())),
    ("SHA-224", |c| c.here().algorithm = ("1.2.840.10045.4.3.1", MessageDigest::sha224())),
    ("SHA-512", |c| c.here().algorithm = ("1.2.840.10045.4.3.4", MessageDigest::sha512())),
    ("forged", |c| c.here().algorithm.1 = MessageDigest::sha384()),
    ("P-521", |c| c.issuer().key = new_key(Nid::SECP521R1)),
    ("secp256k1", |c| c.issuer().key = new_key(Nid::SECP256K1)),
    ("subject of its issuer", |c| c.here().subject = c.issuer().subject.clone()),
    ("host as common name", |c| c.here().subject = "b.example".to_owned()),
    ("other name", |c| c.drafts[0].names = vec![der(DNS, "b.test")]),
    ("wildcard", |c| c.drafts[0].names = vec![der(DNS, "*.a.test")]),
    ("further name", |c| c.drafts[0].names.push(der(DNS, "b.example"))),
    ("address", |c| c.drafts[0].names.push(der(IP, [10, 0, 0, 1]))),
    ("permitted domain", |c| c.constrain(PERMITTED, der(DNS, "a.test"), true)),
    ("other permitted domain", |c| c.constrain(PERMITTED, der(DNS, "b.test"), false)),
    ("excluded domain", |c| c.constrain(EXCLUDED, der(DNS, ".test"), true)),
    ("excluded network", |c| c.constrain(EXCLUDED, der(IP, TEN), true)),
    ("directory constraint", |c| c.constrain(PERMITTED, der(DIRECTORY, directory_name("x")), false)),
    ("critical directory constraint", |c| c.constrain(EXCLUDED, der(DIRECTORY, directory_name("x")), true)),
    ("excluded mailbox", |c| c.exclude(der(EMAIL, "a.test"), der(EMAIL, "me@a.test"))),
    ("excluded URI", |c| c.exclude(der(URI, "a.test"), der(URI, "spiffe://a.test/b"))),
    ("trusted itself", |c| c.trusted = c.at),
    ("not sent", |c| c.unsent = c.at.max(1)),
    ("namesakes of the issuers", |c| c.has_namesakes = true),
    ("reversed", |c| c.is_reversed = true),
];

/// Faults that only ringscrape may refuse, depending on the versions of Go and OpenSSL.
#[rustfmt::skip]
const STRICTER: &[Fault] = &[
    ("required policy", |c| c.set("2.5.29.36", false, &[&der(0x80, [0])])),
    ("empty key usage", |c| c.here().set(KEY_USAGE, false, der(3, [0]))),
    ("malformed key usage", |c| c.issuer().set(KEY_USAGE, false, der(5, []))),
    ("malformed purposes", |c| c.here().set("2.5.29.37", false, der(5, []))),
    ("malformed constraints", |c| c.set(NAME_CONSTRAINTS, false, &[])),
    ("extension twice", |c| c.here().extensions.extend(vec![("1.2.5", false, der(5, [])); 2])),
    ("wildcard around an exclusion", |c| c.exclude(der(DNS, "x.b.test"), der(DNS, "*.b.test"))),
    ("name of an authority", |c| c.issuer().names.push(der(DNS, "b.example"))),
];

/// Faults on which both must agree, but which another fault can turn into a harmless one.
#[rustfmt::skip]
const UNMIXED: &[Fault] = &[
    ("dot around an exclusion", |c| c.exclude(der(DNS, "b.test"), der(DNS, "b.test."))),
];

/// The kinds that the manual names as harmless. They are tried alone, so that they excuse no other.
#[rustfmt::skip]
const HARMLESS: &[Fault] = &[
    ("name that is not ASCII", |c| c.here().names.push(der(DNS, "ü.test"))),
    ("dot under other constraints", |c| c.exclude(der(IP, TEN), der(DNS, "b.test."))),
    ("malformed address", |c| c.here().names.push(der(IP, [10; 5]))),
    ("malformed extension without effect", |c| c.here().set("1.3.6.1.5.5.7.1.1", false, der(5, []))),
    ("constraint on an absent kind", |c| c.constrain(PERMITTED, der(0x88, [42, 3]), true)),
    ("mailbox below an excluded host", |c| c.exclude(der(EMAIL, "test"), der(EMAIL, "me@a.test"))),
];

/// OpenSSL reads a time without seconds only before version 3.3.
fn shortest_time() -> &'static str {
    match openssl::version::number() {
        ..0x3030_0000 => "4912310000Z",
        _ => "491231000000Z",
    }
}

#[derive(Default)]
struct Chain {
    /// The server's certificate, and then each issuer.
    drafts: Vec<Draft>,
    /// The place at which the next fault is made.
    at: usize,
    /// The places of the certificate in `ca_file`, and of the one that the server does not send.
    trusted: usize,
    unsent: usize,
    has_namesakes: bool,
    is_reversed: bool,
}

impl Chain {
    fn new(name: &str, case: &Case) -> Self {
        let issuers = (0..case.issuers).map(|level| Draft::authority(&format!("issuer {level}")));
        let mut chain = Self {
            drafts: [Draft::server(name)].into_iter().chain(issuers).collect(),
            trusted: case.issuers,
            unsent: case.issuers,
            ..Self::default()
        };
        for ((_, make), at) in &case.faults {
            chain.at = *at;
            make(&mut chain);
        }
        chain
    }

    fn here(&mut self) -> &mut Draft {
        &mut self.drafts[self.at]
    }

    fn issuer(&mut self) -> &mut Draft {
        let root = self.drafts.len() - 1;
        &mut self.drafts[root.min(self.at + 1)]
    }

    fn set(&mut self, id: &'static str, is_critical: bool, fields: &[&[u8]]) {
        self.here().set(id, is_critical, sequence(fields));
    }

    fn purpose(&mut self, id: &str) {
        self.set("2.5.29.37", false, &[&identifier(id)]);
    }

    fn constrain(&mut self, how: u8, base: Vec<u8>, is_critical: bool) {
        let value = sequence(&[&der(how, der(0x30, base))]);
        self.issuer().set(NAME_CONSTRAINTS, is_critical, value);
    }

    fn exclude(&mut self, base: Vec<u8>, name: Vec<u8>) {
        self.constrain(EXCLUDED, base, true);
        self.drafts[0].names.push(name);
    }

    /// Lets `server` send the chain, and returns the trusted certificates.
    fn serve(&self, name: &str, server: &Server) -> String {
        let mut sent = Vec::new();
        let mut trusted = String::new();
        for (at, draft) in self.drafts.iter().enumerate() {
            let issuer = self.drafts.get(at + 1).unwrap_or(draft);
            let namesake = (self.has_namesakes && at > 0).then(|| Draft::authority(&draft.subject));
            for certificate in namesake
                .iter()
                .chain([draft])
                .map(|draft| draft.signed_by(issuer))
            {
                trusted.extend((at == self.trusted).then(|| pem(&certificate)));
                sent.extend((at != self.unsent && at <= self.trusted).then_some(certificate));
            }
        }
        if self.is_reversed {
            sent[1..].reverse();
        }
        server.add(name, &self.drafts[0], sent);
        trusted
    }
}

struct Case {
    issuers: usize,
    /// Each with its place.
    faults: Vec<(Fault, usize)>,
}

impl Case {
    fn has_one_of(&self, kinds: &[Fault]) -> bool {
        let mut names = self.faults.iter().map(|((name, _), _)| *name);
        names.any(|name| kinds.iter().any(|kind| kind.0 == name))
    }
}

/// Each fault alone at each place, and then random mixtures.
fn cases(seed: &str) -> Vec<Case> {
    let mut cases = Vec::new();
    for fault in [SAME, STRICTER, UNMIXED, HARMLESS].concat() {
        cases.extend((0..=2).map(|at| Case {
            issuers: 2,
            faults: vec![(fault, at)],
        }));
    }
    let mut hasher = DefaultHasher::new();
    let mut below = |limit: usize| {
        seed.hash(&mut hasher);
        hasher.finish() as usize % limit
    };
    let mixable = [SAME, STRICTER].concat();
    for _ in 0..RANDOM_CHAINS {
        let issuers = 1 + below(3);
        let count = 2 + below(2);
        let faults = (0..count).map(|_| (mixable[below(mixable.len())], below(issuers + 1)));
        cases.push(Case {
            issuers,
            faults: faults.collect(),
        });
    }
    cases
}

/// Returns the error of each job, which is empty if its chain is accepted.
fn verdicts(running: Running, count: usize) -> Vec<String> {
    let running = running.ready();
    let mut known = BTreeMap::new();
    wait::until_true("each chain is judged", 4 * LIMIT, || {
        // The list is long, and reading it without a pause would delay the handshakes.
        std::thread::sleep(std::time::Duration::from_secs(1));
        let all = running
            .get("/api/v1/targets")
            .map(|all| all.json())
            .unwrap_or_default();
        for target in all["data"]["activeTargets"]
            .as_array()
            .into_iter()
            .flatten()
        {
            let text = |key: &str| target[key].as_str().unwrap_or_default().to_owned();
            let error = text("lastError");
            // A timeout on a busy machine is no verdict.
            if text("health") == "up" || error.contains("certificate") || error.contains("x509") {
                known.insert(text("scrapePool"), error);
            }
        }
        known.len() == count
    });
    known.into_values().collect()
}

#[test]
fn no_chain_is_accepted_that_prometheus_refuses() {
    if crate::ringscrape().is_none() || !Engine::Agent.is_there() {
        return;
    }
    let seed = std::env::var("RINGSCRAPE_TEST_SEED").unwrap_or_default();
    let cases = cases(&seed);
    let dir = temp_dir();
    let server = Server::start();
    // Prometheus lists no target for a job whose file has no usable certificate.
    let unrelated = Draft::authority("unrelated").self_signed();
    let mut config = "global: {scrape_interval: 10s}\nscrape_configs:\n".to_owned();
    for (number, case) in cases.iter().enumerate() {
        let name = format!("c{number:04}.a.test");
        let file = dir.path().join(&name);
        write_file(
            &file,
            Chain::new(&name, case).serve(&name, &server) + &unrelated,
        );
        let job = json!({
            "job_name": name, "scheme": "https", "static_configs": [{"targets": [server.address]}],
            "tls_config": {"ca_file": file, "server_name": name},
        });
        config += &format!("- {job}\n");
    }
    let theirs = verdicts(Prometheus::find_or_debians().start(&config), cases.len());
    let ours = verdicts(
        Running::start_temp(Engine::Ringscrape, &config, &[]),
        cases.len(),
    );

    let mut differences = String::new();
    for ((case, ours), theirs) in cases.iter().zip(&ours).zip(&theirs) {
        let excuses = if ours.is_empty() { HARMLESS } else { STRICTER };
        if ours.is_empty() != theirs.is_empty() && !case.has_one_of(excuses) {
            let faults = Vec::from_iter(case.faults.iter().map(|((name, _), at)| (name, at)));
            let issuers = case.issuers;
            differences += &format!("{issuers} issuers, {faults:?}: {ours:?}, not {theirs:?}\n");
        }
    }
    assert!(differences.is_empty(), "{differences}");
    let accepted = ours.iter().filter(|error| error.is_empty()).count();
    assert!(
        (100..cases.len() - 100).contains(&accepted),
        "{accepted} are accepted"
    );
}
