//! Reads the keys of `remote_write` that say where samples go and how fast: `tenant`, `urls`,
//! `spread`, `rate_limit` and `fresh_first`.

use super::EndpointConfig;
use super::endpoint_identity::{TENANT_HEADER, identity};
use super::http_client::headers::{RESERVED_HEADERS, name_problem};
use super::section::{Fields, Key, Section, key};
use super::yaml::Value;
use ringscrape_model::routing::{
    RateLimit, Routing, Spread, TENANT_ID_RULE, Tenants, is_tenant_id, member_identity,
    split_member,
};

/// The maximum number of `urls`. Each has a queue of its own on every shard.
const URLS_MAX: usize = 100;
const TENANTS_DEFAULT: u32 = 10_000;
/// All tenants' positions must fit into the cursor file.
const TENANTS_MAX: u32 = 100_000;
/// The shortest window for `fresh_first`. An endpoint counts as lagging only from 10 s on, so a
/// smaller window would never be enough.
const WINDOW_MS_MIN: u64 = 30_000;

const NO_DEFAULT: &str = "none (not in Prometheus)";
pub(crate) const URLS_KEY: Key = key("urls", "list of URLs", NO_DEFAULT).doc(
    "Instead of `url`: [several receivers](routing.md#several-urls) that share the series. Needs \
     `name`.",
);
pub(crate) const SPREAD_KEY: Key =
    key("spread", "mapping", NO_DEFAULT).doc("How series are divided among `urls`.");
pub(crate) const TENANT_KEY: Key = key("tenant", "mapping", NO_DEFAULT)
    .doc("Sends each target's samples to [the tenant that its label names](routing.md#tenants).");
pub(crate) const RATE_LIMIT_KEY: Key = key("rate_limit", "mapping", NO_DEFAULT)
    .doc("[The most that this process sends](routing.md#a-rate-limit) to each URL.");
pub(crate) const FRESH_FIRST_KEY: Key = key("fresh_first", "mapping", NO_DEFAULT).doc(
    "After an outage, sends [new samples before the backlog](routing.md#fresh-samples-first).",
);

pub(crate) const TENANT: Section = Section::new(
    "tenant",
    &[
        key("label", "label name", "required").doc(
            "The target label, after `relabel_configs`, whose value is the tenant's id. Labels \
             that a target exposes do not count.",
        ),
        key("header", "header name", "`X-Scope-OrgID`").doc("The header that carries the id."),
        key("default", "tenant id", "none").doc(
            "The tenant of targets without the label. Without it their samples are dropped and \
             counted.",
        ),
        key("max_tenants", "count, 1 to 100000", "10000").doc(
            "The most tenants in one process. Samples of further ones are dropped and counted.",
        ),
    ],
);

pub(crate) const SPREAD: Section = Section::new(
    "spread",
    &[
        key("by", "list of label names", "`[job, instance]`")
            .doc("Series that agree in these labels go to the same URLs."),
        key("without", "list of label names", "none")
            .doc("Instead of `by`: series that agree in all other labels go to the same URLs."),
        key("copies", "count, 1 or more", "1").doc("How many of the URLs get each series."),
    ],
);

pub(crate) const RATE_LIMIT: Section = Section::new(
    "rate_limit",
    &[
        key("samples_per_second", "count", "0 = none")
            .doc("Samples, retries included. It also bounds `max_samples_per_send`."),
        key("bytes_per_second", "size", "0 = none")
            .doc("Bytes of compressed request bodies, retries included."),
    ],
);

pub(crate) const FRESH_FIRST: Section = Section::new(
    "fresh_first",
    &[key(
        "out_of_order_time_window",
        "duration, 30s or more",
        "required",
    )
    .doc(
        "The receiver's setting of this name. A backlog that would not arrive within it is \
             sent first, as without `fresh_first`.",
    )],
);

/// The entry's `url`, or all of its `urls`. Never empty.
pub(crate) fn urls(fields: &Fields<'_>, is_stored: bool) -> Vec<String> {
    if fields.node("urls").is_none() {
        return vec![crate::otlp::url(fields).unwrap_or_else(|| fields.http_url("url"))];
    }
    let mut urls = fields.texts("urls").unwrap_or_default();
    let problem = if is_stored {
        "`urls` is allowed only in the node's configuration file".to_owned()
    } else if fields.node("url").is_some() {
        "give either `url` or `urls`".to_owned()
    } else if fields.non_empty("name").is_none() {
        "`urls` needs a `name`, under which the positions in the WAL are kept".to_owned()
    } else if !(1..=URLS_MAX).contains(&urls.len()) {
        format!("`urls` must have 1 to {URLS_MAX} entries")
    } else {
        check_urls(fields, &urls);
        return urls;
    };
    fields.refuse("urls", problem);
    urls.resize(1, String::new());
    urls
}

