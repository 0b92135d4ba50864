//! Sends one DNS query to one name server, over UDP with a fallback to TCP.

use futures_util::future::BoxFuture;
use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
const RESEND_INTERVAL: Duration = Duration::from_millis(333);
/// The largest answer that is read over UDP.
pub(crate) const DATAGRAM_BYTES: u16 = 4096;

/// The records, `None` if the name does not exist, or an error message if the query failed.
pub(crate) type Answer = Result<Option<Vec<RData>>, String>;

/// Queries `server`. `edns_bytes` advertises the largest acceptable UDP response (RFC 6891).
///
/// Boxed, because an `async fn` is compiled again in each crate that awaits it.
pub(crate) fn ask(
    server: SocketAddr,
    name: &str,
    kind: RecordType,
    edns_bytes: Option<u16>,
) -> BoxFuture<'_, Answer> {
    Box::pin(async move {
        let query = question(name, kind, edns_bytes)?;
        let cause = match timeout(SERVER_TIMEOUT, exchange(server, &query)).await {
            Ok(Ok(answer)) => match answer.metadata.response_code {
                ResponseCode::NoError => {
                    let records = answer.answers.into_iter();
                    return Ok(Some(records.map(|record| record.data).collect()));
                }
                ResponseCode::NXDomain => return Ok(None),
                code => code.to_string(),
            },
            Ok(Err(cause)) => cause.to_string(),
            Err(_) => format!("no answer within {SERVER_TIMEOUT:?}"),
        };
        Err(format!("{server}: {cause}"))
    })
}

fn question(name: &str, kind: RecordType, edns_bytes: Option<u16>) -> Result<Message, String> {
    let name = Name::from_ascii(name).or_else(|_| Name::from_utf8(name));
    let name = name.map_err(|cause| cause.to_string())?;
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name, kind));
    if let Some(bytes) = edns_bytes {
        let mut edns = Edns::new();
        edns.set_max_payload(bytes);
        query.set_edns(edns);
    }
    Ok(query)
}

/// Resends the query over UDP until a response arrives. Retries over TCP if the response is
/// truncated or unusable.
async fn exchange(server: SocketAddr, query: &Message) -> io::Result<Message> {
    let sent = query.to_vec().map_err(io::Error::other)?;
    let socket = UdpSocket::bind(if server.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })
    .await?;
    socket.connect(server).await?;
    let mut bytes = loop {
        socket.send(&sent).await?;
        if let Ok(bytes) = timeout(RESEND_INTERVAL, receive(&socket, &sent)).await {
            break bytes?;
        }
    };
    if let Ok(answer) = Message::from_vec(&bytes)
        && !answer.metadata.truncation
        && answer.queries.iter().all(|one| query.queries.contains(one))
    {
        return Ok(answer);
    }
    let mut stream = TcpStream::connect(server).await?;
    stream
        .write_all(&[&(sent.len() as u16).to_be_bytes(), &sent[..]].concat())
        .await?;
    bytes.resize(stream.read_u16().await?.into(), 0);
    stream.read_exact(&mut bytes).await?;
    Message::from_vec(&bytes).map_err(io::Error::other)
}

/// Waits for the response to `query`, recognised by the transaction ID in its first two bytes.
async fn receive(socket: &UdpSocket, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(DATAGRAM_BYTES.into());
    while bytes.get(..2) != query.get(..2) {
        bytes.clear();
        socket.recv_buf(&mut bytes).await?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lost_query_is_sent_again_and_other_answers_are_ignored() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        tokio::spawn(async move {
            server.recv_from(&mut [0; 512]).await.unwrap();
            let mut bytes = Vec::with_capacity(512);
            let (_, client) = server.recv_buf_from(&mut bytes).await.unwrap();
            let query = Message::from_vec(&bytes).unwrap().metadata;
            for (id, code) in [
                (!query.id, ResponseCode::Refused),
                (query.id, ResponseCode::NXDomain),
            ] {
                let answer = Message::error_msg(id, query.op_code, code)
                    .to_vec()
                    .unwrap();
                server.send_to(&answer, client).await.unwrap();
            }
        });
        assert_eq!(
            ask(address, "a.test.", RecordType::SRV, None).await,
            Ok(None)
        );
    }

    #[test]
    fn international_names_are_sent_as_punycode() {
        let query = question("_m._tcp.bücher.test.", RecordType::SRV, None).unwrap();
        assert_eq!(
            query.queries[0].name().to_ascii(),
            "_m._tcp.xn--bcher-kva.test."
        );
    }
}
