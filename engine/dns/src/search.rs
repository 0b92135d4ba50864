//! Finds a host's addresses in DNS: tries the candidate names in order, each for IPv4 and IPv6.

use crate::found::{Family, HostAddresses, LookupError, interleave};
use crate::query::{Answer, parse_name};
use crate::servers::{NegativeAnswerPolicy, Servers};
use crate::tiers::Tiers;
use hickory_resolver::proto::rr::RecordType;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// How long the AAAA query may take after the A query has settled whether the name exists. Some
/// name servers and firewalls drop AAAA queries.
const AAAA_GRACE: Duration = Duration::from_millis(200);
/// How long the A query may take after the AAAA query has found addresses. The host may be
/// reachable only by IPv4.
const A_GRACE: Duration = Duration::from_secs(2);
/// The longest TTL of a result that lacks the answer for one family.
const PARTIAL_TTL_MAX: Duration = Duration::from_secs(5);
/// How long the other candidates may take after the name under which the host was known is gone.
/// Until the search ends, its old addresses can still be used.
const TIMEOUT_AFTER_DELETION: Duration = Duration::from_secs(2);

/// One search for a host's addresses.
pub(crate) struct Search<'a> {
    pub(crate) servers: &'a Servers,
    pub(crate) tiers: &'a Tiers,
    /// The fully qualified names to try.
    pub(crate) candidates: &'a [String],
    /// The candidate that had the addresses the last time.
    pub(crate) previous_name: Option<&'a str>,
    pub(crate) asks_for_ipv6: bool,
}

impl Search<'_> {
    /// Returns the addresses of the first candidate that has any.
    ///
    /// A candidate is passed over when all attempts have failed, as in Go. The exception is
    /// `previous_name`, which alone decides whether DNS fails or the host is gone: if it fails, a
    /// later search domain must not supply another host of the same short name.
    pub(crate) async fn run(&self) -> Result<HostAddresses, LookupError> {
        let is_known = |name: &String| Some(name.as_str()) == self.previous_name;
        let Some(at) = self.candidates.iter().position(is_known) else {
            return self
                .first_with_addresses(self.candidates, NegativeAnswerPolicy::Hold)
                .await;
        };
        // The earlier candidates did not exist the last time either, so do not let a silent name
        // server delay each of them.
        if let Ok(found) = self
            .first_with_addresses(&self.candidates[..at], NegativeAnswerPolicy::Accept)
            .await
        {
            return Ok(found);
        }
        match self
            .first_with_addresses(&self.candidates[at..=at], NegativeAnswerPolicy::Hold)
            .await
        {
            Err(LookupError::NoSuchHost) => {
                let later = self
                    .first_with_addresses(&self.candidates[at + 1..], NegativeAnswerPolicy::Hold);
                let later = timeout(TIMEOUT_AFTER_DELETION, later);
                let found = later.await.ok().and_then(Result::ok);
                found.ok_or(LookupError::NoSuchHost)
            }
            result => result,
        }
    }

    async fn first_with_addresses(
        &self,
        names: &[String],
        negative: NegativeAnswerPolicy,
    ) -> Result<HostAddresses, LookupError> {
        let mut error = LookupError::NoSuchHost;
        // A name that DNS cannot hold, such as one that is too long, does not exist.
        for name in names.iter().filter(|name| parse_name(name).is_ok()) {
            let (v4, v6) = self.ask(name, negative).await;
            match combine(name, v4, v6) {
                Ok(found) => return Ok(found),
                Err(LookupError::NoSuchHost) => {}
                Err(failed) => error = failed,
            }
        }
        Err(error)
    }

    /// Runs one query under the concurrency limits of `Tiers`.
    async fn query(&self, name: &str, kind: RecordType, negative: NegativeAnswerPolicy) -> Answer {
        let start = || self.servers.ask(name, kind, negative);
        self.tiers.run(self.servers.count(), start).await
    }

    /// Sends the A and the AAAA query at the same time.
    async fn ask(&self, name: &str, negative: NegativeAnswerPolicy) -> (Answer, Answer) {
        let mut v4 = Box::pin(self.query(name, RecordType::A, negative));
        if !self.asks_for_ipv6 {
            return (v4.await, Ok(Some(Vec::new())));
        }
        let mut v6 = Box::pin(self.query(name, RecordType::AAAA, negative));
        let late = |kind| Err(format!("no answer to the {kind} query"));
        tokio::select! {
            biased;
            v4 = &mut v4 => {
                let is_settled = matches!(v4, Ok(None)) || addresses(&v4).next().is_some();
                match is_settled {
                    true => (v4, timeout(AAAA_GRACE, v6).await.unwrap_or_else(|_| late("AAAA"))),
                    false => (v4, v6.await),
                }
            }
            v6 = &mut v6 => {
                let is_found = addresses(&v6).next().is_some();
                match is_found {
                    true => (timeout(A_GRACE, v4).await.unwrap_or_else(|_| late("A")), v6),
                    false => (v4.await, v6),
                }
            }
        }
    }
}

