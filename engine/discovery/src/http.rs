//! HTTP discovery (`http_sd_configs`): polls a URL for a list of target groups.
//!
//! Source: Prometheus discovery/http/http.go. After a failed request or an invalid response, the
//! previous groups stay in use.

use crate::cell::{SourceCell, count_targets};
use crate::error::Error;
use crate::schedule::Schedule;
use ringscrape_client::credentials::user_of;
use ringscrape_client::{Client, Request, explain};
use ringscrape_config::HttpSdConfig;
use ringscrape_model::http_client::without_user;
use ringscrape_target::groups::{self, ParsedGroups};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The size limit for a response body.
const BODY_BYTES_MAX: usize = 256 << 20;
/// If the number of targets is limited, the body size is limited to this many bytes per target.
const BODY_BYTES_PER_TARGET: usize = 4 << 10;
/// How much of the body of a non-200 response is read.
const ERROR_BODY_BYTES_MAX: usize = 1 << 10;
/// Bodies up to this size are parsed on the control thread, which takes less than a millisecond.
const SMALL_BODY_BYTES: usize = 64 << 10;
/// The timeout for reading the body of a non-200 response.
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// Polls the URL of one `http_sd_configs` entry until the task is aborted.
pub(crate) async fn run(config: HttpSdConfig, cell: Arc<SourceCell>) {
    let refresh = Duration::from_millis(config.refresh_interval_ms);
    let client = Client::new(config.http_client.clone(), config.networks.clone());
    let shown = without_credentials(&config.url);
    let mut known = None::<Arc<ParsedGroups>>;
    let mut schedule = Schedule::default();
    loop {
        let began = Instant::now();
        let error = match fetch_groups(&client, &config, &shown, known.clone()).await {
            Ok(parsed) => {
                cell.publish(parsed.groups.clone());
                known = Some(Arc::new(parsed));
                None
            }
            Err(cause) => {
                cell.counters.http_failures.fetch_add(1, Relaxed);
                Some(Error::from(cause))
            }
        };
        cell.record_refresh(began.elapsed(), error.as_ref());
        schedule.advance(refresh, began.elapsed(), error.as_ref());
        tokio::time::sleep(schedule.pause).await;
    }
}

/// Fetches the response body. Fails unless the status is 200 and the content type is JSON.
async fn download(client: &Client, config: &HttpSdConfig) -> Result<Vec<u8>, String> {
    let seconds = config.refresh_interval_ms as f64 / 1000.0;
    let mut request = Request::get(&config.url)?;
    request.add("Accept", "application/json", false)?;
    request.add(
        "X-Prometheus-Refresh-Interval-Seconds",
        &seconds.to_string(),
        false,
    )?;
    let mut response = client
        .send(request)
        .await
        .map_err(|failure| failure.message)?;
    let status = response.status;
    let mut body = Vec::new();
    if status != 200 {
        // Report the status even if the body never arrives.
        let _ = tokio::time::timeout(
            ERROR_BODY_TIMEOUT,
            response.read(&mut body, ERROR_BODY_BYTES_MAX),
        )
        .await;
        let complaint = explain::tls_complaint(status.as_u16(), &String::from_utf8_lossy(&body));
        let advice = client.advice(&response).or(complaint.map(str::to_owned));
        let advice = advice
            .map(|advice| format!(": {advice}"))
            .unwrap_or_default();
        return Err(format!("the response is {status}, not 200{advice}"));
    }
    let content_type = response.header("content-type").unwrap_or_default();
    if !is_json(content_type) {
        return Err(format!(
            "the Content-Type is {content_type:?}, not application/json"
        ));
    }
    let bytes_max = config.targets_max.map_or(BODY_BYTES_MAX, |targets_max| {
        let targets_max = usize::try_from(targets_max).unwrap_or(usize::MAX);
        let bytes = targets_max.saturating_mul(BODY_BYTES_PER_TARGET);
        bytes.clamp(BODY_BYTES_PER_TARGET * 16, BODY_BYTES_MAX)
    });
    match response.read(&mut body, bytes_max).await? {
        true => Ok(body),
        false => Err(format!("the response is larger than {bytes_max} bytes")),
    }
}

async fn fetch_groups(
    client: &Client,
    config: &HttpSdConfig,
    shown: &str,
    before: Option<Arc<ParsedGroups>>,
) -> Result<ParsedGroups, String> {
    let timeout = Duration::from_millis(config.refresh_interval_ms);
    let body = tokio::time::timeout(timeout, download(client, config)).await;
    let mut body =
        body.map_err(|_| "timed out: no complete response within `refresh_interval`")??;
    let origin = shown.to_owned();
    let targets_max = config.targets_max;
    let is_small = body.len() <= SMALL_BODY_BYTES;
    let mut reading = move || {
        ParsedGroups::read(&mut body, before.as_deref(), |body| {
            let extra = ("__meta_url", origin.as_str());
            let groups = groups::from_json_after(before.as_deref(), body, &origin, extra)?;
            let targets = count_targets(&groups);
            match targets_max {
                Some(most) if targets as u64 > most => Err(format!(
                    "the response has {targets} targets; at most {most} are allowed"
                )),
                _ => Ok(groups),
            }
        })
    };
    if is_small {
        return reading();
    }
    let read = ringscrape_runtime::task::blocking(reading).await;
    read.map_err(|_| "the runtime is shutting down".to_owned())?
}

/// Whether the content type is `application/json`, optionally with `charset=utf-8`.
fn is_json(content_type: &str) -> bool {
    let (kind, rest) = content_type.split_once(';').unwrap_or((content_type, ""));
    let charset = rest.trim_start().to_ascii_lowercase();
    kind.eq_ignore_ascii_case("application/json")
        && matches!(charset.as_str(), "" | "charset=utf-8" | "charset=\"utf-8\"")
}

/// Removes user and password from the URL, because it becomes the visible label `__meta_url`.
fn without_credentials(url: &str) -> String {
    match url::Url::parse(url) {
        Ok(url) if user_of(&url).is_some() => without_user(url).into(),
        _ => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_json_is_read() {
        for (content_type, expected) in [
            ("application/json", true),
            ("Application/JSON; charset=UTF-8", true),
            ("application/json;charset=\"utf-8\"", true),
            ("application/json; charset=latin1", false),
            ("text/plain", false),
            ("application/jsonx", false),
            ("", false),
        ] {
            assert_eq!(is_json(content_type), expected, "{content_type}");
        }
    }

    #[test]
    fn credentials_are_not_shown() {
        assert_eq!(without_credentials("http://h:80/x"), "http://h:80/x");
        assert_eq!(without_credentials("http://u:p@h/x?y"), "http://h/x?y");
        assert_eq!(without_credentials("http://u@h/x"), "http://h/x");
    }
}
