//! Serves Prometheus' `/api/v1/status/*`: build information, flags, configuration and reload state.

use crate::configs::without_secrets;
use crate::envelope::{run_blocking, success};
use crate::json::timestamp;
use crate::{Context, ControlRequest, ask};
use axum::extract::State;
use axum::response::Response;
use ringscrape_model::http_client::Secret;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// How the process was started and configured. Times are milliseconds since the Unix epoch.
#[derive(Debug)]
pub struct ProcessStatus {
    /// The name of the host.
    pub host: Arc<str>,
    /// Values by flag name.
    pub flags: BTreeMap<String, String>,
    /// The loaded configuration files, the main one first.
    pub files: Vec<(PathBuf, Arc<Secret>)>,
    /// When the process started.
    pub started_ms: i64,
    /// When the configuration was last loaded successfully.
    pub loaded_ms: i64,
    /// Why the last reload failed, if it did.
    pub reload_error: Option<String>,
}

pub(crate) async fn build_info() -> Response {
    success(&json!({
        "application": "ringscrape",
        "version": env!("CARGO_PKG_VERSION"),
        "revision": ringscrape_runtime::revision::get(),
        "branch": "", "buildUser": "", "buildDate": "", "goVersion": "",
    }))
}

pub(crate) async fn flags(State(context): State<Context>) -> Result<Response, Response> {
    Ok(success(&ask(&context, ControlRequest::Status).await?.flags))
}

pub(crate) async fn runtime_info(State(context): State<Context>) -> Result<Response, Response> {
    let status = ask(&context, ControlRequest::Status).await?;
    Ok(success(&json!({
        "startTime": timestamp(Some(status.started_ms)),
        "CWD": std::env::current_dir().unwrap_or_default().to_string_lossy(),
        "hostname": *status.host,
        "serverTime": timestamp(Some(ringscrape_runtime::clock::now_ms())),
        "reloadConfigSuccess": status.reload_error.is_none(),
        "lastConfigTime": timestamp(Some(status.loaded_ms)),
        "lastReloadError": status.reload_error.unwrap_or_default(),
    })))
}

pub(crate) async fn config(State(context): State<Context>) -> Result<Response, Response> {
    let status = ask(&context, ControlRequest::Status).await?;
    run_blocking(move || {
        let mut files = status.files.iter().map(|(path, text)| {
            // A file that was loaded is always valid YAML.
            let yaml = without_secrets(text.expose()).unwrap_or_default();
            json!({"path": path.to_string_lossy(), "yaml": yaml})
        });
        let mut main = files.next().unwrap_or_default();
        main["scrapeConfigFiles"] = files.collect();
        success(&main)
    })
    .await
}
