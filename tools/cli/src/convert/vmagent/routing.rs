//! Converts `-remoteWrite.rateLimit` and `-remoteWrite.shardByURL`.

use super::flags::Flags;
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, list, text};
use ringscrape_config::yaml::{Entry, Node, Value};

const SHARDING: &str = "-remoteWrite.shardByURL";

/// Converts the flags, given an otherwise complete endpoint for each URL. With sharding, the
/// endpoints are merged into one.
pub(super) fn convert(
    mut endpoints: Vec<Mapping>,
    flags: &mut Flags,
    report: &mut Report,
) -> Result<Vec<Mapping>, String> {
    for (index, bytes) in flags.take_per_url("rateLimit", endpoints.len()) {
        let bytes = number("rateLimit", &bytes)?;
        if bytes > 0 {
            let path = ["rate_limit", "bytes_per_second"];
            endpoints[index].set_path(&path, text(&format!("{bytes}B")));
        }
    }
    let is_sharded = flags.take_switch("remoteWrite.shardByURL");
    let spread = spread(flags, endpoints.len())?;
    if !is_sharded || endpoints.len() < 2 {
        return Ok(endpoints);
    }
    let mut rests = endpoints.clone();
    let urls = Vec::from_iter(rests.iter_mut().filter_map(|rest| rest.take("url")));
    if rests
        .iter()
        .any(|rest| !are_same(rest.entries(), rests[0].entries()))
    {
        let reason = "the URLs differ in other settings, so each gets all series: make them \
                      agree, and list them under `urls`";
        report.not_converted(SHARDING, reason);
        return Ok(endpoints);
    }
    let note = "the hash differs, so most series move to another URL once; a histogram's series \
                stay together";
    report.note(SHARDING, note);
    if rests[0].get("write_relabel_configs").is_some() {
        report.note(SHARDING, "the URL is chosen after all relabelling");
    }
    let mut joined = Mapping::default()
        .with("name", text("sharded"))
        .with("urls", list(urls))
        .with("spread", spread.into_node());
    for entry in rests[0].entries() {
        joined.set(&entry.key, entry.node.clone());
    }
    Ok(vec![joined])
}

fn spread(flags: &mut Flags, urls: usize) -> Result<Mapping, String> {
    let mut names = |flag: &str| {
        let mut names = flags.take_array(&format!("remoteWrite.shardByURL.{flag}"));
        names.retain(|name| !["", "le", "quantile"].contains(&name.as_str()));
        Vec::from_iter(names.iter().map(|name| text(name)))
    };
    let mut spread = match (names("labels"), names("ignoreLabels")) {
        (by, without) if by.is_empty() => Mapping::default().with("without", list(without)),
        (by, without) if without.is_empty() => Mapping::default().with("by", list(by)),
        _ => return Err(format!("{SHARDING}: give either .labels or .ignoreLabels")),
    };
    if let Some(copies) = flags.take("remoteWrite.shardByURLReplicas") {
        let copies = number("shardByURLReplicas", &copies)?.clamp(1, urls as i64);
        spread.set("copies", text(&copies.to_string()));
    }
    Ok(spread)
}

fn are_same(a: &[Entry], b: &[Entry]) -> bool {
    let is_same_entry = |(a, b): (&Entry, &Entry)| a.key == b.key && is_same(&a.node, &b.node);
    a.len() == b.len() && a.iter().zip(b).all(is_same_entry)
}

fn is_same(a: &Node, b: &Node) -> bool {
    match (&a.value, &b.value) {
        (Value::Null, Value::Null) => true,
        (Value::Text(a), Value::Text(b)) => a == b,
        (Value::List(a), Value::List(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
        }
        (Value::Map(a), Value::Map(b)) => are_same(a, b),
        _ => false,
    }
}

fn number(flag: &str, value: &str) -> Result<i64, String> {
    value
        .parse()
        .map_err(|_| format!("-remoteWrite.{flag}: expected a whole number"))
}