/// A URL as it appears in an endpoint's identity. Identities are displayed, so it has no
/// credentials or query.
fn display_url(url: &str) -> String {
    identity(url.split('?').next().unwrap_or(url), &[])
}

/// Validates `urls`. Messages refer to a URL by its number, because it may hold a password.
fn check_urls(fields: &Fields<'_>, urls: &[String]) {
    let plain = Vec::from_iter(urls.iter().map(|url| display_url(url)));
    let nodes = fields.list("urls").unwrap_or_default();
    for (index, (url, node)) in urls.iter().zip(nodes).enumerate() {
        let problem = match url::Url::parse(url) {
            _ if url.contains("${") => "holds a `${VAR}` that is not replaced".to_owned(),
            Err(cause) => format!("is not a URL: {cause}"),
            Ok(url) if !["http", "https"].contains(&url.scheme()) => {
                "must begin with http:// or https://".to_owned()
            }
            Ok(_) if plain[..index].contains(&plain[index]) => {
                "is there twice, apart from credentials and query".to_owned()
            }
            Ok(_) => continue,
        };
        fields.refuse_at(node.at, format!("`urls`: entry {} {problem}", index + 1));
    }
}

/// Applies the routing keys to `entry`, and returns an endpoint for each of `urls`.
pub(crate) fn endpoints(
    fields: &Fields<'_>,
    mut entry: EndpointConfig,
    urls: &[String],
) -> Vec<EndpointConfig> {
    let routing = Routing {
        tenants: tenants(fields, &entry),
        spread: spread(fields, &entry.identity, urls),
        rate_limit: rate_limit(fields),
        fresh_first_window_ms: fresh_first(fields),
    };
    if let Some(limit) = routing.rate_limit.filter(|limit| limit.samples_per_s > 0) {
        let max = &mut entry.queue.samples_per_send_max;
        *max = (*max).min(limit.samples_per_s.try_into().unwrap_or(u32::MAX));
    }
    let is_spread = routing.spread.is_some();
    entry.routing = routing;
    if !is_spread {
        return vec![entry];
    }
    let mut names = fields.texts("former_names").unwrap_or_default();
    names.push(entry.identity.clone());
    let member = |(index, url): (usize, &String)| {
        let plain = display_url(url);
        let own = member_identity(&entry.identity, &plain);
        let mut former = Vec::from_iter(names.iter().map(|name| member_identity(name, &plain)));
        former.retain(|former| *former != own);
        former.push(identity(url, &entry.headers));
        // The first URL takes over the backlog of an entry that had a single `url`.
        former.extend(names.iter().filter(|_| index == 0).cloned());
        EndpointConfig {
            identity: own,
            former_identities: former,
            url: url.clone(),
            ..entry.clone()
        }
    };
    urls.iter().enumerate().map(member).collect()
}

/// The endpoint's identity or, if it is one of an entry's `urls`, the name of that entry.
pub(crate) fn name(endpoint: &EndpointConfig) -> &str {
    let member = split_member(&endpoint.identity).filter(|_| endpoint.routing.spread.is_some());
    member.map_or(&endpoint.identity, |(name, _)| name)
}

/// Gives the endpoint's entry another name.
pub(crate) fn rename(endpoint: &EndpointConfig, to: &str) -> EndpointConfig {
    let renamed = |identity: &str| identity.replacen(name(endpoint), to, 1);
    let mut endpoint = endpoint.clone();
    endpoint.identity = renamed(&endpoint.identity);
    if let Some(spread) = &mut endpoint.routing.spread {
        for member in &mut spread.members {
            *member = renamed(member);
        }
    }
    endpoint
}

/// Whether two endpoints come from different entries with one name. Their URLs would share series.
pub(crate) fn have_conflicting_names(a: &EndpointConfig, b: &EndpointConfig) -> bool {
    a.routing.spread != b.routing.spread && name(a) == name(b)
}

