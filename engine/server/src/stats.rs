//! Counters of the web server's connections, handshakes and refused requests, for `/metrics`.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

/// The web server's counters for `/metrics`.
#[derive(Debug, Default)]
pub(super) struct ServerStats {
    pub(super) connections: AtomicU64,
    pub(super) evicted: AtomicU64,
    pub(super) handshakes: AtomicU64,
    pub(super) handshakes_refused: AtomicU64,
    pub(super) handshakes_timed_out: AtomicU64,
    pub(super) handshakes_plain: AtomicU64,
    pub(super) is_loaded: AtomicBool,
    pub(super) loaded_ms: AtomicI64,
    pub(super) passwords_wrong: AtomicU64,
    pub(super) passwords_busy: AtomicU64,
}

/// A snapshot of the web server's metrics.
#[derive(Debug, Clone, Default)]
pub struct FiguresNow {
    /// The number of open connections.
    pub connections: u64,
    /// The number of waiting connections closed to make space for new ones.
    pub evicted: u64,
    /// Handshakes by result.
    pub handshakes: [(&'static str, u64); 4],
    /// Refused requests by cause.
    pub unauthorized: [(&'static str, u64); 2],
    /// Whether the last load of the web configuration succeeded; `None` if there is no such file.
    pub is_loaded: Option<bool>,
    /// When the configuration in use was loaded.
    pub loaded_ms: i64,
    /// When the server's certificate expires, in Unix seconds; `None` without TLS.
    pub certificate_expires_s: Option<i64>,
}

impl ServerStats {
    pub(super) fn new(now_ms: i64) -> Self {
        Self {
            is_loaded: AtomicBool::new(true),
            loaded_ms: AtomicI64::new(now_ms),
            ..Self::default()
        }
    }

    pub(super) fn add(count: &AtomicU64) {
        count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn snapshot(&self) -> FiguresNow {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        FiguresNow {
            connections: read(&self.connections),
            evicted: read(&self.evicted),
            handshakes: [
                ("ok", read(&self.handshakes)),
                ("refused", read(&self.handshakes_refused)),
                ("timeout", read(&self.handshakes_timed_out)),
                ("plain", read(&self.handshakes_plain)),
            ],
            unauthorized: [
                ("wrong", read(&self.passwords_wrong)),
                ("busy", read(&self.passwords_busy)),
            ],
            is_loaded: Some(self.is_loaded.load(Ordering::Relaxed)),
            loaded_ms: self.loaded_ms.load(Ordering::Relaxed),
            certificate_expires_s: None,
        }
    }
}
