//! Loads and hot-reloads `--web.config.file`, which sets TLS, response headers and users.

use super::certificates::{self, PemFiles};
use super::passwords::{Passwords, Verdict};
use super::stats::{FiguresNow, ServerStats};
use axum::http::{HeaderName, HeaderValue};
use ringscrape_config::read_web_with_skipped;
use ringscrape_config::text;
use ringscrape_config::web_settings::{Pem, TlsSettings, WebSettings};
use ringscrape_runtime::clock;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tracing::{error, info, warn};

/// How often the files are polled. A change applies only when two polls in a row see it, because a
/// certificate and its key may be replaced one after the other.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// One loaded web configuration.
#[derive(Default)]
pub struct Site {
    /// `None` for plain HTTP.
    pub(super) tls: Option<TlsAcceptor>,
    /// Headers added to every response.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// Password hashes by user name. If empty, no password is required.
    pub users: BTreeMap<String, String>,
    certificate_expires_s: Option<i64>,
    /// The unsupported values of `tls_server_config`.
    skipped: Vec<String>,
}

/// The current web configuration, and the state for reloading it.
pub struct Sites {
    /// The web configuration file. Without one, the server uses plain HTTP and no authentication.
    path: Option<PathBuf>,
    current: watch::Sender<Arc<Site>>,
    polls: Mutex<PollState>,
    pub(super) stats: ServerStats,
    /// The password checker; `None` without a web configuration file.
    passwords: Option<Passwords>,
    push_connections: AtomicUsize,
}

/// A hash of the content of all files.
type Fingerprint = [u8; 32];

struct PollState {
    /// The hash of the files that were last loaded, successfully or not.
    last_loaded: Fingerprint,
    result: Result<(), String>,
    /// The hash of the files at the last poll.
    last_polled: Fingerprint,
}

/// The parsed web configuration and the PEM files that it names.
struct WebFiles {
    settings: WebSettings,
    skipped: Vec<String>,
    pem_files: Option<PemFiles>,
}

impl WebFiles {
    /// Reads the files, with blocking I/O. An error is fingerprinted too, so that it is logged only
    /// once.
    fn new(path: &Path) -> (Result<Self, String>, Fingerprint) {
        let mut digest = Sha256::new();
        let files = Self::read(path, &mut digest).inspect_err(|reason| digest.update(reason));
        (files, digest.finalize().into())
    }

    fn read(path: &Path, digest: &mut Sha256) -> Result<Self, String> {
        let text = text::read_small(path).map_err(|error| {
            format!(
                "cannot read the web configuration {}: {error}",
                path.display()
            )
        })?;
        let mut note = |bytes: &[u8]| {
            digest.update(bytes.len().to_le_bytes());
            digest.update(bytes);
        };
        note(text.as_bytes());
        let (settings, skipped) =
            read_web_with_skipped(path, &text).map_err(|error| error.to_string())?;
        let pem_files = settings.tls.as_ref().map(read_pem_files).transpose()?;
        if let Some(pem_files) = &pem_files {
            note(&pem_files.certificate);
            note(&pem_files.key);
            note(pem_files.client_authorities.as_deref().unwrap_or_default());
        }
        Ok(Self {
            settings,
            skipped,
            pem_files,
        })
    }

    fn into_site(self) -> Result<Site, String> {
        let mut site = Site {
            users: self.settings.users,
            skipped: self.skipped,
            ..Site::default()
        };
        for (name, value) in &self.settings.headers {
            let name = HeaderName::try_from(name).map_err(|error| error.to_string())?;
            let value = HeaderValue::try_from(value).map_err(|error| format!("{name}: {error}"))?;
            site.headers.push((name, value));
        }
        if let (Some(settings), Some(pem_files)) = (&self.settings.tls, &self.pem_files) {
            let (config, own) = certificates::server_config(settings, pem_files)?;
            site.tls = Some(TlsAcceptor::from(Arc::new(config)));
            site.certificate_expires_s = Some(own.expires_s);
        }
        Ok(site)
    }
}

fn read_pem_files(tls: &TlsSettings) -> Result<PemFiles, String> {
    let bytes = |pem: &Pem| match pem {
        Pem::Text(text) => Ok(text.clone().into_bytes()),
        Pem::File(path) => text::read_bytes(path, text::SMALL_BYTES_MAX)
            .map_err(|error| format!("cannot read {}: {error}", path.display())),
    };
    Ok(PemFiles {
        certificate: bytes(&tls.certificate)?,
        key: bytes(&tls.key)?,
        client_authorities: tls.client_authorities.as_ref().map(bytes).transpose()?,
    })
}

impl Site {
    /// Whether connections have TLS.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    fn warn(&self) {
        for value in &self.skipped {
            warn!(value, "tls_server_config: skipping what is not supported");
        }
        if !self.users.is_empty() && !self.has_tls() {
            warn!("basic_auth_users without tls_server_config: passwords are sent in clear text");
        }
        if self
            .certificate_expires_s
            .is_some_and(|ends_s| ends_s < clock::now_ms() / 1_000)
        {
            warn!("the web server's certificate has expired");
        }
    }
}

