//! Simulates proxies and rustls servers in memory, and splits, truncates and damages their output.

use crate::*;
use ringscrape_client::rustls::{HandshakeKind, ServerConfig, ServerConnection};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A message that the proxy expects from the client, and its reply.
pub(super) type Line = (&'static [u8], &'static [u8]);

#[derive(Clone)]
pub(super) enum Layer {
    Tls(Arc<ServerConfig>),
    /// A proxy's scripted exchange of messages before its tunnel opens.
    Dialogue(&'static [Line]),
    Silence,
}

enum Running {
    Tls(Box<ServerConnection>),
    Dialogue(&'static [Line], Vec<u8>),
    Silence,
}

/// Truncates or corrupts the stream that the client receives, at a byte offset.
#[derive(Debug, Clone, Copy)]
pub(super) enum Damage {
    End(usize),
    Flip(usize, u8),
}

#[derive(Default)]
pub(super) struct Peers {
    pub(super) layers: Vec<Layer>,
    pub(super) response: Vec<u8>,
    /// The frames that answer the first request of a connection in HTTP/2.
    pub(super) frames: Vec<u8>,
    /// The sizes of successive reads by the client, used cyclically.
    pub(super) cuts: Vec<usize>,
    pub(super) damage: Option<Damage>,
    pub(super) updates_keys: bool,
    /// Whether the server sends `close_notify` after a response.
    pub(super) closes: bool,
    pub(super) requests: Vec<u8>,
    pub(super) handshakes: Vec<HandshakeKind>,
    pub(super) hellos: usize,
    pub(super) received_bytes: usize,
    pub(super) events: Vec<Event>,
    pub(super) servers: Vec<Server>,
    pub(super) buffer: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Server {
    token: u64,
    layers: Vec<Running>,
    output: Vec<u8>,
    offset: usize,
    was_spoken_to: bool,
}

impl Peers {
    fn tell(&mut self, token: u64) {
        self.events.push(Event {
            token,
            closed: false,
            readable: true,
        });
    }

    fn respond(&mut self, layers: &mut [Running], mut bytes: &[u8]) -> Vec<u8> {
        let mut output = Vec::new();
        match layers {
            _ if bytes.is_empty() => {}
            [] if bytes.starts_with(b"PRI * HTTP/2.0") => output.clone_from(&self.frames),
            [] => {
                self.requests.extend(bytes);
                if self.requests.ends_with(b"\r\n\r\n") {
                    output.clone_from(&self.response);
                }
            }
            [Running::Silence, ..] => {}
            [Running::Dialogue([], _), inner @ ..] => return self.respond(inner, bytes),
            [Running::Dialogue(lines, heard), ..] => {
                heard.extend(bytes);
                if heard == lines[0].0 {
                    heard.clear();
                    output.extend(lines[0].1);
                    *lines = &lines[1..];
                }
            }
            [Running::Tls(tls), inner @ ..] => {
                let mut plain = Vec::new();
                let was_handshaking = tls.is_handshaking();
                while !bytes.is_empty()
                    && tls.read_tls(&mut bytes).is_ok_and(|read| read > 0)
                    && tls.process_new_packets().is_ok()
                {
                    let _ = tls.reader().read_to_end(&mut plain);
                }
                if was_handshaking && !tls.is_handshaking() {
                    self.handshakes.extend(tls.handshake_kind());
                }
                let response = self.respond(inner, &plain);
                tls.set_buffer_limit(None);
                if self.updates_keys && !response.is_empty() {
                    // TLS 1.2 has no key updates.
                    let _ = tls.refresh_traffic_keys();
                }
                tls.writer().write_all(&response).unwrap();
                if self.closes && inner.is_empty() && !response.is_empty() {
                    tls.send_close_notify();
                }
                while tls.wants_write() {
                    tls.write_tls(&mut output).unwrap();
                }
            }
        }
        output
    }
}

impl Driver for Peers {
    type Connection = usize;

    fn connect(&mut self, token: u64, _: SocketAddr) -> Result<usize, OpenError> {
        let start = |layer: &Layer| match layer {
            Layer::Tls(config) => {
                Running::Tls(Box::new(ServerConnection::new(config.clone()).unwrap()))
            }
            Layer::Dialogue(lines) => Running::Dialogue(lines, Vec::new()),
            Layer::Silence => Running::Silence,
        };
        let layers = self.layers.iter().map(start).collect();
        self.servers.push(Server {
            token,
            layers,
            ..Server::default()
        });
        self.tell(token);
        Ok(self.servers.len() - 1)
    }

    fn send(&mut self, connection: &mut usize, bytes: &[u8]) -> io::Result<usize> {
        let server = self.servers.get_mut(*connection);
        let mut server = std::mem::take(server.ok_or(io::Error::from_raw_os_error(libc::EPIPE))?);
        self.hellos += usize::from(!std::mem::replace(&mut server.was_spoken_to, true));
        let taken = &bytes[..bytes.len().min(200)];
        server
            .output
            .extend(self.respond(&mut server.layers, taken));
        self.tell(server.token);
        self.servers[*connection] = server;
        Ok(taken.len())
    }

    fn receive(&mut self, connection: &mut usize) -> io::Result<Received<'_>> {
        let server = &mut self.servers[*connection];
        if server.output.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.cuts.rotate_left(1);
        let mut len = self.cuts[0].min(server.output.len());
        match self.damage {
            Some(Damage::End(at)) => len = len.min(at - server.offset),
            Some(Damage::Flip(at, bits)) if (server.offset..server.offset + len).contains(&at) => {
                server.output[at - server.offset] ^= bits;
            }
            _ => {}
        }
        server.offset += len;
        self.received_bytes += len;
        self.buffer = server.output.drain(..len).collect();
        let token = server.token;
        let is_last = server.output.is_empty();
        let pauses = len.is_multiple_of(2) && !is_last;
        if pauses {
            self.tell(token);
        }
        Ok(Received {
            buffer: &mut self.buffer,
            start: 0,
            end: len,
            arrival_unix_ns: None,
            drained: pauses || is_last,
        })
    }

    fn is_quiet(&mut self, connection: &mut usize) -> bool {
        self.servers[*connection].output.is_empty()
    }

    fn close(&mut self, _: usize) {}

    fn events(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        events.append(&mut self.events);
        Ok(())
    }

    fn wait(&mut self, _: Option<Duration>, _: bool) -> io::Result<()> {
        Ok(())
    }

    fn waker(&self) -> Arc<LoopWaker> {
        LoopWaker::new().expect("a descriptor")
    }

    fn memory_bytes(&self) -> usize {
        0
    }
}
