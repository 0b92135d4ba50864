//! Turns the bytes of a TLS connection into plaintext and back, without a socket.
//!
//! rustls does the handshake and then hands over its keys, because its own connections copy every
//! record and keep buffers. After that, records are decrypted in the receive buffer with rustls'
//! ciphers. Only a record that arrives in parts is copied.

mod handshake;
mod session;
mod traffic;

pub(crate) use session::LastSession;
pub(crate) use traffic::encrypter;

use crate::pool::BodyPool;
use handshake::Handshake;
use ringscrape_client::rustls::pki_types::ServerName;
use ringscrape_client::rustls::{ClientConfig, Error, InvalidMessage};
use std::ops::Range;
use std::sync::Arc;
use traffic::Traffic;

/// The size of a TLS record header: type, version and length.
const HEADER_BYTES: usize = 5;
/// The maximum plaintext size of a record (RFC 8446, 5.1).
const PLAINTEXT_BYTES_MAX: usize = 1 << 14;
/// The maximum size of a record after its header (RFC 5246, 6.2.3).
const PAYLOAD_BYTES_MAX: usize = PLAINTEXT_BYTES_MAX + 2048;

/// Received bytes while they pass through the TLS and proxy layers of a connection.
pub(crate) struct Input<'a> {
    /// The I/O driver's receive buffer.
    pub(crate) borrowed: &'a mut [u8],
    /// A buffer from the pool. If it is not empty, it holds the bytes instead of `lent`.
    pub(crate) owned: Vec<u8>,
    /// Where the bytes are within the buffer that holds them. The space before this range may be
    /// overwritten.
    pub(crate) range: Range<usize>,
}

impl Input<'_> {
    pub(crate) fn buffer(&mut self) -> &mut [u8] {
        match self.owned.is_empty() {
            true => self.borrowed,
            false => &mut self.owned,
        }
    }

    pub(crate) fn bytes(&mut self) -> &[u8] {
        let range = self.range.clone();
        &self.buffer()[range]
    }
}

/// The client's side of one TLS connection. After an error it is of no further use.
pub(crate) struct Tls {
    handshake: Option<Box<Handshake>>,
    traffic: Option<Box<Traffic>>,
    /// The beginning of a record whose end has not arrived.
    partial: Vec<u8>,
    /// Whether the server has chosen HTTP/2.
    pub(crate) is_http2: bool,
}

impl Tls {
    /// Begins a handshake, whose first message is appended to `output`.
    pub(crate) fn connect(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        output: &mut Vec<u8>,
    ) -> Result<Tls, Error> {
        Ok(Tls {
            handshake: Some(Box::new(Handshake::begin(config, name, output)?)),
            traffic: None,
            partial: Vec::new(),
            is_http2: false,
        })
    }

    pub(crate) fn is_established(&self) -> bool {
        self.traffic.is_some()
    }

    /// Whether the server has sent `close_notify`.
    pub(crate) fn is_closed(&self) -> bool {
        self.traffic
            .as_ref()
            .is_some_and(|traffic| traffic.is_closed())
    }

    /// Whether the connection can serve another request. If so, it holds no buffer.
    pub(crate) fn is_reusable(&self) -> bool {
        self.partial.is_empty()
            && self
                .traffic
                .as_ref()
                .is_some_and(|traffic| traffic.is_reusable())
    }

    pub(crate) fn is_inside_record(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Replaces `input` with the plaintext of the records that it completes. Handshake replies, or
    /// the alert of a failed handshake, are appended to `output`.
    pub(crate) fn open(
        &mut self,
        input: &mut Input<'_>,
        output: &mut Vec<u8>,
        pool: &mut BodyPool,
    ) -> Result<(), Error> {
        if !self.partial.is_empty() {
            self.partial.extend_from_slice(input.bytes());
            if whole_record(&self.partial)?.is_none() {
                input.range.end = input.range.start;
                return Ok(());
            }
            let joined = std::mem::take(&mut self.partial);
            input.range = 0..joined.len();
            pool.return_buffer(std::mem::replace(&mut input.owned, joined));
        }
        let Range { mut start, end } = input.range;
        let buffer = input.buffer();
        let mut plain = start..start;
        while start < end && !self.is_closed() {
            let Some(len) = whole_record(&buffer[start..end])? else {
                self.partial = pool.take_buffer();
                self.partial.extend_from_slice(&buffer[start..end]);
                break;
            };
            let opened = self.open_record(&mut buffer[start..start + len], output)?;
            let opened = start + opened.start..start + opened.end;
            if plain.is_empty() {
                plain = opened;
            } else {
                buffer.copy_within(opened.clone(), plain.end);
                plain.end += opened.len();
            }
            start += len;
        }
        input.range = plain;
        Ok(())
    }

    /// Processes one record and returns the range of its application data within `record`.
    fn open_record(
        &mut self,
        record: &mut [u8],
        output: &mut Vec<u8>,
    ) -> Result<Range<usize>, Error> {
        let Some(mut handshake) = self.handshake.take() else {
            return self.traffic()?.open(record);
        };
        handshake.read(record, output)?;
        self.is_http2 = handshake.is_http2();
        match handshake.is_complete() {
            true => self.traffic = Some(Box::new(handshake.into_traffic()?)),
            false => self.handshake = Some(handshake),
        }
        Ok(0..0)
    }

    /// Encrypts `plain` and appends the records to `output`.
    pub(crate) fn seal(&mut self, plain: &[u8], output: &mut Vec<u8>) -> Result<(), Error> {
        self.traffic()?.seal(plain, output)
    }

    /// Appends `close_notify` to `output`.
    pub(crate) fn close(&mut self, output: &mut Vec<u8>) -> Result<(), Error> {
        self.traffic()?.close(output)
    }

    fn traffic(&mut self) -> Result<&mut Traffic, Error> {
        match &mut self.traffic {
            Some(traffic) => Ok(traffic),
            None => Err(Error::HandshakeNotComplete),
        }
    }
}

/// The length of the first record in `bytes`, or `None` if it is incomplete.
fn whole_record(bytes: &[u8]) -> Result<Option<usize>, Error> {
    match *bytes {
        [0..=19 | 24..=255, ..] => Err(InvalidMessage::InvalidContentType.into()),
        [_, _, _, high, low, ..] => match usize::from(u16::from_be_bytes([high, low])) {
            len if len > PAYLOAD_BYTES_MAX => Err(Error::PeerSentOversizedRecord),
            len => Ok(Some(HEADER_BYTES + len).filter(|len| *len <= bytes.len())),
        },
        _ => Ok(None),
    }
}
