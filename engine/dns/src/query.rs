//! Sends one DNS query to one name server, over UDP with a fallback to TCP.
//!
//! hickory's own client is not used: it cuts UDP responses at the advertised size, ignores errors
//! without a question, and hides the flags of empty ones.

use crate::sockets;
use futures_util::future::BoxFuture;
use hickory_resolver::proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, Record, RecordType};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Notify;
use tokio::time::timeout;

/// When a query is first sent again. Each further wait is twice as long.
const RESEND_AFTER: Duration = Duration::from_millis(333);
/// The largest response that is read over UDP. Some servers send more than was advertised.
pub(crate) const DATAGRAM_BYTES: u16 = 4096;
/// The largest UDP payload that fits IPv6's minimum MTU without fragmentation.
const UNFRAGMENTED_BYTES: u16 = 1232;

/// The records, `None` if the name does not exist, or an error message if the query failed.
pub(crate) type Answer = Result<Option<Vec<Record>>, String>;

/// How a query is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options {
    /// The largest acceptable UDP response, which is advertised with EDNS (RFC 6891).
    pub(crate) edns_bytes: Option<u16>,
    /// How long each attempt waits for a response.
    pub(crate) timeout: Duration,
    /// How often the server is asked while it is silent or fails.
    pub(crate) attempts: u32,
    pub(crate) is_tcp_only: bool,
    /// Whether an empty response is a failure if the server neither has authority nor recurses, as
    /// in glibc and Go. Prometheus's DNS discovery accepts it.
    pub(crate) refuses_referrals: bool,
}

impl Options {
    /// The options of `resolv.conf`, within the bounds of glibc. As in Go, EDNS needs no option.
    pub(crate) fn of(config: &resolv_conf::Config) -> Self {
        Self {
            edns_bytes: Some(UNFRAGMENTED_BYTES),
            timeout: Duration::from_secs(config.timeout.clamp(1, 30).into()),
            attempts: config.attempts.clamp(1, 5),
            is_tcp_only: config.use_vc,
            refuses_referrals: true,
        }
    }

    /// One attempt of 2 s.
    pub(crate) fn brief(edns_bytes: Option<u16>) -> Self {
        Self {
            edns_bytes,
            timeout: Duration::from_secs(2),
            attempts: 1,
            is_tcp_only: false,
            refuses_referrals: false,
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
        let request = Query::query(parse_name(name)?, kind);
        let mut failure = None;
        for _ in 0..options.attempts {
            match timeout(options.timeout, attempt(server, &request, options)).await {
                Ok(Ok(records)) => return Ok(records),
                Ok(Err(cause)) => failure = Some(cause),
                Err(_) => {}
            }
        }
        let silence = || format!("no answer within {:?}", options.timeout * options.attempts);
        Err(format!("{server}: {}", failure.unwrap_or_else(silence)))
    })
}

/// Asks once, and again without EDNS if the server does not know that (RFC 6891, section 7).
async fn attempt(server: SocketAddr, request: &Query, mut options: Options) -> Answer {
    loop {
        let response = exchange(server, request, options).await;
        let response = response.map_err(|cause| cause.to_string())?;
        let code = response.metadata.response_code;
        let is_not_understood = matches!(code, ResponseCode::FormErr | ResponseCode::NotImp);
        if !is_not_understood || options.edns_bytes.take().is_none() {
            return answer_in(response, options);
        }
    }
}

/// Parses a name. Labels that the rules for host names forbid, such as `-a`, are taken as they are.
pub(crate) fn parse_name(name: &str) -> Result<Name, String> {
    let labels = || name.trim_end_matches('.').split('.').map(str::as_bytes);
    Name::from_ascii(name)
        .or_else(|_| Name::from_utf8(name))
        .or_else(|_| Name::from_labels(labels()))
        .map_err(|cause| cause.to_string())
}

fn answer_in(response: Message, options: Options) -> Answer {
    let header = response.metadata;
    let is_referral =
        response.answers.is_empty() && !header.authoritative && !header.recursion_available;
    match header.response_code {
        ResponseCode::NoError if is_referral && options.refuses_referrals => {
            Err("the server does not know the name and offers no recursion".to_owned())
        }
        ResponseCode::NoError => Ok(Some(response.answers)),
        ResponseCode::NXDomain => Ok(None),
        code => Err(code.to_string()),
    }
}