fn tenants(entry: &Fields<'_>, endpoint: &EndpointConfig) -> Option<Tenants> {
    entry.node("tenant")?;
    let fields = entry.subsection("tenant", &TENANT);
    let label = fields.text("label").unwrap_or_default();
    if label.is_empty() {
        fields.refuse(
            "label",
            "`tenant` needs `label`, the name of a target label",
        );
    } else if label.starts_with("__") || label.contains(['=', '\0']) {
        let advice = "copy its value to a plain label with `relabel_configs`, and name that";
        fields.refuse(
            "label",
            format!("`label`: {label:?} cannot name the tenant: {advice}"),
        );
    }
    let header = fields.non_empty("header").unwrap_or(TENANT_HEADER);
    let of_client = match entry.node("http_headers").map(|node| &node.value) {
        Some(Value::Map(entries)) => &entries[..],
        _ => &[],
    };
    let fixed = endpoint.headers.iter().map(|(name, _)| name);
    let mut fixed = fixed.chain(of_client.iter().map(|entry| &entry.key));
    if let Some(problem) = name_problem(header, &[&RESERVED_HEADERS]) {
        fields.refuse("header", format!("`header`: {problem}"));
    } else if fixed.any(|name| name.eq_ignore_ascii_case(header)) {
        let advice = "remove the fixed header, and give its value as `default`";
        fields.refuse("header", format!("`tenant` sets {header:?}: {advice}"));
    }
    let default = fields.non_empty("default");
    if default.is_some_and(|id| !is_tenant_id(id)) {
        let message = format!("`default` is not a tenant id, which is {TENANT_ID_RULE}");
        fields.refuse("default", message);
    }
    let count_max = fields.count_from_1("max_tenants");
    if count_max > Some(TENANTS_MAX) {
        let message = format!("`max_tenants` must be at most {TENANTS_MAX}");
        fields.refuse("max_tenants", message);
    }
    Some(Tenants {
        label: label.to_owned(),
        header: header.to_owned(),
        default: default.map(str::to_owned),
        count_max: count_max.unwrap_or(TENANTS_DEFAULT),
    })
}

fn spread(entry: &Fields<'_>, name: &str, urls: &[String]) -> Option<Spread> {
    if entry.node("urls").is_none() {
        if entry.node("spread").is_some() {
            entry.refuse("spread", "`spread` needs `urls` instead of `url`");
        }
        return None;
    }
    let fields = entry.subsection("spread", &SPREAD);
    let by = fields.texts("by");
    let without = fields.texts("without");
    let is_split = |name: &&String| ["le", "quantile"].contains(&name.as_str());
    if by.is_some() && without.is_some() {
        fields.refuse("without", "give either `by` or `without`");
    } else if by.as_ref().is_some_and(Vec::is_empty) {
        let advice = "name a label, or write `without: []` for all labels";
        fields.refuse("by", format!("`by` is empty: {advice}"));
    } else if let Some(name) = by.iter().flatten().find(is_split) {
        let message = format!("`by`: {name:?} would tear histograms and summaries apart");
        fields.refuse("by", message);
    }
    let copies = fields.count_from_1("copies").unwrap_or(1);
    if copies as usize > urls.len() {
        let message = format!("`copies` is {copies}, but `urls` has only {}", urls.len());
        fields.refuse("copies", message);
    }
    let member = |url: &String| member_identity(name, &display_url(url));
    Some(Spread {
        members: urls.iter().map(member).collect(),
        is_without: without.is_some(),
        labels: without
            .or(by)
            .unwrap_or_else(|| vec!["job".into(), "instance".into()]),
        copies,
    })
}

fn rate_limit(entry: &Fields<'_>) -> Option<RateLimit> {
    let fields = entry.subsection("rate_limit", &RATE_LIMIT);
    let limit = RateLimit {
        samples_per_s: fields.count("samples_per_second").unwrap_or(0),
        bytes_per_s: fields.size_bytes("bytes_per_second").unwrap_or(0),
    };
    (limit.samples_per_s > 0 || limit.bytes_per_s > 0).then_some(limit)
}

fn fresh_first(entry: &Fields<'_>) -> Option<u64> {
    const KEY: &str = "out_of_order_time_window";
    entry.node("fresh_first")?;
    let fields = entry.subsection("fresh_first", &FRESH_FIRST);
    let window_ms = fields.duration_ms(KEY);
    if fields.node(KEY).is_none() || window_ms.is_some_and(|ms| ms < WINDOW_MS_MIN) {
        let message = format!(
            "`fresh_first` needs `{KEY}`, 30s or more and as set at the receiver, which otherwise \
             refuses the backlog"
        );
        fields.refuse(KEY, message);
    }
    window_ms
}

