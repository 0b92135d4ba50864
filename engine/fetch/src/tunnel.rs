//! Asks a proxy for a tunnel to a target, by CONNECT or SOCKS5, and reads its responses.
//!
//! Source: RFC 9110 section 9.3.6, RFC 1928, RFC 1929.

use crate::error::{FetchError, Phase};
use crate::response::{Head, ResponseReader, Step};
use crate::route::Route;
use core::net::IpAddr;
use ringscrape_client::proxy::{Proxy, ProxyKind};
use std::sync::Arc;

const SOCKS5: u8 = 5;
const NO_AUTHENTICATION: u8 = 0;
const PASSWORD: u8 = 2;
const IPV4: u8 = 1;
const NAME: u8 = 3;
const IPV6: u8 = 4;

/// The state of a tunnel negotiation with a proxy.
pub(crate) enum Tunnel {
    Connect(ResponseReader),
    Socks(Socks),
}

/// The client's side of SOCKS5.
pub(crate) struct Socks {
    proxy: Arc<Proxy>,
    destination: (Box<str>, u16),
    expected: ExpectedReply,
    received: Vec<u8>,
}

#[derive(Clone, Copy)]
enum ExpectedReply {
    Method,
    Login,
    Reply,
}

impl Tunnel {
    /// Appends the first message to `output`, if the route has a tunnel.
    pub(crate) fn begin(route: &Route, output: &mut Vec<u8>) -> Option<Tunnel> {
        let (proxy, (host, port)) = route.proxy.as_ref().zip(route.tunnel.as_ref())?;
        if proxy.kind == ProxyKind::Socks5 {
            output.extend_from_slice(match proxy.user {
                Some(_) => &[SOCKS5, 2, NO_AUTHENTICATION, PASSWORD],
                None => &[SOCKS5, 1, NO_AUTHENTICATION],
            });
            return Some(Tunnel::Socks(Socks {
                proxy: proxy.clone(),
                destination: (host.clone(), *port),
                expected: ExpectedReply::Method,
                received: Vec::new(),
            }));
        }
        let authority = match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        output.extend(proxy.connect_request(&authority).expose().bytes());
        Some(Tunnel::Connect(ResponseReader::default()))
    }

    /// Processes bytes from the proxy and appends the next message to `output`. Returns whether the
    /// tunnel is open. No bytes from the target can follow the reply, because the client sends
    /// first.
    pub(crate) fn read(&mut self, bytes: &[u8], output: &mut Vec<u8>) -> Result<bool, FetchError> {
        let reader = match self {
            Tunnel::Socks(socks) => return socks.read(bytes, output).map_err(FetchError::Socks),
            Tunnel::Connect(reader) => reader,
        };
        let mut head = Head::default();
        match reader.step(bytes, &mut 0, &mut head) {
            Err(error) => Err(FetchError::Response {
                error,
                phase: Phase::Proxy,
            }),
            Ok(Step::NeedMore) => Ok(false),
            Ok(_) if (200..300).contains(&head.status) => Ok(true),
            Ok(_) => Err(FetchError::ProxyStatus(head.status)),
        }
    }
}

impl Socks {
    fn read(&mut self, bytes: &[u8], output: &mut Vec<u8>) -> Result<bool, &'static str> {
        self.received.extend_from_slice(bytes);
        self.expected = match (self.expected, &self.received[..]) {
            (_, [] | [_]) => return Ok(false),
            (ExpectedReply::Method, [SOCKS5, NO_AUTHENTICATION])
            | (ExpectedReply::Login, [_, 0]) => {
                self.write_request(output)?;
                ExpectedReply::Reply
            }
            (ExpectedReply::Method, [SOCKS5, method]) => {
                let login = self.proxy.user.as_ref().filter(|_| *method == PASSWORD);
                let (user, password) = login.ok_or(
                    "it requires another authentication method; check the credentials in proxy_url",
                )?;
                output.push(1);
                write_length_prefixed(user.as_bytes(), output)?;
                write_length_prefixed(password.expose().as_bytes(), output)?;
                ExpectedReply::Login
            }
            (ExpectedReply::Login, _) => {
                return Err("it refuses the user and password in proxy_url");
            }
            (ExpectedReply::Reply, [SOCKS5, 0, rest @ ..]) => {
                let address_bytes = match rest {
                    [_, IPV4, ..] => 4,
                    [_, IPV6, ..] => 16,
                    [_, NAME, len, ..] => 1 + usize::from(*len),
                    [] | [_] | [_, NAME] => return Ok(false),
                    _ => return Err("its reply is malformed"),
                };
                return Ok(rest.len() >= 2 + address_bytes + 2);
            }
            (ExpectedReply::Reply, [SOCKS5, code, ..]) => {
                return Err(match code {
                    2 => "its rules do not allow this target; change them, or use no_proxy",
                    3 | 4 | 6 => "it cannot reach the target",
                    5 => "the target refused its connection",
                    _ => "it failed to connect to the target",
                });
            }
            _ => return Err("it speaks another protocol; check scheme and port of proxy_url"),
        };
        self.received.clear();
        Ok(false)
    }

    /// Writes the connect request. As in Go, the proxy resolves names for both `socks5` and
    /// `socks5h`.
    fn write_request(&self, output: &mut Vec<u8>) -> Result<(), &'static str> {
        let (host, port) = &self.destination;
        output.extend([SOCKS5, 1, 0]);
        match host.parse() {
            Ok(IpAddr::V4(ip)) => output.extend([IPV4].into_iter().chain(ip.octets())),
            Ok(IpAddr::V6(ip)) => output.extend([IPV6].into_iter().chain(ip.octets())),
            Err(_) => {
                output.push(NAME);
                write_length_prefixed(host.as_bytes(), output)?;
            }
        }
        output.extend(port.to_be_bytes());
        Ok(())
    }
}

fn write_length_prefixed(bytes: &[u8], output: &mut Vec<u8>) -> Result<(), &'static str> {
    let len = u8::try_from(bytes.len());
    output.push(len.map_err(|_| "host, user and password must each be at most 255 bytes")?);
    output.extend_from_slice(bytes);
    Ok(())
}
