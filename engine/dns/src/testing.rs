//! Scripted name servers for this crate's tests.

use crate::query::Options;
use crate::servers::Servers;
use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::{RData, Record, RecordType};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// What a name server does with a query.
pub(crate) enum Reply {
    /// An address and its TTL in seconds.
    Address(&'static str, u32),
    NoRecords,
    /// No records, from a server that neither has authority nor recurses.
    Referral,
    NoSuchName,
    Failure,
    Silence,
}

/// Starts a name server that ends with the runtime.
pub(crate) fn name_server(
    script: impl Fn(&str, RecordType) -> Reply + Send + 'static,
) -> SocketAddr {
    slow_name_server(Duration::ZERO, script)
}

/// Starts a name server that takes `delay` for each response.
pub(crate) fn slow_name_server(
    delay: Duration,
    script: impl Fn(&str, RecordType) -> Reply + Send + 'static,
) -> SocketAddr {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("loopback has a free port");
    socket.set_nonblocking(true).expect("it is a socket");
    let address = socket.local_addr().expect("it is bound");
    let socket = tokio::net::UdpSocket::from_std(socket).expect("there is a runtime");
    tokio::spawn(async move {
        let mut bytes = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut bytes).await {
            let query = Message::from_vec(&bytes[..length]).expect("the query is valid");
            let name = query.queries[0].name().clone();
            let kind = query.queries[0].query_type();
            let mut response = query.into_response();
            response.metadata.recursion_available = true;
            match script(&name.to_ascii(), kind) {
                Reply::Address(text, ttl) => {
                    let address: IpAddr = text.parse().expect("it is an address");
                    response.add_answer(Record::from_rdata(name, ttl, RData::from(address)));
                }
                Reply::NoRecords => {}
                Reply::Referral => response.metadata.recursion_available = false,
                Reply::NoSuchName => response.metadata.response_code = ResponseCode::NXDomain,
                Reply::Failure => response.metadata.response_code = ResponseCode::ServFail,
                Reply::Silence => continue,
            }
            let response = response.to_vec().expect("the response is valid");
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let _ = socket.send_to(&response, client).await;
        }
    });
    address
}

/// These servers, with one attempt of the usual length.
pub(crate) fn servers(addresses: &[SocketAddr]) -> Servers {
    let options = Options {
        timeout: Duration::from_secs(5),
        refuses_referrals: true,
        ..Options::brief(None)
    };
    Servers::new(addresses.iter().copied(), options)
}
