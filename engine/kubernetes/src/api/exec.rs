//! Runs the `exec` credential plugin of a kubeconfig and parses the credentials that it prints.
//!
//! Source: kubernetes.io/docs/reference/config-api/client-authentication.v1.

use super::inline;
use ringscrape_discovery::prelude::{Duration, HttpClientConfig, Json, Value, json};
use ringscrape_model::http_client::Auth;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

const TIMEOUT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const LIFETIME_MAX: Duration = Duration::from_secs(3600);

/// Runs the plugin, stores the credentials in `http`, and returns how long they may be used.
pub(super) async fn run(
    exec: &Value,
    cluster: Value,
    folder: &Path,
    http: &mut HttpClientConfig,
) -> Result<Duration, String> {
    let program = exec.text("command");
    let mut command = match program.contains('/') {
        true => Command::new(folder.join(program)),
        false => Command::new(program),
    };
    command.args(exec.texts("args"));
    for variable in exec.items("env") {
        command.env(variable.text("name"), variable.text("value"));
    }
    let spec = json!({"interactive": false, "cluster": cluster});
    let info = json!({"apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": spec});
    command.env("KUBERNETES_EXEC_INFO", info.to_string());
    let output = tokio::time::timeout(TIMEOUT, output(command))
        .await
        .map_err(|_| format!("the plugin did not exit within {TIMEOUT:?}"))?
        .map_err(|cause| cause.to_string())?;
    let status = &serde_json::from_slice::<Value>(&output).unwrap_or_default()["status"];
    let [token, certificate, key] =
        ["token", "clientCertificateData", "clientKeyData"].map(|key| inline(status.text(key)));
    http.auth = token.map(Auth::bearer);
    http.tls.identity = certificate.zip(key);
    if http.auth.is_none() && http.tls.identity.is_none() {
        return Err("it printed no ExecCredential with a token or a certificate".into());
    }
    let expiry = humantime::parse_rfc3339(&status.text("expirationTimestamp"));
    let left = expiry.map_or(LIFETIME_MAX, |at| {
        at.duration_since(SystemTime::now()).unwrap_or_default()
    });
    Ok(left
        .mul_f32(0.9)
        .clamp(Duration::from_secs(1), LIFETIME_MAX))
}

/// Runs `command` and returns its stdout. Its stderr is passed through, as kubectl does.
async fn output(mut command: Command) -> io::Result<Vec<u8>> {
    let mut child = KillOnDrop(
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?,
    );
    let mut output = Vec::new();
    if let Some(stdout) = child.0.stdout.take() {
        let stdout = pipe::Receiver::from_owned_fd(OwnedFd::from(stdout))?;
        stdout
            .take(OUTPUT_BYTES_MAX)
            .read_to_end(&mut output)
            .await?;
    }
    loop {
        match child.0.try_wait()? {
            Some(status) if status.success() => return Ok(output),
            Some(status) => return Err(io::Error::other(status.to_string())),
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if self.0.kill().is_ok() {
            let _ = self.0.wait();
        }
    }
}
