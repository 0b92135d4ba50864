//! Tests which endpoints send the WAL of another node, and by which rules.

use super::*;
use ringscrape_config::Config;

const SECRET: &str = "{source_labels: [__name__], regex: secret, action: drop}";
const BULK: &str = "{if: '{job=\"bulk\"}', regex: [a, b], action: drop_metrics}";
const RENAME: &str = "{action: graphite, match: '*', labels: {__name__: x_$1}}";

fn endpoint(global: &str, settings: &str) -> [Arc<EndpointConfig>; 1] {
    let text =
        format!("global: {{{global}}}\nremote_write: [{{url: 'http://r/', name: n, {settings}}}]");
    let config = Config::parse("/r.yml".as_ref(), &text, &|_| None);
    [config.unwrap().endpoints().remove(0)]
}

fn with_rules(rules: &[&str]) -> [Arc<EndpointConfig>; 1] {
    let rules = rules.join(", ");
    endpoint(
        "",
        &format!("tenant: {{label: t}}, write_relabel_configs: [{rules}]"),
    )
}

/// The manifest of a WAL with this endpoint, as it arrives at a peer.
fn written_by(local: &[Arc<EndpointConfig>; 1]) -> WalManifest {
    let manifest = WalManifest {
        endpoints: [(local[0].identity.clone(), hash_endpoint(&local[0]))].into(),
        ..WalManifest::default()
    };
    serde_json::from_value(serde_json::json!(manifest.for_next_adopter(local))).unwrap()
}

fn senders(manifest: &WalManifest, local: &[Arc<EndpointConfig>]) -> Vec<Arc<EndpointConfig>> {
    manifest.sending_endpoints(local).into_values().collect()
}

#[test]
fn new_rules_apply_only_where_they_cannot_let_a_series_out() {
    let cases: [[&[&str]; 3]; 5] = [
        [&[SECRET], &[SECRET, RENAME], &[SECRET, RENAME]],
        [&[SECRET], &[RENAME, SECRET], &[SECRET]],
        [&[SECRET], &[BULK], &[BULK, SECRET]],
        [&[SECRET], &[RENAME, BULK], &[SECRET]],
        [&[BULK, RENAME], &[], &[BULK, RENAME]],
    ];
    for [writer, adopter, expected] in cases.map(|case| case.map(with_rules)) {
        let mut manifest = written_by(&writer);
        assert!(manifest.verify_rules(&adopter));
        assert_eq!(senders(&manifest, &adopter), expected);
        let next = manifest.for_next_adopter(&adopter);
        assert_eq!(senders(&next, &with_rules(&[])), writer);
        assert!(next.destinations[0].sends_same_series_as(&expected[0]));
    }
}

#[test]
fn a_wal_keeps_its_external_labels() {
    let [a, b] = ["a", "b"].map(|pod| endpoint(&format!("external_labels: {{pod: {pod}}}"), ""));
    let mut manifest = written_by(&a);
    assert!(manifest.verify_rules(&b));
    assert_eq!(senders(&manifest, &b), a);
}

#[test]
fn a_wal_is_not_sent_for_another_tenant_or_user() {
    for (settings, expected) in [
        ("bearer_token: tN", true),
        ("downsampling_interval: Nm", true),
        ("headers: {X-Scope-OrgID: tN}", false),
        ("basic_auth: {username: uN}", false),
        ("tenant: {label: lN}", false),
    ] {
        let [old, new] = ["1", "2"].map(|digit| endpoint("", &settings.replace('N', digit)));
        let mut manifest = written_by(&old);
        assert!(manifest.verify_rules(&new), "{settings}");
        assert_eq!(!senders(&manifest, &new).is_empty(), expected, "{settings}");
    }
}

const OWNERS: [&str; 3] = [
    "headers: {X-Scope-OrgID: tN}",
    "basic_auth: {username: uN}",
    "tenant: {label: lN}",
];

#[test]
fn a_kept_backlog_stays_with_its_tenant_and_user_over_many_adopters() {
    for settings in OWNERS {
        let [old, new] = ["1", "2"].map(|digit| endpoint("", &settings.replace('N', digit)));
        let with_former_name = endpoint("", &(settings.replace('N', "2") + ", former_names: [n]"));
        let mut manifest = written_by(&old);
        assert_eq!(senders(&manifest, &with_former_name).len(), 1, "{settings}");
        for adopter in [&new[..], &[], &new] {
            manifest = manifest.for_next_adopter(adopter);
            manifest.orphans.insert("n".to_owned());
            assert!(manifest.endpoints.is_empty(), "{settings}");
            assert_eq!(senders(&manifest, &new), [], "{settings}");
            assert_eq!(senders(&manifest, &old), old, "{settings}");
            assert_eq!(senders(&manifest, &with_former_name).len(), 1, "{settings}");
        }
    }
}