#[cfg(test)]
mod tests {
    use crate::{Config, hash_endpoint};
    use std::path::Path;

    fn parse(entry: &str) -> Result<Config, String> {
        let text = format!("remote_write:\n- {{{entry}}}");
        Config::parse(Path::new("/r.yml"), &text, &|_| None).map_err(|error| error.to_string())
    }

    #[test]
    fn wrong_settings_are_refused_with_file_line_and_cause() {
        let one = "url: 'http://a/'";
        let two = "name: n, urls: ['http://a/', 'http://b/']";
        for (base, keys, cause) in [
            (one, "tenant: {}", "needs `label`"),
            (one, "tenant: {label: __tenant_id__}", "copy its value"),
            (one, "tenant: {label: t, default: 'a|b'}", "not a tenant id"),
            (one, "tenant: {label: t, header: Authorization}", "itself"),
            (one, "tenant: {label: t, max_tenants: 100001}", "at most"),
            (
                one,
                "tenant: {label: t}, headers: {x-scope-orgid: a}",
                "fixed",
            ),
            (one, "spread: {copies: 2}", "needs `urls`"),
            (one, "urls: ['http://b/']", "either `url` or `urls`"),
            (
                one,
                "rate_limit: {samples_per_second: -1}",
                "samples_per_second",
            ),
            (one, "fresh_first: {}", "needs `out_of_order_time_window`"),
            (
                one,
                "fresh_first: {out_of_order_time_window: 5s}",
                "30s or more",
            ),
            (two, "spread: {copies: 3}", "has only 2"),
            (two, "spread: {by: [a], without: [b]}", "either `by` or"),
            (two, "spread: {by: [le]}", "tear histograms"),
            (two, "spread: {by: []}", "is empty"),
            ("name: n", "urls: []", "1 to 100"),
            ("name: ''", "urls: ['http://a/']", "needs a `name`"),
            (
                "name: n",
                "urls: ['http://a/', 'http://u:pw@a/']",
                "entry 2 is there twice",
            ),
            ("name: n", "urls: ['ftp://u:pw@a/']", "must begin with"),
        ] {
            let error = parse(&format!("{base}, {keys}")).unwrap_err();
            assert!(error.contains("/r.yml:2:"), "{keys}: {error}");
            assert!(
                error.contains(cause) && !error.contains("pw"),
                "{keys}: {error}"
            );
        }
    }

    #[test]
    fn each_url_is_an_endpoint_and_the_first_follows_the_single_url() {
        let config = parse("name: n, urls: ['http://u:pw@a/', 'http://b/?p=pw']").unwrap();
        let [a, b] = &config.endpoints()[..] else {
            panic!("two endpoints")
        };
        assert_eq!([&a.identity, &b.identity], ["n http://a/", "n http://b/"]);
        assert_eq!(a.former_identities, ["http://a/", "n"]);
        assert_eq!(b.former_identities, ["http://b/?p=pw"]);
        let twice = parse("name: n, urls: ['http://a/']}\n- {name: n, urls: ['http://b/']");
        assert!(twice.unwrap_err().contains("its own `name`"));
    }

    #[test]
    fn a_url_takes_over_only_within_its_entry() {
        let inherits = |before: &str, now: &str, gone: &str| {
            let mut now = parse(now).unwrap().remote_write;
            crate::remote_write::succeed(&parse(before).unwrap().remote_write, &mut now);
            now[0]
                .former_identities
                .iter()
                .any(|former_identity| former_identity == gone)
        };
        let a = "name: n, urls: ['http://a/']";
        let b = "name: n, urls: ['http://b/']";
        assert!(inherits(a, b, "n http://a/"));
        assert!(!inherits(a, "name: m, urls: ['http://b/']", "n http://a/"));
        assert!(!inherits(a, "url: 'http://b/'", "n http://a/"));
        assert!(!inherits("url: 'http://a/'", b, "http://a/"));
    }

    #[test]
    fn endpoints_with_other_routing_have_other_hashes() {
        let hashes = [
            "",
            "tenant: {label: a}",
            "tenant: {label: b}",
            "rate_limit: {samples_per_second: 50000}",
            "fresh_first: {out_of_order_time_window: 1h}",
        ]
        .map(|keys| parse(&format!("url: 'http://a/', {keys}")).unwrap())
        .map(|config| hash_endpoint(&config.endpoints()[0]));
        assert_eq!(std::collections::BTreeSet::from(hashes).len(), hashes.len());
    }
}
