//! Decrypts and encrypts the records of an established TLS connection with the keys from rustls.
//!
//! Source: RFC 8446 sections 4.6, 5 and 6; RFC 5246 sections 6.2 and 7.2; `rustls::kernel`.

use super::{HEADER_BYTES, PLAINTEXT_BYTES_MAX};
use ringscrape_client::rustls::client::ClientConnectionData;
use ringscrape_client::rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, Iv, MessageDecrypter, MessageEncrypter, OutboundPlainMessage,
};
use ringscrape_client::rustls::kernel::KernelConnection;
use ringscrape_client::rustls::{
    ConnectionTrafficSecrets, ContentType, Error, ExtractedSecrets, InvalidMessage,
    ProtocolVersion, SupportedCipherSuite,
};
use std::ops::Range;

/// A connection is not reused after sending this many records, half of AES-GCM's limit per key.
const SENT_RECORDS_MAX: u64 = 1 << 23;
/// The maximum number of consecutive records and messages without application data.
const IDLE_RECORDS_MAX: u8 = 64;
/// The maximum size of a post-handshake message.
const MESSAGE_BYTES_MAX: usize = 1 << 16;

const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
const WARNING: u8 = 1;
const CLOSE_NOTIFY: u8 = 0;
const USER_CANCELED: u8 = 90;

/// The keys and sequence numbers of both directions.
pub(super) struct Traffic {
    connection: KernelConnection<ClientConnectionData>,
    decrypter: Box<dyn MessageDecrypter>,
    encrypter: Box<dyn MessageEncrypter>,
    received: u64,
    sent: u64,
    /// The start of a session ticket or key update that continues in the next record.
    message: Vec<u8>,
    idle_records: u8,
    owes_key_update: bool,
    is_tls13: bool,
    is_closed: bool,
}

