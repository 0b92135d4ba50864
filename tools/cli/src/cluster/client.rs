//! Client for a node's JSON API, which returns the `data` field of each response.

use crate::http::{AccessArguments, Failure, Http, describe_status, read_token};
use http::Method;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// The request timeout. The node may have to query its peers, and waits up to two seconds for them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const JOBS_SHOWN_MAX: usize = 20;

/// One node's API.
pub(crate) struct Client(Http);

impl Client {
    pub(crate) fn new(
        address: &str,
        token_file: Option<&Path>,
        access: &AccessArguments,
    ) -> Result<Self, Failure> {
        let token = token_file
            .map(read_token)
            .transpose()
            .map_err(Failure::Refused)?;
        let client = Http::new(address, access, token, REQUEST_TIMEOUT).map(Self);
        client.map_err(|reason| Failure::Unreachable(address.to_owned(), reason))
    }

    pub(crate) fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, Failure> {
        self.send(Method::GET, path, query)
    }

    /// Fails if the node has no job of this name. Call it to explain an empty response.
    pub(crate) fn check_job(&self, job: Option<&str>) -> Result<(), Failure> {
        let Some(job) = job else { return Ok(()) };
        let data = self.get("/api/v1/scrape_pools", &[])?;
        let all = data["scrapePools"].as_array().into_iter().flatten();
        let names = Vec::from_iter(all.filter_map(Value::as_str));
        if names.contains(&job) {
            return Ok(());
        }
        let shown = names[..names.len().min(JOBS_SHOWN_MAX)].join(", ");
        let jobs = match names.len() {
            0 => "it has none".to_owned(),
            1..=JOBS_SHOWN_MAX => format!("its jobs are: {shown}"),
            count => format!("its {count} jobs include: {shown}"),
        };
        let address = self.0.address();
        Err(Failure::Refused(format!(
            "{address} has no job {job:?}; {jobs}"
        )))
    }

    pub(super) fn post(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, Failure> {
        self.send(Method::POST, path, query)
    }

    fn send(&self, method: Method, path: &str, query: &[(&str, &str)]) -> Result<Value, Failure> {
        let url = self.0.url(path, query);
        match url.and_then(|url| self.0.send(method, &url, String::new())) {
            Ok((status, text)) => data(status, &text).map_err(|reason| self.refused(&reason)),
            Err(reason) => Err(Failure::Unreachable(self.0.address().to_owned(), reason)),
        }
    }

    pub(super) fn refused(&self, reason: &str) -> Failure {
        Failure::Refused(format!("{} says: {reason}", self.0.address()))
    }
}

/// The `data` of a response, or its error message.
fn data(status: u16, text: &str) -> Result<Value, String> {
    let mut response: Value = serde_json::from_str(text).unwrap_or_default();
    if status == 200 && response["status"] == "success" {
        return Ok(response["data"].take());
    }
    match response["error"].as_str() {
        Some(error) => Err(error.to_owned()),
        None => Err(describe_status(status, text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_response_gives_its_data_or_its_error() {
        let good = r#"{"status": "success", "data": {"a": 1}}"#;
        assert_eq!(data(200, good), Ok(json!({"a": 1})));
        let bad = r#"{"status": "error", "error": "no such node"}"#;
        assert_eq!(data(404, bad), Err("no such node".to_owned()));
        assert_eq!(data(404, "\n"), Err("status 404: ".to_owned()));
        let long = data(500, &"x".repeat(1_000)).unwrap_err();
        assert_eq!(long.len(), "status 500: ".len() + 200);
    }

    #[test]
    fn a_closed_port_is_unreachable() {
        // A port that was just free: nobody listens on it.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let client = Client::new(&address, None, &AccessArguments::default());
        let client = client.unwrap_or_else(|error| panic!("{error}"));
        let failure = client.get("/api/v1/cluster", &[]).unwrap_err();
        assert!(matches!(failure, Failure::Unreachable(..)), "{failure}");
        assert!(failure.to_string().contains("--address"), "{failure}");
    }
}
