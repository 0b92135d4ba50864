//! Runs a TLS handshake: feeds records to rustls one by one, and collects its replies and finally
//! its keys.

use super::traffic::Traffic;
use ringscrape_client::Session;
use ringscrape_client::explain::in_handshake;
use ringscrape_client::rustls::client::UnbufferedClientConnection;
use ringscrape_client::rustls::pki_types::ServerName;
use ringscrape_client::rustls::unbuffered::{ConnectionState, EncodeError};
use ringscrape_client::rustls::{AlertDescription, ClientConfig, Error, InvalidMessage};
use std::sync::Arc;

/// The maximum number of bytes that a server may send during a handshake. rustls accepts up to 64
/// KiB of certificates.
const RECEIVED_BYTES_MAX: usize = 128 << 10;

/// A handshake under way.
pub(super) struct Handshake {
    connection: UnbufferedClientConnection,
    /// The records of an incomplete handshake message, which rustls still needs.
    records: Vec<u8>,
    received_bytes: usize,
    pub(super) session: Option<Arc<Session>>,
}

impl Handshake {
    pub(super) fn begin(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        output: &mut Vec<u8>,
    ) -> Result<Handshake, Error> {
        let mut handshake = Handshake {
            connection: UnbufferedClientConnection::new(config, name)?,
            records: Vec::new(),
            received_bytes: 0,
            session: None,
        };
        handshake.read(&[], output)?;
        Ok(handshake)
    }

    /// Processes one complete record and appends any reply to `output`.
    pub(super) fn read(&mut self, record: &[u8], output: &mut Vec<u8>) -> Result<(), Error> {
        self.received_bytes += record.len();
        if self.received_bytes > RECEIVED_BYTES_MAX {
            return Err(InvalidMessage::HandshakePayloadTooLarge.into());
        }
        self.records.extend_from_slice(record);
        loop {
            match self.step(output) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) => {
                    // Emit the alert that tells the server why the handshake failed.
                    while self.connection.wants_write() && self.step(output) == Ok(true) {}
                    return Err(in_handshake(error, self.received_bytes == record.len()));
                }
            }
        }
    }

    /// Advances rustls by one state. Returns whether it can continue without another record.
    fn step(&mut self, output: &mut Vec<u8>) -> Result<bool, Error> {
        let status = self.connection.process_tls_records(&mut self.records);
        let has_more = match status.state? {
            ConnectionState::EncodeTlsData(mut data) => {
                let start = output.len();
                while let Err(EncodeError::InsufficientSize(size)) =
                    data.encode(&mut output[start..])
                {
                    output.resize(start + size.required_size, 0);
                }
                true
            }
            ConnectionState::TransmitTlsData(data) => {
                data.done();
                true
            }
            ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => false,
            ConnectionState::PeerClosed => {
                return Err(Error::AlertReceived(AlertDescription::CloseNotify));
            }
            _ => return Err(Error::HandshakeNotComplete),
        };
        let discard = status.discard;
        self.records.drain(..discard);
        Ok(has_more)
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.connection.is_handshaking()
    }

    pub(super) fn is_http2(&self) -> bool {
        self.connection.alpn_protocol() == Some(b"h2")
    }

    pub(super) fn into_traffic(self) -> Result<Traffic, Error> {
        if let Some(session) = &self.session {
            session.established(&self.connection);
        }
        let (secrets, connection) = self.connection.dangerous_into_kernel_connection()?;
        Traffic::new(secrets, connection)
    }
}
