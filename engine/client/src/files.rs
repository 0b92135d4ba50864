//! Reads settings that are given inline or in a file. Each file is read at most once a second.

use crate::cache::Cache;
use ringscrape_model::http_client::{HIDDEN, Secret, Source};
use ringscrape_runtime::task;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// How long a file's contents are cached.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// The file size limit: far more than a bundle of all public CA certificates needs.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A cache of the files that one client reads.
#[derive(Debug, Default)]
pub(crate) struct Files(Cache<Vec<CachedFile>>);

#[derive(Debug)]
struct CachedFile {
    path: PathBuf,
    at: Instant,
    text: Result<SecretBytes, String>,
}

/// A secret that need not be UTF-8.
#[derive(Clone, Default)]
pub(crate) struct SecretBytes(pub(crate) Vec<u8>);

impl SecretBytes {
    /// The secret as text, with invalid UTF-8 replaced. That is fine for PEM and JSON, but not for
    /// a password.
    pub(crate) fn text(&self) -> Secret {
        Secret::new(String::from_utf8_lossy(&self.0))
    }
}

impl std::fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(HIDDEN)
    }
}

impl Files {
    /// Returns the inline value or the file's trimmed contents. Errors name the key and the file.
    pub(crate) async fn text(&self, source: &Source) -> Result<Secret, String> {
        Ok(self.bytes(source).await?.text())
    }

    /// Like [`Files::text`], but keeps bytes that are not UTF-8.
    pub(crate) async fn bytes(&self, source: &Source) -> Result<SecretBytes, String> {
        match source {
            Source::Inline(text) => Ok(SecretBytes(text.expose().into())),
            Source::File { key, path } => self.read_bytes(key, path).await,
        }
    }

    /// Returns the inline value or the file's trimmed contents, and checks that the result is a
    /// valid header value.
    pub(crate) async fn line(&self, source: &Source, key: &str) -> Result<Secret, String> {
        match String::from_utf8(self.bytes(source).await?.0) {
            Ok(text) if http::HeaderValue::from_str(&text).is_ok() => Ok(Secret::new(text)),
            _ => Err(format!(
                "{} cannot be sent: it must be one line of UTF-8 without control characters",
                name_of(source, key)
            )),
        }
    }

    /// Returns the trimmed contents of `path`. `key` is the configuration key to name in errors.
    pub(crate) async fn read(&self, key: &str, path: &Path) -> Result<Secret, String> {
        Ok(self.read_bytes(key, path).await?.text())
    }

    async fn read_bytes(&self, key: &str, path: &Path) -> Result<SecretBytes, String> {
        let text = match self.cached(path) {
            Some(text) => text,
            None => self.read_again(path).await,
        };
        text.map_err(|cause| format!("cannot read `{key}` {}: {cause}", path.display()))
    }

    fn cached(&self, path: &Path) -> Option<Result<SecretBytes, String>> {
        let mut readings = self.0.value();
        readings.retain(|reading| reading.at.elapsed() < READ_INTERVAL);
        let reading = readings.iter().find(|reading| reading.path == path)?;
        Some(reading.text.clone())
    }

    async fn read_again(&self, path: &Path) -> Result<SecretBytes, String> {
        let _renewal = self.0.begin_renewal().await;
        if let Some(text) = self.cached(path) {
            return text;
        }
        let at = Instant::now();
        let owned = path.to_owned();
        let text = task::blocking(move || read(&owned)).await;
        let text = text.unwrap_or_else(|error| Err(io::Error::other(error)));
        let text = text.map_err(|error| error.to_string());
        self.0.value().push(CachedFile {
            path: path.to_owned(),
            at,
            text: text.clone(),
        });
        text
    }
}

/// Returns the trimmed contents of a file. Blocks.
pub(crate) fn read(path: &Path) -> io::Result<SecretBytes> {
    // Opening a FIFO would block until it has a writer.
    if std::os::unix::fs::FileTypeExt::is_fifo(&path.metadata()?.file_type()) {
        return Err(io::Error::other("it is a pipe, which cannot be read again"));
    }
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it has more than {FILE_BYTES_MAX} bytes"
        )));
    }
    let trimmed = str::from_utf8(&bytes).map_or(bytes.trim_ascii(), |text| text.trim().as_bytes());
    Ok(SecretBytes(trimmed.to_vec()))
}

/// Describes a source for messages: its key and path if it is a file, otherwise `inline_key`.
pub(crate) fn name_of(source: &Source, inline_key: &str) -> String {
    match source {
        Source::Inline(_) => format!("`{inline_key}`"),
        Source::File { key, path } => format!("`{key}` {}", path.display()),
    }
}
