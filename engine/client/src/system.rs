//! Reads the system's authorities from where Go reads them: one bundle, and all files of some
//! folders.

use crate::verify::Authorities;
use crate::{files, pem};
use ringscrape_runtime::task;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::OnceCell;

/// The folders that count unless `SSL_CERT_DIR` names others.
const FOLDERS: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// Returns the system's authorities, which are loaded once per process.
pub(crate) async fn authorities() -> Result<Arc<Authorities>, String> {
    static SYSTEM: OnceCell<Arc<Authorities>> = OnceCell::const_new();
    let load = async || {
        task::blocking(load)
            .await
            .map_err(|error| error.to_string())?
    };
    SYSTEM.get_or_try_init(load).await.cloned()
}

fn load() -> Result<Arc<Authorities>, String> {
    let bundle = pem::system_authorities();
    let mut text = match &bundle {
        Ok(path) => read_bundle(path)?,
        Err(_) => Vec::new(),
    };
    for path in files_in_folders() {
        // The folders also hold other folders, and keys that only their owners may read.
        if Ok(&path) != bundle.as_ref()
            && let Ok(more) = files::read(&path)
        {
            text.push(b'\n');
            text.extend(more.0);
        }
    }
    Authorities::new(&text).or_else(|cause| Err(format!("{}: {cause}", bundle?.display())))
}

/// Reads the CA bundle. Unlike in Go, an unreadable bundle is an error, so that a file that appears
/// a moment later is still loaded.
fn read_bundle(path: &Path) -> Result<Vec<u8>, String> {
    let text = files::read(path).map(|text| text.0);
    text.map_err(|cause| format!("cannot read `SSL_CERT_FILE` {}: {cause}", path.display()))
}

fn files_in_folders() -> Vec<PathBuf> {
    let named = std::env::var_os("SSL_CERT_DIR").filter(|list| !list.is_empty());
    let list = named.unwrap_or_else(|| FOLDERS.into());
    let folders = std::env::split_paths(&list).filter_map(|folder| folder.read_dir().ok());
    let paths = folders.flatten().flatten().map(|entry| entry.path());
    // `openssl rehash` gives each file a second name in its folder.
    let is_alias = |path: &Path| path.read_link().is_ok_and(|to| to.iter().count() == 1);
    paths.filter(|path| !is_alias(path)).collect()
}
