//! Client for a node's configuration API: lists and changes the stored configurations.

use crate::http::{AccessArguments, Failure, Http, describe_status, read_token};
use http::Method;
use ringscrape_api::configs::{BatchRequest, BatchView, ConfigView, ListView};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use url::Url;

/// The request timeout. The node's store may take up to a minute.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of configurations requested per page.
const PAGE_SIZE: &str = "5000";

/// One node's API.
pub(super) struct Client {
    configs: Url,
    http: Http,
}

impl Client {
    pub(super) fn new(
        address: &str,
        token_file: Option<&Path>,
        access: &AccessArguments,
    ) -> Result<Self, Failure> {
        let token = token_file
            .map(read_token)
            .transpose()
            .map_err(Failure::Refused)?;
        let http = Http::new(address, access, token, REQUEST_TIMEOUT).map_err(Failure::Refused)?;
        let configs = http.url("/agent/api/v1/configs", &[]);
        Ok(Self {
            configs: configs.map_err(Failure::Refused)?,
            http,
        })
    }

    /// Lists all stored configurations, and returns them with the store's revision.
    pub(super) fn list(&self) -> Result<(Vec<ConfigView>, u64), Failure> {
        let mut found = Vec::new();
        let mut after = None::<String>;
        loop {
            let mut url = self.configs.clone();
            url.query_pairs_mut().append_pair("limit", PAGE_SIZE);
            if let Some(after) = &after {
                url.query_pairs_mut().append_pair("after", after);
            }
            let page: ListView = self.send(Method::GET, &url, String::new())?;
            let (Some(items), Some(revision)) = (page.items, page.revision) else {
                return Err(Failure::Refused(format!(
                    "{} lists only names: it is not ringscrape, or is an older version",
                    self.configs
                )));
            };
            found.extend(items);
            match page.next {
                Some(next) if after.as_ref() != Some(&next) => after = Some(next),
                _ => return Ok((found, revision)),
            }
        }
    }

    /// Applies a batch of changes, or with `dry_run` only previews it.
    pub(super) fn batch(&self, batch: &BatchRequest, dry_run: bool) -> Result<BatchView, Failure> {
        let body =
            serde_json::to_string(batch).map_err(|error| Failure::Refused(error.to_string()))?;
        let mut url = self.configs.clone();
        if dry_run {
            url.query_pairs_mut().append_pair("dry_run", "true");
        }
        let view: BatchView = self.send(Method::POST, &url, body)?;
        if view.changes.len() != batch.changes.len() {
            let text = format!("{} returned the wrong number of changes", self.configs);
            return Err(Failure::Refused(text));
        }
        Ok(view)
    }

    fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        url: &Url,
        body: String,
    ) -> Result<T, Failure> {
        let sent = self.http.send(method, url, body);
        let unreachable = |reason| Failure::Unreachable(self.configs.to_string(), reason);
        let (status, text) = sent.map_err(unreachable)?;
        data(status, &text)
            .map_err(|reason| Failure::Refused(format!("{} says: {reason}", self.configs)))
    }
}

/// The `data` of a response, or its error message.
fn data<T: DeserializeOwned>(status: u16, text: &str) -> Result<T, String> {
    let mut response: Value = serde_json::from_str(text).unwrap_or_default();
    let inner = response["data"].take();
    if status == 200 && response["status"] == "success" {
        return serde_json::from_value(inner)
            .map_err(|error| format!("this release does not understand the response: {error}"));
    }
    let Some(error) = inner["error"].as_str() else {
        let mut reason = describe_status(status, text);
        if status == 401 {
            reason += ", or a valid token (--token-file)";
        }
        return Err(reason);
    };
    Err(match status {
        401 | 403 => format!("{error} (authenticate with --token-file or --cert-file)"),
        412 => format!(
            "conflict, nothing was changed: {error}; check who changed it, then run this again"
        ),
        503 => format!("{error}; run this again to check the result"),
        _ => error.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_gives_its_data_or_its_error() {
        let good = r#"{"status": "success", "data": {"configs": ["a"]}}"#;
        assert_eq!(data::<ListView>(200, good).unwrap().configs, ["a"]);
        let no = |status, text: &str| data::<ListView>(status, text).unwrap_err();
        let bad = r#"{"status": "error", "data": {"error": "odd"}}"#;
        assert_eq!(no(400, bad), "odd");
        assert!(no(412, bad).starts_with("conflict, nothing was changed: odd"));
        assert!(no(401, bad).contains("--token-file"));
        assert_eq!(no(404, "nothing\n"), "status 404: nothing");
        assert!(no(200, r#"{"status": "success", "data": 1}"#).contains("does not understand"));
    }

    #[test]
    fn a_token_is_one_word() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        std::fs::write(&path, "abc\n").unwrap();
        assert_eq!(read_token(&path), Ok("abc".to_owned()));
        for wrong in ["", "\n", "a b", "a\nb"] {
            std::fs::write(&path, wrong).unwrap();
            assert!(read_token(&path).is_err(), "{wrong:?}");
        }
    }
}