/// Asks over UDP, and over TCP if that response is truncated or damaged.
async fn exchange(server: SocketAddr, request: &Query, options: Options) -> io::Result<Message> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(request.clone());
    let plain = query.to_vec().map_err(io::Error::other)?;
    if let Some(bytes) = options.edns_bytes {
        let mut edns = Edns::new();
        edns.set_max_payload(bytes);
        query.set_edns(edns);
    }
    let sent = query.to_vec().map_err(io::Error::other)?;
    let mut by_tcp = pin!(async {
        let response =
            Message::from_vec(&over_tcp(server, &sent).await?).map_err(io::Error::other)?;
        match is_response_to(&query, &response) {
            true => Ok(response),
            false => Err(io::Error::other("the response is for another query")),
        }
    });
    if options.is_tcp_only {
        return by_tcp.await;
    }
    let socket = sockets::connect(server).await?;
    let damaged = Notify::new();
    // A damaged datagram may be a response that was truncated without the TC flag, or a stray one.
    // So TCP is tried, and the wait for a proper datagram goes on.
    let mut tcp_error = None;
    let after_damage = async {
        damaged.notified().await;
        (&mut by_tcp).await.map_err(|error| tcp_error = Some(error))
    };
    let response = tokio::select! {
        biased;
        response = receive(&socket, &query, &damaged) => response?,
        Ok(response) = after_damage => return Ok(response),
        error = keep_sending(&socket, [&sent, &plain]) => return Err(error),
    };
    match (response.metadata.truncation, tcp_error) {
        (false, _) => Ok(response),
        (true, None) => by_tcp.await,
        (true, Some(error)) => Err(error),
    }
}

/// Only a response that says nothing about the name may lack the question.
fn is_response_to(query: &Message, response: &Message) -> bool {
    let header = response.metadata;
    let is_error = !matches!(
        header.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    );
    let says_nothing = is_error || (header.truncation && response.answers.is_empty());
    header.id == query.metadata.id
        && header.message_type == MessageType::Response
        && (response.queries == query.queries || (response.queries.is_empty() && says_nothing))
}

/// Sends the query with and without EDNS in turns, because some firewalls drop the first form.
async fn keep_sending(socket: &UdpSocket, mut forms: [&[u8]; 2]) -> io::Error {
    let mut wait = RESEND_AFTER;
    loop {
        if let Err(error) = socket.send(forms[0]).await {
            return error;
        }
        tokio::time::sleep(wait).await;
        forms.reverse();
        wait = wait.saturating_mul(2);
    }
}

