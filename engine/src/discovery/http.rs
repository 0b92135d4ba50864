//! An HTTP service that lists target groups -> its groups, asked at intervals.
//!
//! Source: Prometheus discovery/http/http.go. An answer that can't be used keeps the groups of the
//! last one that could.

use super::Counters;
use super::source::Publisher;
use crate::config::HttpSdConfig;
use ringscrape_client::{Client, Request, explain};
use ringscrape_target::groups::{self, Listed};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Largest answer that is read.
const BODY_BYTES_MAX: usize = 256 << 20;
/// The same where the number of targets is bounded: bytes for each of them.
const BODY_BYTES_PER_TARGET: usize = 4 << 10;
/// What is read of an answer that is not 200.
const REFUSAL_BYTES: usize = 1 << 10;
/// An answer of this size is read on the control thread: in less than a millisecond.
const SMALL_BODY_BYTES: usize = 64 << 10;

/// First pause after a failure while there is no list yet; doubled up to the refresh interval.
const RETRY_MIN: Duration = Duration::from_secs(1);

/// Runs until aborted. Runs on: control.
pub(super) async fn run(config: HttpSdConfig, publisher: Publisher, counters: Arc<Counters>) {
    let refresh = Duration::from_millis(config.refresh_interval_ms);
    let client = Client::new(config.http_client.clone(), config.networks.clone());
    let shown = without_credentials(&config.url);
    let mut retry = RETRY_MIN;
    let mut known = None::<Arc<Listed>>;
    let mut ticks = tokio::time::interval(refresh);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks.tick().await;
    loop {
        match ask(&client, &config, &shown, known.clone()).await {
            Ok(listed) => {
                if !known.is_some_and(|known| known.is_as(&listed)) {
                    publisher.publish(listed.groups.clone());
                }
                known = Some(Arc::new(listed));
            }
            Err(cause) => {
                counters.http_failures.fetch_add(1, Relaxed);
                let kept = if known.is_some() {
                    "; the former targets stay"
                } else {
                    ""
                };
                // A query may hold a token.
                let url = shown.split('?').next().unwrap_or_default();
                tracing::warn!(%url, "cannot refresh http_sd: {cause}{kept}");
            }
        }
        if known.is_none() && retry < refresh {
            tokio::time::sleep(retry).await;
            retry *= 2;
        } else {
            ticks.tick().await;
        }
    }
}

/// The body of a good answer.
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
    let (status, mut body) = (response.status, Vec::new());
    if status != 200 {
        // The status counts, also if the rest never comes.
        let _ = tokio::time::timeout(RETRY_MIN, response.read(&mut body, REFUSAL_BYTES)).await;
        let complaint = explain::tls_complaint(status.as_u16(), &String::from_utf8_lossy(&body));
        let advice = client.advice(&response).or(complaint.map(str::to_owned));
        let advice = advice
            .map(|advice| format!(": {advice}"))
            .unwrap_or_default();
        return Err(format!("the answer is {status}, not 200{advice}"));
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
        false => Err(format!("the answer is larger than {bytes_max} bytes")),
    }
}

async fn ask(
    client: &Client,
    config: &HttpSdConfig,
    shown: &str,
    before: Option<Arc<Listed>>,
) -> Result<Listed, String> {
    let timeout = Duration::from_millis(config.refresh_interval_ms);
    let body = tokio::time::timeout(timeout, download(client, config)).await;
    let mut body = body.map_err(|_| "timed out: no whole answer within `refresh_interval`")??;
    let (origin, targets_max) = (shown.to_owned(), config.targets_max);
    let is_small = body.len() <= SMALL_BODY_BYTES;
    let mut reading = move || {
        Listed::read(&mut body, before.as_deref(), |body| {
            let groups = groups::from_json(body, &origin, ("__meta_url", &origin))?;
            let targets: usize = groups.iter().map(|group| group.targets.len()).sum();
            match targets_max {
                Some(most) if targets as u64 > most => Err(format!(
                    "the answer has {targets} targets; at most {most} are allowed"
                )),
                _ => Ok(groups),
            }
        })
    };
    if is_small {
        return reading();
    }
    let read = crate::task::blocking(reading).await;
    read.map_err(|_| "the runtime is shutting down".to_owned())?
}

/// `application/json`, possibly with `charset=utf-8`.
fn is_json(content_type: &str) -> bool {
    let (kind, rest) = content_type.split_once(';').unwrap_or((content_type, ""));
    let charset = rest.trim_start().to_ascii_lowercase();
    kind.eq_ignore_ascii_case("application/json")
        && matches!(charset.as_str(), "" | "charset=utf-8" | "charset=\"utf-8\"")
}

/// The URL without user and password: it becomes a label, and labels are shown.
fn without_credentials(url: &str) -> String {
    match url::Url::parse(url) {
        Ok(mut parsed) if !parsed.username().is_empty() || parsed.password().is_some() => {
            // Both fail only for URLs that can't have a host.
            let _ = parsed.set_username("");
            let _ = parsed.set_password(None);
            parsed.to_string()
        }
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
