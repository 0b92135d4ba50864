//! Code shared by all kinds of AWS discovery: common configuration keys, and a client that signs
//! requests and pages through the AWS query and JSON APIs.

use crate::cloud::{Pages, copy_page_token, optional, post_pages, variable};
use ringscrape_client::{Client, aws_host, aws_region, aws_uses_fips, xml};
use ringscrape_discovery::prelude::*;
use ringscrape_model::cloud::SigV4;
use ringscrape_model::http_client::Auth;
use std::collections::HashMap;
use std::sync::{Mutex, OnceLock};

const FORM_CONTENT_TYPE: &str = "application/x-www-form-urlencoded";
const JSON_CONTENT_TYPE: &str = "application/x-amz-json-1.1";

pub(crate) const KEYS: &[Key] = &[
    key("region", Type::Text, "").doc("Default: from the environment, profile or instance."),
    key("endpoint", Type::Text, "").doc("Replaces the service's URL."),
    key("access_key", Type::Secret, "").doc("With `secret_key`; else the machine's credentials."),
    key("secret_key", Type::Secret, "").doc("The secret access key."),
    key("profile", Type::Text, "")
        .doc("The AWS profile to use.")
        .not_stored(),
    key("role_arn", Type::Text, "").doc("A role to assume."),
    key("external_id", Type::Secret, "").doc("Sent when the role is assumed."),
    refresh_interval("1m"),
    port("80"),
];

pub(crate) const CLUSTERS: Key =
    key("clusters", Type::Texts, "").doc("Only these clusters, by ARN.");

pub(crate) const fn request_concurrency(default: &'static str) -> Key {
    key("request_concurrency", Type::Count, default).doc("The most requests at once.")
}

pub(crate) fn check(check: &Check<'_>) {
    if !(check.has("region") && check.has("access_key") && check.has("secret_key")) {
        check.refuse_stored("access_key", "give `region`, `access_key` and `secret_key`");
    }
    for (index, filter) in check.list("filters").iter().enumerate() {
        if !filter.has("values") {
            check.refuse(&format!("filters.{index}"), "a filter needs `values`");
        }
    }
}

/// One service of AWS, and how its targets are listed.
pub(crate) struct Service {
    /// The service's name in host names and signatures.
    pub(crate) name: &'static str,
    /// The `Version` parameter for a service with an AWS Query API, or the prefix of the
    /// `X-Amz-Target` header for one with a JSON API.
    pub(crate) version: &'static str,
    pub(crate) list: for<'a> fn(&'a Aws) -> BoxFuture<'a, Result<Vec<Target>>>,
}

pub(crate) async fn run(source: Source, service: &'static Service) {
    let mut kept = None;
    let tags = Arc::default();
    loop {
        let refresh = async {
            let aws = match kept.take() {
                Some(aws) => aws,
                None => {
                    let settings = sigv4(&source, service);
                    let region = aws_region(&settings, source.networks()).await?;
                    let is_fips = aws_uses_fips(&settings, source.networks()).await?;
                    let endpoint = optional(&source, "endpoint");
                    Aws {
                        tags: Arc::clone(&tags),
                        ..Aws::new(&source, service, region, is_fips, endpoint)
                    }
                }
            };
            // A failure drops the client, so the next refresh looks for credentials again.
            let targets = (service.list)(&aws).await?;
            kept = Some(aws);
            Ok(targets)
        };
        source.poll(Box::pin(refresh)).await;
    }
}

fn sigv4(settings: &Settings, service: &Service) -> SigV4 {
    let secret = |key| optional(settings, key).map(Secret::new);
    SigV4 {
        region: optional(settings, "region"),
        keys: secret("access_key").zip(secret("secret_key")),
        profile: optional(settings, "profile"),
        role_arn: optional(settings, "role_arn"),
        external_id: secret("external_id"),
        service_name: service.name.to_owned(),
        use_fips_sts_endpoint: false,
    }
}

/// The client of one service in one region.
pub(crate) struct Aws {
    pub(crate) source: Source,
    pub(crate) region: String,
    pub(crate) api: Api,
    /// The cached availability zones, which are fetched from EC2 only once.
    pub(crate) zones: OnceLock<Value>,
    /// The tags that resources had at the last refresh, by ARN.
    pub(crate) tags: Arc<Mutex<HashMap<String, Value>>>,
    version: &'static str,
    is_fips: bool,
    other_service: OnceLock<Box<Aws>>,
}

impl Aws {
    fn new(
        source: &Source,
        service: &Service,
        region: String,
        is_fips: bool,
        endpoint: Option<String>,
    ) -> Self {
        let name = service.name;
        let mut url = endpoint
            .or_else(|| variable(source, &format!("AWS_ENDPOINT_URL_{}", name.to_uppercase())))
            .or_else(|| variable(source, "AWS_ENDPOINT_URL"))
            .unwrap_or_else(|| aws_host(name, &region, is_fips));
        if !url.contains("://") {
            url.insert_str(0, "https://");
        }
        let mut http = HttpClientConfig::clone(source.http());
        http.auth = Some(Auth::SigV4(Box::new(SigV4 {
            region: Some(region.clone()),
            ..sigv4(source, service)
        })));
        Self {
            api: source.api_on(&url, Client::for_aws(http, source.networks())),
            source: source.clone(),
            region,
            version: service.version,
            is_fips,
            zones: OnceLock::new(),
            tags: Arc::default(),
            other_service: OnceLock::new(),
        }
    }

