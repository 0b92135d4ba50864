//! Helpers shared by the cloud providers: JSON lookups, tags as labels, pagination and retries.

use ringscrape_discovery::prelude::*;

/// The delays before the second and third attempts, unless the response has `Retry-After`.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(800)];
/// If `Retry-After` is longer than this, the refresh fails instead of waiting.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(20);

/// The names of the page token fields in ECS, Lightsail and Outscale, for [`copy_page_token`].
const JSON_PAGE_TOKENS: &[(&str, &str)] = &[
    ("nextToken", "nextToken"),
    ("nextPageToken", "pageToken"),
    ("NextPageToken", "NextPageToken"),
];

/// The value of the setting `key`, or `None` if it is empty.
pub(crate) fn optional(settings: &Settings, key: &str) -> Option<String> {
    settings.has(key).then(|| settings.text(key).to_owned())
}

/// Reads an environment variable. Returns `None` if it is empty, or if the job is from a stored
/// configuration (one submitted through the API).
pub(crate) fn variable(source: &Source, name: &str) -> Option<String> {
    let value = std::env::var(name).ok();
    value.filter(|value| !value.is_empty() && !source.is_stored())
}

/// Requires exactly one of `secret_key` and `secret_key_file`.
pub(crate) fn check_secret_key(check: &Check<'_>) {
    check.at_most_one(&["secret_key", "secret_key_file"]);
    if !check.is_written("secret_key_file") {
        check.require(&["secret_key"]);
    }
}

/// The first item that has `wanted` at `path`, or null.
pub(crate) fn find<'a>(items: &'a [Value], path: &str, wanted: &str) -> &'a Value {
    let found = items.iter().find(|item| item.text(path) == wanted);
    found.unwrap_or(&Value::Null)
}

/// Collects each item's string at `path`, skipping empty ones.
pub(crate) fn column(items: &[Value], path: &str) -> Vec<String> {
    let texts = items.iter().map(|item| item.text(path));
    texts.filter(|text| !text.is_empty()).collect()
}

/// Returns the first non-empty string found at any of `paths`.
pub(crate) fn first_text(value: &Value, paths: &[&str]) -> Option<String> {
    let mut texts = paths.iter().map(|path| value.text(path));
    texts.find(|text| !text.is_empty())
}

/// Sets a label for each tag `{key, value}` or `{Key, Value}`. If keys collide after sanitising,
/// the one that sorts last wins, regardless of the API's order.
pub(crate) fn copy_tags(target: &mut Target, prefix: &str, tags: &[Value]) {
    let mut sorted = json!({});
    for tag in tags {
        if let Some(key) = first_text(tag, &["key", "Key"]) {
            sorted[key] = first_text(tag, &["value", "Value"]).into();
        }
    }
    target.copy_map(prefix, &sorted);
}

/// Sends a request, with up to two retries after temporary errors. Without retries, one throttled
/// request would fail the whole refresh, and a refresh of hundreds of requests might never finish.
pub(crate) async fn send_with_retries(api: &Api, request: Request) -> Result<Answer> {
    for pause in RETRY_PAUSES {
        match api.send(request.clone()).await {
            Err(error) if error.is_temporary && error.retry_after <= Some(RETRY_PAUSE_MAX) => {
                tokio::time::sleep(error.retry_after.unwrap_or(pause)).await;
            }
            result => return result,
        }
    }
    api.send(request).await
}

/// Turns status 404 into null, for an object that may be deleted after it was listed.
pub(crate) fn null_if_gone(response: Result<Answer>) -> Result<Value> {
    match response {
        Err(error) if error.status == Some(404) => Ok(Value::Null),
        response => response?.json(),
    }
}

/// Limits the number of pages and bytes of a listing, as [`Api::pages`] does, for APIs whose
/// pagination that method does not support.
#[derive(Default)]
pub(crate) struct Pages {
    count: usize,
    bytes: usize,
}

impl Pages {
    pub(crate) async fn send(&mut self, api: &Api, request: Request) -> Result<Answer> {
        let Self { count, bytes } = self;
        if *count >= PAGES_MAX || *bytes > api.bytes_max() {
            let path = request.url.path();
            return Err(format!("{path}: no end after {count} pages and {bytes} bytes").into());
        }
        let response = send_with_retries(api, request).await?;
        *count += 1;
        *bytes += response.body.len();
        Ok(response)
    }
}

/// Posts `body` for each page of a JSON API, and joins the lists at the path `items`.
pub(crate) async fn post_pages(
    api: &Api,
    path: &str,
    mut body: Value,
    items: &str,
) -> Result<Vec<Value>> {
    let mut all = Vec::new();
    let mut pages = Pages::default();
    loop {
        let request = api.post_request(path, body.to_string())?;
        let page = pages.send(api, request).await?.json()?;
        all.extend_from_slice(page.items(items));
        if !copy_page_token(&page, &mut body, JSON_PAGE_TOKENS) {
            return Ok(all);
        }
    }
}

/// Copies the token of the next page into a request. Returns false on the last page. `names` pairs
/// the token's name in a response with its name in a request.
pub(crate) fn copy_page_token(page: &Value, request: &mut Value, names: &[(&str, &str)]) -> bool {
    let found = names.iter().find(|(name, _)| !page.text(name).is_empty());
    if let Some((name, field)) = found {
        request[field] = page[name].clone();
    }
    found.is_some()
}