impl Traffic {
    pub(super) fn new(
        secrets: ExtractedSecrets,
        connection: KernelConnection<ClientConnectionData>,
    ) -> Result<Traffic, Error> {
        let suite = connection.negotiated_cipher_suite();
        Ok(Traffic {
            connection,
            decrypter: decrypter(suite, secrets.rx.1)?,
            encrypter: encrypter(suite, secrets.tx.1)?,
            received: secrets.rx.0,
            sent: secrets.tx.0,
            message: Vec::new(),
            idle_records: 0,
            owes_key_update: false,
            is_tls13: suite.tls13().is_some(),
            is_closed: false,
        })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn is_reusable(&self) -> bool {
        !self.is_closed && self.message.is_empty() && self.sent < SENT_RECORDS_MAX
    }

    /// Decrypts a complete record in place and returns the range of its application data.
    pub(super) fn open(&mut self, record: &mut [u8]) -> Result<Range<usize>, Error> {
        let base = record.as_ptr().addr();
        let (header, payload) = record.split_at_mut(HEADER_BYTES);
        // The TLS 1.3 ciphers authenticate the expected header rather than the received bytes, so
        // check those here.
        if header[1..3] != [3, 3] || (self.is_tls13 && header[0] != 23) {
            return Err(Error::DecryptError);
        }
        let sealed = InboundOpaqueMessage::new(header[0].into(), ProtocolVersion::TLSv1_2, payload);
        let plain = self.decrypter.decrypt(sealed, self.received)?;
        self.received += 1;
        match (plain.typ, plain.payload) {
            (ContentType::Handshake, bytes) => self.read_messages(bytes)?,
            _ if !self.message.is_empty() => return Err(unexpected("record inside a message")),
            (ContentType::ApplicationData, []) => {}
            (ContentType::ApplicationData, bytes) => {
                self.idle_records = 0;
                let start = bytes.as_ptr().addr() - base;
                return Ok(start..start + bytes.len());
            }
            (ContentType::Alert, [_, CLOSE_NOTIFY]) => self.is_closed = true,
            (ContentType::Alert, [WARNING, alert]) if !self.is_tls13 || *alert == USER_CANCELED => {
            }
            (ContentType::Alert, [_, alert]) => return Err(Error::AlertReceived((*alert).into())),
            _ => return Err(unexpected("record")),
        }
        self.count_idle_record()?;
        Ok(0..0)
    }

    fn count_idle_record(&mut self) -> Result<(), Error> {
        if self.idle_records == IDLE_RECORDS_MAX {
            return Err(unexpected("too many records without data"));
        }
        self.idle_records += 1;
        Ok(())
    }

    /// Reads session tickets and key updates.
    fn read_messages(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if !self.is_tls13 {
            return Err(unexpected("renegotiation, which is not supported"));
        }
        let mut messages = std::mem::take(&mut self.message);
        messages.extend_from_slice(bytes);
        let mut rest = &messages[..];
        while let [kind, high, middle, low, after @ ..] = rest {
            let len = u32::from_be_bytes([0, *high, *middle, *low]) as usize;
            if len > MESSAGE_BYTES_MAX {
                return Err(InvalidMessage::HandshakePayloadTooLarge.into());
            }
            let Some((body, after)) = after.split_at_checked(len) else {
                break;
            };
            self.count_idle_record()?;
            match (*kind, body) {
                (NEW_SESSION_TICKET, _) => self.connection.handle_new_session_ticket(body)?,
                (KEY_UPDATE, [requested @ (0 | 1)]) if after.is_empty() => {
                    let (sequence, secrets) = self.connection.update_rx_secret()?;
                    self.decrypter = decrypter(self.connection.negotiated_cipher_suite(), secrets)?;
                    self.received = sequence;
                    self.owes_key_update |= *requested == 1;
                }
                _ => return Err(unexpected("message after the handshake")),
            }
            rest = after;
        }
        self.message = rest.to_vec();
        Ok(())
    }

    pub(super) fn seal(&mut self, plain: &[u8], output: &mut Vec<u8>) -> Result<(), Error> {
        if std::mem::take(&mut self.owes_key_update) {
            self.seal_record(ContentType::Handshake, &[KEY_UPDATE, 0, 0, 1, 0], output)?;
            let (sequence, secrets) = self.connection.update_tx_secret()?;
            self.encrypter = encrypter(self.connection.negotiated_cipher_suite(), secrets)?;
            self.sent = sequence;
        }
        for part in plain.chunks(PLAINTEXT_BYTES_MAX) {
            self.seal_record(ContentType::ApplicationData, part, output)?;
        }
        Ok(())
    }

    pub(super) fn close(&mut self, output: &mut Vec<u8>) -> Result<(), Error> {
        self.seal_record(ContentType::Alert, &[WARNING, CLOSE_NOTIFY], output)
    }

    fn seal_record(
        &mut self,
        typ: ContentType,
        plain: &[u8],
        output: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let message = OutboundPlainMessage {
            typ,
            version: ProtocolVersion::TLSv1_2,
            payload: plain.into(),
        };
        let record = self.encrypter.encrypt(message, self.sent)?.encode();
        self.sent += 1;
        match output.is_empty() {
            true => *output = record,
            false => output.extend_from_slice(&record),
        }
        Ok(())
    }
}

fn unexpected(what: &'static str) -> Error {
    InvalidMessage::UnexpectedMessage(what).into()
}

fn key_and_iv(secrets: ConnectionTrafficSecrets) -> Result<(AeadKey, Iv), Error> {
    match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv }
        | ConnectionTrafficSecrets::Aes256Gcm { key, iv }
        | ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => Ok((key, iv)),
        _ => Err(Error::General("unknown cipher".to_owned())),
    }
}

fn decrypter(
    suite: SupportedCipherSuite,
    secrets: ConnectionTrafficSecrets,
) -> Result<Box<dyn MessageDecrypter>, Error> {
    let (key, iv) = key_and_iv(secrets)?;
    Ok(match suite {
        SupportedCipherSuite::Tls13(suite) => suite.aead_alg.decrypter(key, iv),
        SupportedCipherSuite::Tls12(suite) => {
            let fixed_len = suite.aead_alg.key_block_shape().fixed_iv_len;
            suite.aead_alg.decrypter(key, &iv.as_ref()[..fixed_len])
        }
    })
}

pub(crate) fn encrypter(
    suite: SupportedCipherSuite,
    secrets: ConnectionTrafficSecrets,
) -> Result<Box<dyn MessageEncrypter>, Error> {
    let (key, iv) = key_and_iv(secrets)?;
    Ok(match suite {
        SupportedCipherSuite::Tls13(suite) => suite.aead_alg.encrypter(key, iv),
        SupportedCipherSuite::Tls12(suite) => {
            let fixed_len = suite.aead_alg.key_block_shape().fixed_iv_len;
            let (fixed, explicit) = iv.as_ref().split_at(fixed_len);
            suite.aead_alg.encrypter(key, fixed, explicit)
        }
    })
}
