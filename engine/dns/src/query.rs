//! Sends one DNS query to one name server with hickory, which resends lost queries, checks the
//! response and falls back to TCP.

use crate::sockets::Sockets;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use hickory_resolver::config::{NameServerConfig, ResolverOpts};
use hickory_resolver::net::{DnsError, DnsHandle, NetError};
use hickory_resolver::proto::op::{DnsRequestOptions, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, Record, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The largest UDP payload that fits IPv6's minimum MTU without fragmentation.
pub(crate) const UNFRAGMENTED_BYTES: u16 = 1232;

/// The records, `None` if the name does not exist, or an error message if the query failed.
pub(crate) type Answer = Result<Option<Vec<Record>>, String>;

/// How a query is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options {
    /// The largest acceptable UDP response, which is advertised with EDNS (RFC 6891).
    pub(crate) edns_bytes: Option<u16>,
    /// How long each attempt waits for a response.
    pub(crate) timeout: Duration,
    pub(crate) attempts: u32,
    pub(crate) is_tcp_only: bool,
}

impl Options {
    /// One attempt of 2 s.
    pub(crate) fn brief(edns_bytes: Option<u16>) -> Self {
        Self {
            edns_bytes,
            timeout: Duration::from_secs(2),
            attempts: 1,
            is_tcp_only: false,
        }
    }
}

/// Queries `server`.
///
/// Boxed, because an `async fn` is compiled again in each crate that awaits it.
pub(crate) fn ask(
    server: SocketAddr,
    name: &str,
    kind: RecordType,
    options: Options,
) -> BoxFuture<'_, Answer> {
    Box::pin(async move {
        let query = Query::query(parse_name(name)?, kind);
        for _ in 0..options.attempts {
            let cause = match timeout(options.timeout, exchange(server, &query, options)).await {
                Ok(Ok(records)) => return Ok(records),
                Err(_) | Ok(Err(NetError::Timeout)) => continue,
                Ok(Err(NetError::Dns(DnsError::ResponseCode(code)))) => code.to_string(),
                Ok(Err(NetError::Io(cause))) => cause.to_string(),
                Ok(Err(cause)) => cause.to_string(),
            };
            return Err(format!("{server}: {cause}"));
        }
        let waited = options.timeout * options.attempts;
        Err(format!("{server}: no answer within {waited:?}"))
    })
}

/// Parses a name. Labels that the rules for host names forbid, such as `-a`, are taken as they are.
pub(crate) fn parse_name(name: &str) -> Result<Name, String> {
    let labels = || name.trim_end_matches('.').split('.').map(str::as_bytes);
    Name::from_ascii(name)
        .or_else(|_| Name::from_utf8(name))
        .or_else(|_| Name::from_labels(labels()))
        .map_err(|cause| cause.to_string())
}

async fn exchange(
    server: SocketAddr,
    query: &Query,
    options: Options,
) -> Result<Option<Vec<Record>>, NetError> {
    let mut config = match options.is_tcp_only {
        true => NameServerConfig::tcp(server.ip()),
        false => NameServerConfig::udp_and_tcp(server.ip()),
    };
    for connection in &mut config.connections {
        connection.port = server.port();
    }
    let mut settings = ResolverOpts::default();
    settings.timeout = options.timeout;
    settings.os_port_selection = true;
    // Each query has a pool of its own. A pool that is kept takes negative answers for a sign of a
    // slow server, and then waits seconds before it resends a lost query.
    let context = Arc::new(PoolContext::new(settings, TlsConfig::new()?));
    let pool = NameServerPool::from_config([config], context, Sockets::default());
    let mut request = DnsRequestOptions::default();
    request.use_edns = options.edns_bytes.is_some();
    request.edns_payload_len = options.edns_bytes.unwrap_or(UNFRAGMENTED_BYTES);
    let response = pool.lookup(query.clone(), request).next().await;
    let (code, records) = match response.unwrap_or(Err(NetError::Timeout)) {
        Ok(response) => {
            let message = response.into_message();
            (message.metadata.response_code, message.answers)
        }
        Err(NetError::Dns(DnsError::NoRecordsFound(none))) => (none.response_code, Vec::new()),
        Err(error) => return Err(error),
    };
    match code {
        ResponseCode::NoError => Ok(Some(records)),
        ResponseCode::NXDomain => Ok(None),
        code => Err(DnsError::ResponseCode(code).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_resolver::proto::op::Message;
    use tokio::net::UdpSocket;

    const PATIENT: Options = Options {
        edns_bytes: None,
        timeout: Duration::from_secs(60),
        attempts: 1,
        is_tcp_only: false,
    };

    #[tokio::test]
    async fn a_lost_query_is_sent_again_and_other_answers_are_ignored() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        let serve = async {
            server.recv_from(&mut [0; 512]).await.unwrap();
            let mut bytes = Vec::with_capacity(512);
            let (_, client) = server.recv_buf_from(&mut bytes).await.unwrap();
            let query = Message::from_vec(&bytes).unwrap();
            for (id, code) in [
                (!query.metadata.id, ResponseCode::Refused),
                (query.metadata.id, ResponseCode::NXDomain),
            ] {
                let mut answer = Message::error_msg(id, query.metadata.op_code, code);
                answer.add_queries(query.queries.clone());
                let answer = answer.to_vec().unwrap();
                server.send_to(&answer, client).await.unwrap();
            }
        };
        let asked = ask(address, "a.test.", RecordType::SRV, PATIENT);
        assert_eq!(tokio::join!(asked, serve).0, Ok(None));
    }

    #[tokio::test]
    async fn a_closed_port_fails_the_query_without_a_timeout() {
        // A connected socket refuses the datagrams of other senders, and keeps the port taken.
        let closed = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = closed.local_addr().unwrap();
        closed.connect(address).await.unwrap();
        let answer = ask(address, "a.test.", RecordType::A, PATIENT).await;
        let error = answer.unwrap_err();
        assert!(error.contains("refused"), "{error}");
    }

    #[test]
    fn international_names_are_sent_as_punycode() {
        let name = parse_name("_m._tcp.bücher.test.").unwrap();
        assert_eq!(name.to_ascii(), "_m._tcp.xn--bcher-kva.test.");
    }

    #[test]
    fn labels_may_break_the_rules_for_host_names() {
        for label in ["a_b", "-a", "a-", "a+b"] {
            let name = parse_name(&format!("{label}.test.")).unwrap();
            assert_eq!(name.iter().next(), Some(label.as_bytes()));
        }
    }
}