    /// Returns a client for a second AWS service, such as EC2 during ECS discovery. Only one extra
    /// client is cached, so `service` must always be the same. The `endpoint` setting does not
    /// apply to that client.
    pub(crate) fn other_service(&self, service: &Service) -> &Self {
        let make = || {
            Box::new(Self::new(
                &self.source,
                service,
                self.region.clone(),
                self.is_fips,
                None,
            ))
        };
        self.other_service.get_or_init(make)
    }

    /// Runs calls with at most `request_concurrency` at once, and returns their results in order.
    pub(crate) async fn run_concurrently(&self, calls: Calls<'_>) -> Result<Vec<Value>> {
        let limit = match self.source.count("request_concurrency") {
            // The count is 0 for `aws_sd_configs`, which has no `request_concurrency` key. Use a
            // default.
            0 => 10,
            limit => limit as usize,
        };
        concurrently(limit, calls).await
    }

    /// Calls a query API with the fields of `form`, and passes each page to `take` as it arrives.
    pub(crate) async fn query_pages(
        &self,
        action: &str,
        mut form: Value,
        take: &mut (dyn FnMut(&Value) + Send),
    ) -> Result<()> {
        form["Action"] = action.into();
        form["Version"] = self.version.into();
        let api = self.api.clone().header("content-type", FORM_CONTENT_TYPE);
        let mut pages = Pages::default();
        loop {
            let mut fields = Vec::new();
            for (name, value) in form.entries("") {
                fields.push(format!("{name}={}", escape(&value.text(""))));
            }
            let mut request = api.post_request("/", fields.join("&"))?;
            // With `Accept: application/json`, query APIs respond in an undocumented JSON format.
            request.headers.remove("accept");
            let response = with_action(action, pages.send(&api, request).await)?;
            let root = xml::parse(&response.body).map_err(|cause| format!("{action}: {cause}"))?;
            // An HTML page from a proxy must not be mistaken for an empty list.
            if !String::from_utf8_lossy(&response.body).contains(&format!("{action}Response")) {
                return Err(
                    format!("{action}: the response is not of AWS: check `endpoint`").into(),
                );
            }
            // All services except EC2 wrap their response in a `Result` element.
            let page = root.get(format!("{action}Result")).unwrap_or(&root);
            take(page);
            let tokens = [
                ("nextToken", "NextToken"),
                ("NextToken", "NextToken"),
                ("Marker", "Marker"),
            ];
            if !copy_page_token(page, &mut form, &tokens) {
                return Ok(());
            }
        }
    }

    /// Calls an AWS Query API, and returns the items of all pages as one array.
    pub(crate) fn query(&self, action: &'static str, form: Value, items: &'static str) -> Call<'_> {
        Box::pin(async move {
            let mut all = Vec::new();
            let mut take = |page: &Value| all.extend_from_slice(page.items(items));
            self.query_pages(action, form, &mut take).await?;
            Ok(all.into())
        })
    }

    /// Calls an AWS JSON API, and returns the items of all pages as one array.
    pub(crate) fn json(&self, action: &'static str, body: Value, items: &'static str) -> Call<'_> {
        Box::pin(async move {
            let target = format!("{}.{action}", self.version);
            let api = self.api.clone().header("x-amz-target", &target);
            let api = api.header("content-type", JSON_CONTENT_TYPE);
            with_action(action, post_pages(&api, "/", body, items).await).map(Value::from)
        })
    }
}

type Call<'a> = BoxFuture<'a, Result<Value>>;
pub(crate) type Calls<'a> = Vec<Call<'a>>;

/// Prefixes an error with the action's name, since all actions have the same URL.
fn with_action<T>(action: &str, response: Result<T>) -> Result<T> {
    response.map_err(|error| Error {
        message: format!("{action}: {error}"),
        ..error
    })
}

/// The items of several arrays as one list.
pub(crate) fn flatten(arrays: Vec<Value>) -> Vec<Value> {
    let mut all = Vec::new();
    for array in arrays {
        if let Value::Array(items) = array {
            all.extend(items);
        }
    }
    all
}

/// Adds the fields `PREFIX.1`, `PREFIX.2` and so on to a form.
pub(crate) fn add_list(form: &mut Value, prefix: &str, values: &[String]) {
    for (number, value) in (1..).zip(values) {
        form[format!("{prefix}.{number}")] = value.as_str().into();
    }
}

/// Copies fields of the API object `from` to labels. `table` lists the fields, separated by
/// whitespace, each as `name=Path`, or as just `Path` if the name is the path in snake case. Each
/// label's name is `pattern` with its `*` replaced by that name.
pub(crate) fn copy_fields(target: &mut Target, pattern: &str, from: &Value, table: &str) {
    for word in table.split_ascii_whitespace() {
        let (name, path) = word.split_once('=').unwrap_or((word, word));
        let mut value = from.text(path);
        // Prometheus writes times in whole seconds.
        if (path.ends_with("Time") || path.ends_with("Date"))
            && let Some((seconds, rest)) = value.split_once('.')
        {
            value = seconds.to_owned() + rest.trim_start_matches(char::is_numeric);
        }
        target.set(&pattern.replace('*', &snake_case(name)), &value);
    }
}

/// `DBSystemId` becomes `db_system_id`, and `Endpoint.Port` becomes `endpoint_port`.
fn snake_case(path: &str) -> String {
    let bytes = path.as_bytes();
    let mut name = String::new();
    for (at, byte) in bytes.iter().enumerate() {
        let is_before_lower = bytes.get(at + 1).is_some_and(u8::is_ascii_lowercase);
        if at > 0
            && byte.is_ascii_uppercase()
            && (is_before_lower || !bytes[at - 1].is_ascii_uppercase())
        {
            name.push('_');
        }
        if *byte != b'.' {
            name.push(byte.to_ascii_lowercase().into());
        }
    }
    name
}