impl Sites {
    /// Loads the web configuration file, if there is one. Does blocking I/O.
    ///
    /// # Errors
    /// The file, or one that it names, cannot be used.
    pub fn load(path: Option<&Path>) -> Result<Arc<Self>, String> {
        let (site, fingerprint) = match path {
            Some(path) => {
                let (files, fingerprint) = WebFiles::new(path);
                (files?.into_site()?, fingerprint)
            }
            None => (Site::default(), Fingerprint::default()),
        };
        site.warn();
        Ok(Arc::new(Self {
            path: path.map(Path::to_owned),
            current: watch::Sender::new(Arc::new(site)),
            polls: Mutex::new(PollState {
                last_loaded: fingerprint,
                result: Ok(()),
                last_polled: fingerprint,
            }),
            stats: ServerStats::new(clock::now_ms()),
            passwords: path.map(|_| Passwords::start()).transpose()?,
            push_connections: AtomicUsize::new(0),
        }))
    }

    /// Lets each listener accept this many more connections, for the senders of pushes, which keep
    /// theirs open.
    #[doc(hidden)]
    pub fn allow_for_pushes(&self, connections: usize) {
        self.push_connections.store(connections, Ordering::Relaxed);
    }

    pub(super) fn push_connections(&self) -> usize {
        self.push_connections.load(Ordering::Relaxed)
    }

    /// The web configuration in use.
    pub fn current(&self) -> Arc<Site> {
        self.current.borrow().clone()
    }

    /// Subscribes to changes of the web configuration.
    pub(super) fn watch(&self) -> watch::Receiver<Arc<Site>> {
        self.current.subscribe()
    }

    /// Checks a login from the address `from` against the users of `site`.
    pub async fn check(&self, from: IpAddr, site: &Site, name: &str, password: &[u8]) -> Verdict {
        let verdict = match &self.passwords {
            Some(passwords) => passwords.check(from, &site.users, name, password).await,
            None => Verdict::Wrong,
        };
        match verdict {
            Verdict::Right => {}
            Verdict::Wrong => self.note_unauthorized(),
            Verdict::Busy => ServerStats::add(&self.stats.passwords_busy),
        }
        verdict
    }

    /// Counts a request rejected for a missing or wrong password.
    pub fn note_unauthorized(&self) {
        ServerStats::add(&self.stats.passwords_wrong);
    }

    /// A snapshot of the web server's metrics.
    pub fn figures_now(&self) -> FiguresNow {
        let mut now = self.stats.snapshot();
        now.is_loaded = now.is_loaded.filter(|_| self.path.is_some());
        now.certificate_expires_s = self.current.borrow().certificate_expires_s;
        now
    }

    /// Reloads the files at the operator's request. Does blocking I/O.
    ///
    /// # Errors
    /// The files are unreadable or invalid. The previous configuration stays in use.
    pub fn reload(&self) -> Result<(), String> {
        self.reload_if_changed(true)
    }

    /// Polls the files for ever.
    pub async fn follow(self: Arc<Self>) {
        if self.path.is_none() {
            return;
        }
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let sites = self.clone();
            // `reload_if_changed` has already logged and stored its result, so it can be ignored
            // here.
            let _ =
                ringscrape_runtime::task::blocking(move || sites.reload_if_changed(false)).await;
        }
    }

    /// Reloads the files if they changed. If the operator asked for the reload (`is_requested`), a
    /// change applies without waiting for a second poll, and an error is logged even if it was
    /// logged before.
    fn reload_if_changed(&self, is_requested: bool) -> Result<(), String> {
        let Some(path) = &self.path else {
            return Ok(());
        };
        let mut polls = self.polls.lock().unwrap_or_else(PoisonError::into_inner);
        let (files, fingerprint) = WebFiles::new(path);
        let is_new = fingerprint != polls.last_loaded;
        let is_due = is_requested || fingerprint == polls.last_polled;
        polls.last_polled = fingerprint;
        if !is_due || (!is_new && polls.result.is_ok()) || (!is_new && !is_requested) {
            return polls.result.clone();
        }
        let site = files.and_then(WebFiles::into_site);
        polls.last_loaded = fingerprint;
        polls.result = site.map(|site| {
            site.warn();
            self.current.send_replace(Arc::new(site));
            self.stats
                .loaded_ms
                .store(clock::now_ms(), Ordering::Relaxed);
            info!(file = %path.display(), "web configuration and certificates loaded");
        });
        if let Err(reason) = &polls.result {
            error!(
                reason,
                "cannot use the web configuration; the old one stays in force"
            );
        }
        let is_loaded = polls.result.is_ok();
        self.stats.is_loaded.store(is_loaded, Ordering::Relaxed);
        polls.result.clone()
    }
}

/// Validates a `--web.config.file` and the files that it names, and returns a one-line summary.
///
/// # Errors
/// A file is unreadable or invalid.
pub fn check_web_config(path: &Path) -> Result<String, String> {
    let site = WebFiles::new(path).0?.into_site()?;
    let tls = if site.has_tls() { "TLS" } else { "no TLS" };
    Ok(format!(
        "{}: {tls}, {} users, {} headers",
        path.display(),
        site.users.len(),
        site.headers.len()
    ))
}
