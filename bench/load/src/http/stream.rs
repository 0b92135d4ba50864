//! Reads and writes an accepted socket, through TLS if the client begins with a handshake.

use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

use tokio_rustls::rustls::{ServerConfig, ServerConnection};

use crate::sys;

/// The first byte of a TLS handshake. No HTTP request starts with it.
const HANDSHAKE_RECORD: u8 = 22;

/// A non-blocking connection.
pub(crate) struct Stream {
    pub(crate) socket: TcpStream,
    /// The TLS settings, kept until the first byte shows whether the client uses TLS.
    offered: Option<Arc<ServerConfig>>,
    tls: Option<Box<ServerConnection>>,
}

impl Stream {
    pub(crate) fn new(socket: TcpStream, offered: Option<Arc<ServerConfig>>) -> Stream {
        Stream {
            socket,
            offered,
            tls: None,
        }
    }

    /// Like [`sys::receive`], but decrypts the data on a TLS connection.
    pub(crate) fn receive(&mut self, buffer: &mut [u8]) -> io::Result<(usize, Option<u64>)> {
        let (length, stamp) = sys::receive(&self.socket, buffer)?;
        let mut received = &buffer[..length];
        if let Some(config) = self.offered.take()
            && received.first() == Some(&HANDSHAKE_RECORD)
        {
            self.tls = Some(Box::new(
                ServerConnection::new(config).map_err(io::Error::other)?,
            ));
        }
        let Some(tls) = self.tls.as_mut().filter(|_| length > 0) else {
            return Ok((length, stamp));
        };
        while !received.is_empty() && tls.read_tls(&mut received)? > 0 {
            tls.process_new_packets().map_err(io::Error::other)?;
        }
        let read = tls.reader().read(buffer);
        // This cannot block, because the handshake fits into the empty send buffer.
        self.flush().map_err(io::Error::other)?;
        Ok((read?, stamp))
    }

    /// Writes as much of `parts` as possible. With TLS, the data is buffered until
    /// [`Stream::flush`].
    pub(crate) fn write(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush()?;
        match &mut self.tls {
            Some(tls) => tls.writer().write_vectored(parts),
            None => self.socket.write_vectored(parts),
        }
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            tls.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}