fn addresses(answer: &Answer) -> impl Iterator<Item = SocketAddr> {
    let records = answer.iter().flatten().flatten();
    records.filter_map(|record| Some(SocketAddr::new(record.data.ip_addr()?, 0)))
}

/// Makes one result of the answers to the A and the AAAA query.
fn combine(name: &str, v4: Answer, v6: Answer) -> Result<HostAddresses, LookupError> {
    let all = interleave(addresses(&v4), addresses(&v6));
    let failed = match (&v4, &v6) {
        (Err(cause), Err(_)) => return Err(LookupError::Failed(cause.clone())),
        (Err(cause), Ok(_)) => Some((Family::V4, cause)),
        (Ok(_), Err(cause)) => Some((Family::V6, cause)),
        (Ok(_), Ok(_)) => None,
    };
    if all.is_empty() {
        return Err(match failed.filter(|_| v4 != Ok(None)) {
            Some((unanswered, cause)) => LookupError::OneFamilyFailed {
                full_name: name.into(),
                unanswered,
                cause: cause.clone(),
            },
            None => LookupError::NoSuchHost,
        });
    }
    // The records include the CNAMEs that lead to the addresses.
    let records = v4.iter().chain(&v6).flatten().flatten();
    let ttl_s = records.map(|record| record.ttl).min().unwrap_or_default();
    let mut ttl = Duration::from_secs(ttl_s.into());
    if failed.is_some() {
        ttl = ttl.min(PARTIAL_TTL_MAX);
    }
    Ok(HostAddresses {
        addresses: all,
        ttl,
        full_name: Some(name.into()),
        unanswered: failed.map(|(family, _)| family),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Reply, name_server, servers};
    use RecordType::{A, AAAA};
    use hickory_resolver::proto::rr::rdata::CNAME;
    use hickory_resolver::proto::rr::{RData, Record};

    /// Searches `a.x.`, `a.y.` and `a.`, and returns the first address or the error as text.
    async fn search(previous_name: Option<&str>, script: fn(&str, RecordType) -> Reply) -> String {
        search_in(&Tiers::new(24), previous_name, script).await
    }

    async fn search_in(
        tiers: &Tiers,
        previous_name: Option<&str>,
        script: fn(&str, RecordType) -> Reply,
    ) -> String {
        let search = Search {
            tiers,
            servers: &servers(&[name_server(script)]),
            candidates: &["a.x.", "a.y.", "a."].map(str::to_owned),
            previous_name,
            asks_for_ipv6: true,
        };
        match timeout(Duration::from_secs(600), search.run())
            .await
            .expect("the search ends")
        {
            Ok(found) => found.addresses[0].ip().to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn silent_aaaa_queries_do_not_stop_a_search() {
        let script = |name: &str, kind| match (name, kind) {
            (_, AAAA) => Reply::Silence,
            ("a.", _) => Reply::Address("192.0.2.1", 1),
            _ => Reply::NoSuchName,
        };
        assert_eq!(search(None, script).await, "192.0.2.1");
        let gone = |_: &str, kind| match kind {
            A => Reply::NoSuchName,
            _ => Reply::Silence,
        };
        assert_eq!(search(Some("a."), gone).await, "no such host");
    }

    #[tokio::test]
    async fn a_host_may_have_only_an_ipv6_address() {
        let script = |name: &str, kind| match (name, kind) {
            ("a.", AAAA) => Reply::Address("2001:db8::1", 1),
            _ => Reply::NoRecords,
        };
        assert_eq!(search(None, script).await, "2001:db8::1");
    }

    #[tokio::test]
    async fn a_failing_domain_is_passed_over_unless_the_host_is_known_to_be_in_it() {
        let script = |name: &str, kind| match (name, kind) {
            ("a.x.", _) => Reply::Failure,
            (_, A) => Reply::Address("192.0.2.2", 1),
            _ => Reply::NoRecords,
        };
        assert_eq!(search(None, script).await, "192.0.2.2");
        let error = search(Some("a.x."), script).await;
        assert!(error.ends_with("Server Failure"), "{error}");
    }

    #[tokio::test]
    async fn a_deleted_host_is_gone_although_other_domains_fail() {
        let script = |name: &str, _| match name {
            "a.x." => Reply::Failure,
            "a.y." => Reply::NoSuchName,
            _ => Reply::Silence,
        };
        assert_eq!(search(Some("a.y."), script).await, "no such host");
    }

    #[test]
    fn families_alternate_and_the_shortest_ttl_counts() {
        let name = parse_name("a.").unwrap();
        let record = |ttl, data| Record::from_rdata(name.clone(), ttl, data);
        let address = |text: &str| record(60, text.parse::<std::net::IpAddr>().unwrap().into());
        let alias = record(20, RData::CNAME(CNAME(name.clone())));
        let v4 = Ok(Some(vec![alias, address("1.0.0.1"), address("1.0.0.2")]));
        let found = combine("a.", v4.clone(), Ok(Some(vec![address("::1")]))).unwrap();
        let addresses = Vec::from_iter(found.with_port(9).map(|address| address.to_string()));
        assert_eq!(addresses, ["1.0.0.1:9", "[::1]:9", "1.0.0.2:9"]);
        assert_eq!(found.ttl.as_secs(), 20);
        let partial = combine("a.", v4, Err(String::new())).unwrap();
        assert_eq!(partial.ttl, PARTIAL_TTL_MAX);
        assert_eq!(
            (found.unanswered, partial.unanswered),
            (None, Some(Family::V6))
        );
    }

    #[test]
    fn an_empty_answer_is_reported_although_the_other_query_fails() {
        let empty = || Ok(Some(Vec::new()));
        let silent = || Err("silent".to_owned());
        for (v4, v6, unanswered) in [
            (empty(), silent(), Family::V6),
            (silent(), empty(), Family::V4),
        ] {
            let expected = LookupError::OneFamilyFailed {
                full_name: "a.".into(),
                unanswered,
                cause: "silent".to_owned(),
            };
            assert_eq!(combine("a.", v4, v6), Err(expected));
        }
    }

    #[tokio::test]
    async fn a_silent_domain_is_passed_over() {
        let script = |name: &str, kind| match (name, kind) {
            ("a.x.", _) => Reply::Silence,
            ("a.", A) => Reply::Address("192.0.2.1", 1),
            _ => Reply::NoRecords,
        };
        assert_eq!(search(None, script).await, "192.0.2.1");
    }

    #[tokio::test]
    async fn several_candidates_with_silent_aaaa_queries_need_no_room_in_the_slow_tier() {
        let script = |name: &str, kind| match (name, kind) {
            (_, AAAA) => Reply::Silence,
            ("a.", _) => Reply::Address("192.0.2.1", 1),
            _ => Reply::NoSuchName,
        };
        let tiers = Tiers::new(8);
        tokio::select! {
            biased;
            never = tiers.run(4, std::future::pending) => never,
            found = search_in(&tiers, None, script) => assert_eq!(found, "192.0.2.1"),
        }
    }
}