/// Waits for the response to `query`, and notifies `damaged` of unreadable datagrams with its ID.
async fn receive(socket: &UdpSocket, query: &Message, damaged: &Notify) -> io::Result<Message> {
    let mut bytes = Vec::with_capacity(DATAGRAM_BYTES.into());
    loop {
        bytes.clear();
        socket.recv_buf(&mut bytes).await?;
        match Message::from_vec(&bytes) {
            Ok(response) if is_response_to(query, &response) => return Ok(response),
            Err(_) if bytes.starts_with(&query.metadata.id.to_be_bytes()) => damaged.notify_one(),
            _ => {}
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = (query.len() as u16).to_be_bytes();
    stream.write_all(&[&length, query].concat()).await?;
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_resolver::proto::rr::RData;
    use std::net::IpAddr;
    use tokio::net::TcpListener;

    const PATIENT: Options = Options {
        edns_bytes: None,
        timeout: Duration::from_secs(60),
        attempts: 1,
        is_tcp_only: false,
        refuses_referrals: true,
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
                answer.add_query(query.queries[0].clone());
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

    /// A response with 100 addresses, which take more than 512 bytes.
    fn large(query: &[u8]) -> Vec<u8> {
        let mut response = Message::from_vec(query)
            .expect("it is valid")
            .into_response();
        let name = response.queries[0].name().clone();
        for last in 0..100 {
            let address = RData::from(IpAddr::from([192, 0, 2, last]));
            response.add_answer(Record::from_rdata(name.clone(), 1, address));
        }
        response.to_vec().expect("it is valid")
    }

    /// Asks a server that sends `respond`'s bytes over UDP, and one address fewer than [`large`]
    /// over TCP. Returns the number of records.
    async fn count(respond: impl Fn(&[u8]) -> Vec<u8>) -> Result<usize, String> {
        let (udp, tcp) = loop {
            let udp = UdpSocket::bind("127.0.0.1:0")
                .await
                .expect("the exchange works");
            if let Ok(tcp) = TcpListener::bind(udp.local_addr().expect("the exchange works")).await
            {
                break (udp, tcp);
            }
        };
        let serve = async {
            let mut query = Vec::with_capacity(512);
            let (_, client) = udp
                .recv_buf_from(&mut query)
                .await
                .expect("the exchange works");
            udp.send_to(&respond(&query), client)
                .await
                .expect("the exchange works");
            let (mut stream, _) = tcp.accept().await.expect("the exchange works");
            query.resize(
                stream.read_u16().await.expect("the exchange works").into(),
                0,
            );
            stream
                .read_exact(&mut query)
                .await
                .expect("the exchange works");
            let mut response = Message::from_vec(&large(&query)).expect("the exchange works");
            response.answers.pop();
            let response = response.to_vec().expect("the exchange works");
            stream
                .write_u16(response.len() as u16)
                .await
                .expect("the exchange works");
            stream
                .write_all(&response)
                .await
                .expect("the exchange works");
            std::future::pending().await
        };
        tokio::select! {
            answer = ask(udp.local_addr().expect("the exchange works"), "a.test.", RecordType::A, PATIENT) => {
                answer.map(|records| records.expect("the exchange works").len())
            }
            never = serve => never,
        }
    }

    #[tokio::test]
    async fn a_large_datagram_is_read_and_a_cut_one_is_asked_for_over_tcp() {
        assert_eq!(count(large).await, Ok(100));
        assert_eq!(count(|query| large(query)[..510].to_vec()).await, Ok(99));
        let truncated = |query: &[u8]| {
            let mut response = Message::from_vec(query).unwrap().into_response();
            response.metadata.truncation = true;
            response.to_vec().unwrap()
        };
        assert_eq!(count(truncated).await, Ok(99));
    }

    /// Asks a server without TCP, which sends the datagrams of `respond` for each query. Returns
    /// the number of records.
    async fn count_by_udp(
        options: Options,
        mut respond: impl FnMut(Message) -> Vec<Vec<u8>>,
    ) -> Result<Option<usize>, String> {
        let (udp, _closed) = loop {
            let udp = UdpSocket::bind("127.0.0.1:0")
                .await
                .expect("a port is free");
            let tcp = tokio::net::TcpSocket::new_v4().expect("there are sockets");
            if tcp.bind(udp.local_addr().expect("it is bound")).is_ok() {
                break (udp, tcp);
            }
        };
        let serve = async {
            loop {
                let mut query = Vec::with_capacity(512);
                let (_, client) = udp.recv_buf_from(&mut query).await.expect("it is open");
                for datagram in respond(Message::from_vec(&query).expect("it is valid")) {
                    udp.send_to(&datagram, client).await.expect("it is open");
                }
            }
        };
        let server = udp.local_addr().expect("it is bound");
        tokio::select! {
            answer = ask(server, "a.test.", RecordType::A, options) => Ok(answer?.map(|all| all.len())),
            never = serve => never,
        }
    }

    /// The response of [`large`] after `change`.
    fn changed(query: &Message, change: impl FnOnce(&mut Message)) -> Vec<u8> {
        let response = large(&query.to_vec().expect("it is valid"));
        let mut response = Message::from_vec(&response).expect("it is valid");
        change(&mut response);
        response.to_vec().expect("it is valid")
    }

    #[tokio::test]
    async fn only_a_real_response_is_taken() {
        let mut is_first = true;
        let respond = |query: Message| match std::mem::take(&mut is_first) {
            true => vec![
                changed(&query, |message| message.queries.clear()),
                changed(&query, |message| {
                    message.metadata.message_type = MessageType::Query
                }),
                changed(&query, |message| {
                    message.queries[0] = Query::query(Name::root(), RecordType::A)
                }),
                changed(&query, |message| {
                    message.queries.clear();
                    message.metadata.response_code = ResponseCode::NXDomain;
                }),
                changed(&query, |_| {})[..30].to_vec(),
            ],
            false => vec![changed(&query, |message| message.answers.truncate(1))],
        };
        assert_eq!(count_by_udp(PATIENT, respond).await, Ok(Some(1)));
    }

    #[tokio::test]
    async fn edns_is_offered_and_left_out_for_a_server_that_cannot_take_it() {
        let options = Options::of(&resolv_conf::Config::parse("options timeout:3").unwrap());
        for (code, expected) in [
            (Some(ResponseCode::NoError), 100),
            (Some(ResponseCode::FormErr), 1),
            (None, 1),
        ] {
            let respond = |query: Message| match (&query.edns, code) {
                (Some(_), Some(code)) => {
                    vec![changed(&query, |message| {
                        message.metadata.response_code = code
                    })]
                }
                (Some(_), None) => Vec::new(),
                (None, _) => vec![changed(&query, |message| message.answers.truncate(1))],
            };
            assert_eq!(count_by_udp(options, respond).await, Ok(Some(expected)));
        }
    }

    #[tokio::test]
    async fn an_error_without_the_question_fails_the_query() {
        for code in [ResponseCode::Refused, ResponseCode::FormErr] {
            let header = |query: &[u8]| {
                let query = Message::from_vec(query).unwrap().metadata;
                Message::error_msg(query.id, query.op_code, code)
                    .to_vec()
                    .unwrap()
            };
            let error = count(header).await.unwrap_err();
            assert!(error.ends_with(&code.to_string()), "{error}");
        }
    }

    #[tokio::test]
    async fn the_first_attempt_passes_a_firewall_that_drops_edns() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let options = Options {
            timeout: Duration::from_secs(60),
            ..Options::brief(Some(UNFRAGMENTED_BYTES))
        };
        let asked = tokio::spawn(ask(
            server.local_addr().unwrap(),
            "a.",
            RecordType::A,
            options,
        ));
        for has_edns in [true, false] {
            let mut bytes = Vec::with_capacity(512);
            let (_, client) = server.recv_buf_from(&mut bytes).await.unwrap();
            let mut message = Message::from_vec(&bytes).unwrap();
            assert_eq!(message.edns.is_some(), has_edns);
            if !has_edns {
                message.metadata.message_type = MessageType::Response;
                server
                    .send_to(&message.to_vec().unwrap(), client)
                    .await
                    .unwrap();
            }
        }
        assert_eq!(asked.await.unwrap(), Ok(Some(Vec::new())));
    }
}
