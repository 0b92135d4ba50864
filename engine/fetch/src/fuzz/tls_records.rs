//! Feeds the TLS record layer with records that a real server, a server that breaks the protocol,
//! or the network has made, and checks that it gives out only what the server has sent as data.

use super::tls_configs::{client_config, server_config, suites};
use crate::FetcherLimits;
use crate::pool::BodyPool;
use crate::tls::{Input, Tls, encrypter};
use ringscrape_client::rustls::crypto::cipher::{MessageEncrypter, OutboundPlainMessage};
use ringscrape_client::rustls::{ClientConfig, ContentType, ProtocolVersion, ServerConnection};
use std::io::{Read, Write};
use std::sync::Arc;

/// The most steps of one input. It is below the number of records without data that a client takes.
const STEPS_MAX: usize = 40;

/// The first byte chooses the cipher suite and whether there is a handshake, the second the size of
/// the client's reads. The rest is steps: a kind, a length and that many bytes.
pub fn tls_records(data: &[u8]) {
    let [choice, read_bytes, steps @ ..] = data else {
        return;
    };
    let suites = suites();
    let suite = suites[usize::from(*choice) % suites.len()];
    let (mut client, hello) = Client::new(1 + usize::from(*read_bytes).pow(2));
    if *choice >= 224 {
        client.receive(steps);
        assert!(!client.tls.is_established() && client.plain.is_empty());
        return;
    }
    let mut server = ServerConnection::new(server_config(suite, None)).expect("BUG: no server");
    server.set_buffer_limit(None);
    let mut to_server = hello;
    while server.is_handshaking() {
        assert!(!to_server.is_empty(), "the handshake is stuck");
        deliver(&mut server, &to_server);
        to_server = client.receive(&flush(&mut server));
    }
    assert!(client.tls.is_established());

    let mut steps = steps_of(steps).peekable();
    let mut sent = Vec::new();
    while let Some((kind, bytes)) = steps.next_if(|(kind, _)| *kind < 4) {
        let data = match kind {
            0 => bytes.to_vec(),
            // Enough for several records of the largest size.
            1 => bytes.repeat(150),
            // TLS 1.2 has no key updates, and refuses this.
            2 => server.refresh_traffic_keys().map_or(vec![0], |()| vec![1]),
            _ => {
                client.ask(&mut server, bytes);
                Vec::new()
            }
        };
        server.writer().write_all(&data).expect("BUG: no buffer");
        sent.extend(data);
        client.receive(&flush(&mut server));
        assert!(!client.has_failed && client.tls.is_reusable());
        assert!(client.plain == sent, "data from a correct server differs");
    }

    let secrets = server.dangerous_extract_secrets().expect("BUG: no secrets");
    let (mut sequence, secrets) = secrets.tx;
    let mut encrypter = encrypter(suite, secrets).expect("BUG: an unknown cipher");
    let mut wire = Vec::new();
    for (kind, bytes) in steps {
        let typ = match kind {
            0..4 => ContentType::ApplicationData,
            4 => ContentType::Handshake,
            5 => ContentType::Alert,
            6 => ContentType::ChangeCipherSpec,
            _ => {
                wire.extend(bytes);
                continue;
            }
        };
        if typ == ContentType::ApplicationData {
            sent.extend(bytes);
        }
        wire.extend(seal(&mut *encrypter, typ, bytes, sequence));
        sequence += 1;
    }
    client.receive(&wire);
    assert!(sent.starts_with(&client.plain), "data that was not sent");
}

fn steps_of(mut data: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let next = move || {
        let [kind, len, rest @ ..] = data else {
            return None;
        };
        let (bytes, rest) = rest.split_at(rest.len().min(usize::from(*len)));
        data = rest;
        Some((kind % 8, bytes))
    };
    std::iter::from_fn(next).take(STEPS_MAX)
}

fn seal(with: &mut dyn MessageEncrypter, typ: ContentType, bytes: &[u8], sequence: u64) -> Vec<u8> {
    let message = OutboundPlainMessage {
        typ,
        version: ProtocolVersion::TLSv1_2,
        payload: bytes.into(),
    };
    let sealed = with.encrypt(message, sequence);
    sealed.expect("BUG: cannot encrypt").encode()
}

fn deliver(server: &mut ServerConnection, mut records: &[u8]) {
    while !records.is_empty() {
        server.read_tls(&mut records).expect("BUG: no buffer");
        let processed = server.process_new_packets();
        processed.expect("BUG: the server refuses the client's records");
    }
}

fn flush(server: &mut ServerConnection) -> Vec<u8> {
    let mut records = Vec::new();
    while server.wants_write() {
        server.write_tls(&mut records).expect("BUG: no buffer");
    }
    records
}

struct Client {
    tls: Tls,
    pool: BodyPool,
    read_bytes: usize,
    plain: Vec<u8>,
    has_failed: bool,
}

impl Client {
    /// Returns the client and its first message.
    fn new(read_bytes: usize) -> (Self, Vec<u8>) {
        let mut config = ClientConfig::clone(&client_config());
        config.enable_secret_extraction = true;
        let name = "h".try_into().expect("BUG: a constant name is invalid");
        let mut hello = Vec::new();
        let tls = Tls::connect(Arc::new(config), name, &mut hello);
        let client = Self {
            tls: tls.expect("BUG: no client"),
            pool: BodyPool::new(FetcherLimits::default()),
            read_bytes,
            plain: Vec::new(),
            has_failed: false,
        };
        (client, hello)
    }

    /// Reads `records` in parts, up to the first error. Returns the client's reply.
    fn receive(&mut self, records: &[u8]) -> Vec<u8> {
        let mut reply = Vec::new();
        for part in records.chunks(self.read_bytes) {
            let mut input = Input {
                borrowed: &mut part.to_vec(),
                owned: Vec::new(),
                range: 0..part.len(),
            };
            if self
                .tls
                .open(&mut input, &mut reply, &mut self.pool)
                .is_err()
            {
                self.has_failed = true;
                break;
            }
            self.plain.extend_from_slice(input.bytes());
        }
        reply
    }

    /// Sends `request`, and checks that the server reads it.
    fn ask(&mut self, server: &mut ServerConnection, request: &[u8]) {
        let mut records = Vec::new();
        let sealed = self.tls.seal(request, &mut records);
        sealed.expect("BUG: cannot encrypt");
        deliver(server, &records);
        let mut read = vec![0; request.len()];
        let result = server.reader().read_exact(&mut read);
        assert!(result.is_ok() && read == request, "the request differs");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_seeds_pass_with_each_suite() {
        let seeds: [&[u8]; 3] = [
            include_bytes!("../../../../tests/fuzz/seeds/tls_records/correct"),
            include_bytes!("../../../../tests/fuzz/seeds/tls_records/messages"),
            include_bytes!("../../../../tests/fuzz/seeds/tls_records/hello"),
        ];
        for seed in seeds {
            for suite in 0..suites().len() as u8 {
                tls_records(&[&[seed[0] + suite], &seed[1..]].concat());
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn only_what_was_sent_is_read(
            start in any::<[u8; 2]>(),
            steps in prop::collection::vec((0..8_u8, prop::collection::vec(0..30_u8, 0..8)), 0..12),
        ) {
            let mut data = start.to_vec();
            for (kind, bytes) in steps {
                data.extend([kind, bytes.len() as u8]);
                data.extend(bytes);
            }
            tls_records(&data);
        }
    }
}
