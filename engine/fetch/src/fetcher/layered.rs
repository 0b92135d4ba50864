//! Drives the handshakes of a connection with TLS or a proxy, and sends requests through it.

use super::steps::connection_error;
use super::{Fetcher, TurnOutcome};
use crate::admission::HandshakePermit;
use crate::driver::Driver;
use crate::error::FetchError;
use crate::exchange::{Exchange, Stage};
use crate::response::ResponseError;
use crate::tls::Input;
use std::io;

impl<D: Driver> Fetcher<D> {
    /// Advances the handshakes or sends the request. `None` means that the caller should call again
    /// immediately.
    pub(super) fn send_layered(
        &mut self,
        id: u32,
        exchange: &mut Exchange,
    ) -> Result<Option<TurnOutcome>, FetchError> {
        let entry = &mut self.entries[id as usize];
        let (Some(connection), Some(route)) = (&mut entry.connection, exchange.request.route())
        else {
            exchange.stage = Stage::Connecting;
            return Ok(None);
        };
        let channel = entry.channel.get_or_insert_default();
        if channel.route().is_none() {
            if exchange.permit == HandshakePermit::None {
                exchange.permit = HandshakePermit::Waiting;
                self.handshake_limiter.enqueue(id);
            }
            if exchange.permit == HandshakePermit::Waiting {
                return Ok(Some(TurnOutcome::Wait));
            }
            channel.begin(route, exchange.started.monotonic_ns, &mut self.pool)?;
        }
        // The request goes out together with the end of the handshake.
        if channel.is_ready() && !std::mem::replace(&mut exchange.is_request_queued, true) {
            self.handshake_limiter.release(id, &mut exchange.permit);
            exchange.request.write(&mut self.request);
            channel.queue_request(&self.request)?;
        }
        while !channel.output.is_empty() {
            match self.driver.send(connection, &channel.output) {
                Ok(sent) => channel.output = channel.output[sent..].to_vec(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Some(TurnOutcome::Wait));
                }
                Err(error) => return self.send_failed(id, exchange, &error).map(|()| None),
            }
            self.activity += u64::from(exchange.stage == Stage::Connecting);
            exchange.stage = match channel.is_ready() {
                true => Stage::Sending(0),
                false => Stage::Handshaking(channel.phase()),
            };
        }
        if channel.is_ready() {
            exchange.stage = Stage::Receiving;
            return Ok(None);
        }
        if self.pool.budget == 0 {
            return Ok(Some(TurnOutcome::Again));
        }
        let phase = channel.phase();
        let received = match self.driver.receive(connection) {
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Ok(Some(TurnOutcome::Wait));
            }
            Err(error) => return Err(connection_error(entry.address.get(), &error, exchange)),
        };
        let range = received.start..received.end;
        let has_ended = range.is_empty();
        exchange.note_received(range.len(), received.arrival_unix_ns);
        let mut input = Input {
            borrowed: received.buffer,
            owned: Vec::new(),
            range,
        };
        channel.decrypt(&mut input, exchange.started.monotonic_ns, &mut self.pool)?;
        if channel.is_ready() {
            // A server may send response bytes before it has received the request.
            exchange.pending.extend_from_slice(input.bytes());
        } else if has_ended || channel.is_closed() {
            let error = ResponseError::NoResponse;
            return Err(FetchError::Response { error, phase });
        }
        self.pool.return_buffer(input.owned);
        Ok(None)
    }

    /// Starts waiting TLS and proxy handshakes, as far as the limit on concurrent handshakes
    /// allows.
    pub(super) fn admit(&mut self, now_ns: u64) {
        while let Some(id) = self
            .handshake_limiter
            .grant(self.limits.handshakes_max, now_ns)
        {
            if let Some(exchange) = &mut self.entries[id as usize].exchange {
                exchange.permit = HandshakePermit::Granted;
                self.enqueue(id);
            }
        }
    }
}