#[test]
fn a_wal_with_the_backlogs_of_two_tenants_gives_each_its_own() {
    let [old, new] = ["1", "2"].map(|digit| endpoint("", &OWNERS[0].replace('N', digit)));
    let mut reloaded = new.clone();
    let known = Destination::assign_and_remember(&Destination::of_all(&old), &mut reloaded);
    let now = ringscrape_cluster::Now {
        unix_ms: 0,
        monotonic_ms: 0,
    };
    let mut writer = crate::Custody::new("a", 1, Default::default(), now);
    writer.set_endpoints(&reloaded);
    let mut manifest = writer.manifests("log", |_| true, known, now)["log"].clone();
    manifest.orphans.insert("n".to_owned());
    for (adopter, name) in [(old, "n"), (new, "n [backlog 2]")] {
        assert_eq!(
            Vec::from_iter(manifest.sending_endpoints(&adopter).keys()),
            [name]
        );
    }
}

#[test]
fn a_backlog_of_an_unknown_tenant_is_sent_only_if_the_operator_says_so() {
    let mut manifest = WalManifest::default();
    manifest.orphans.insert("n".to_owned());
    let [plain, with_former_name] =
        ["", "former_names: [n]"].map(|settings| endpoint("", settings));
    assert_eq!(senders(&manifest, &plain), []);
    assert_eq!(senders(&manifest.for_next_adopter(&plain), &plain), []);
    assert_eq!(senders(&manifest, &with_former_name).len(), 1);
}

#[test]
fn the_rules_of_an_older_release_are_recognised_at_the_start_of_the_new_ones() {
    let writer = with_rules(&[SECRET]);
    let mut manifest = written_by(&writer);
    manifest.rules.clear();
    assert!(!manifest.verify_rules(&with_rules(&[BULK])));
    assert!(manifest.verify_rules(&with_rules(&[SECRET, BULK])));
    assert_eq!(senders(&manifest, &with_rules(&[])), writer);
}

#[test]
fn a_wal_with_a_rule_of_a_newer_release_is_not_sent() {
    let text = serde_json::to_string(&written_by(&with_rules(&[SECRET]))).unwrap();
    let manifest = serde_json::from_str(&text.replace("drop", "hide")).unwrap();
    assert_eq!(senders(&manifest, &with_rules(&[])), []);
}

#[test]
fn the_wal_of_a_stored_endpoint_is_sent_only_with_equal_settings() {
    let named = |password: &str, identity: &str, former: &[&str]| {
        let [one] = endpoint(
            "",
            &format!("basic_auth: {{username: u, password: {password}}}"),
        );
        Arc::new(EndpointConfig {
            identity: identity.to_owned(),
            former_identities: former.iter().map(|name| name.to_string()).collect(),
            ..EndpointConfig::clone(&one)
        })
    };
    let first = "r #0000000000000001";
    let second = "r #0000000000000002";
    let senders = |name: &str, local: &[_]| senders(&written_by(&[named("one", name, &[])]), local);
    let successor = named("two", second, &[first]);
    let lent = named("two", first, &[]);
    assert_eq!(senders(first, &[successor.clone(), lent]), []);
    let old = named("one", first, &[]);
    let returned = named("one", first, &[second]);
    let plus = named("one", &format!("{first}+"), &[]);
    for (of_wal, local) in [(&old, &plus), (&plus, &old), (&old, &returned)] {
        let local = [successor.clone(), local.clone()];
        assert_eq!(senders(&of_wal.identity, &local), [Arc::clone(of_wal)]);
    }
    let of_file = [named("two", "now", &["before"])];
    assert_eq!(senders("before", &of_file), of_file);
}

#[test]
fn a_backlog_that_was_renamed_on_its_adopter_keeps_its_tenant() {
    let [old, new] = ["1", "2"].map(|digit| endpoint("", &OWNERS[0].replace('N', digit)));
    let mut manifest = written_by(&old);
    manifest.orphans.insert("m".to_owned());
    for (mut local, is_sent) in [(old, true), (new, false)] {
        Arc::make_mut(&mut local[0]).identity = "m".to_owned();
        assert_eq!(
            manifest.sending_endpoints(&local).contains_key("m"),
            is_sent
        );
    }
}
