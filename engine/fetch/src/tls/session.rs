//! Keeps one target's last TLS session, and begins handshakes that resume it.

use super::Tls;
use crate::route::TlsPeer;
use ringscrape_client::Session;
use ringscrape_client::rustls::{ClientConfig, Error};
use std::sync::Arc;

/// A target's resumable TLS session with one server.
#[derive(Default)]
pub(crate) struct LastSession {
    peer: Option<TlsPeer>,
    session: Option<Arc<Session>>,
}

impl LastSession {
    /// Begins a handshake with `peer`, whose first message is appended to `output`.
    pub(crate) fn connect(
        &mut self,
        peer: &TlsPeer,
        offers_http2: bool,
        now_ns: u64,
        output: &mut Vec<u8>,
    ) -> Result<Tls, Error> {
        if self.peer.as_ref() != Some(peer) {
            self.peer = Some(peer.clone());
            self.session = None;
        }
        let mut config = ClientConfig::clone(&peer.config);
        config.enable_secret_extraction = true;
        // Most servers would choose HTTP/2 if they could.
        if !offers_http2 && peer.allows_http2() {
            config.alpn_protocols.clear();
        }
        let session = Session::resume(&mut self.session, &mut config, now_ns);
        let mut tls = Tls::connect(Arc::new(config), peer.name.clone(), output)?;
        if let Some(handshake) = &mut tls.handshake {
            handshake.session = Some(session);
        }
        Ok(tls)
    }
}
