//! A mock Kubernetes API server on loopback with fault injection. It implements list and watch as
//! described in kubernetes.io/docs/reference/using-api/api-concepts.
//!
//! It is also an HTTP proxy that answers every scrape itself, so made-up pod addresses are never
//! connected to.

mod prometheus;

pub use prometheus::Prometheus;

use crate::server::{After, Request, Server};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, BufWriter, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The Kubernetes `scrape_configs` found in most tutorials. `access` holds the YAML keys for
/// connecting to the API server.
pub fn usual_jobs(access: &str, proxy: &str) -> String {
    include_str!("usual_jobs.yml")
        .replace("$ACCESS", access)
        .replace("$PROXY", proxy)
}

/// How the server misbehaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Watches end, and all requests get this status.
    Status(u16),
    /// Like [`Fault::Status`], but only where the path and query contain this text.
    Matching(&'static str, u16),
    /// List responses are truncated after half their items.
    HalfList,
    /// Streamed lists end after half their items.
    HalfStream,
    /// Each page after the first gets this status.
    NextPage(u16),
    /// Requests and open watches hang, and stay hung after the fault is cleared.
    Hang,
    /// New watches break off after their header.
    CutWatch,
}

/// The server state, which a test may read and change while the server runs.
#[derive(Debug, Default)]
pub struct State {
    /// The current fault.
    pub fault: Option<Fault>,
    /// The number of connections that [`Fault::Hang`] has stalled.
    pub hanging: usize,
    /// The maximum items per list page. If unset, the request's `limit` applies, except that
    /// `resourceVersion=0` returns everything, like the real watch cache.
    pub page_max: Option<usize>,
    /// Whether lists are compressed. Clients that do not accept gzip then get 406.
    pub compresses: bool,
    /// Whether lists can be streamed with gzip, as from Kubernetes 1.37 on.
    pub streams: bool,
    /// If set, requests without this bearer token get 401.
    pub token: Option<String>,
    /// The requests to the API so far, percent-decoded.
    pub requests: Vec<String>,
    /// The URL and the `Authorization` of each scrape so far.
    pub scrapes: BTreeMap<String, String>,
    /// The objects as JSON, keyed by `RESOURCE/NAMESPACE/NAME`.
    objects: BTreeMap<String, Arc<str>>,
    /// Watch events as (type, key, object). The first event's resource version is 2 more than the
    /// number of events discarded by compaction.
    events: Vec<(&'static str, String, Arc<str>)>,
    compacted: usize,
}

impl State {
    /// The current resource version.
    pub fn version(&self) -> usize {
        1 + self.compacted + self.events.len()
    }

    /// Creates or replaces an object.
    pub fn put(&mut self, object: &Value) {
        let mut object = object.clone();
        object["metadata"]["resourceVersion"] = "$VERSION".into();
        let text = |path| {
            object
                .pointer(path)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        let resource = match text("/kind") {
            "Endpoints" => "endpoints".to_owned(),
            "Ingress" => "ingresses".to_owned(),
            kind => kind.to_lowercase() + "s",
        };
        let key = [
            &resource,
            text("/metadata/namespace"),
            text("/metadata/name"),
        ]
        .join("/");
        self.put_text(key, &object.to_string());
    }

    /// Creates or replaces an object, given as JSON text with a `$VERSION` placeholder. `key` is
    /// `RESOURCE/NAMESPACE/NAME`.
    pub fn put_text(&mut self, key: String, text: &str) {
        let text =
            Arc::<str>::from(text.replacen("$VERSION", &(self.version() + 1).to_string(), 1));
        let former = self.objects.insert(key.clone(), text.clone());
        self.events
            .push((former.map_or("ADDED", |_| "MODIFIED"), key, text));
    }

    /// Sets the value at a JSON pointer of an object that exists.
    pub fn patch(&mut self, key: &str, pointer: &str, value: Value) {
        let mut object = parse(&self.objects[key]);
        *object.pointer_mut(pointer).expect("the field exists") = value;
        self.put(&object);
    }

    /// Deletes an object that exists, and returns it.
    pub fn delete(&mut self, key: &str) -> Value {
        let mut object = parse(&self.objects.remove(key).expect("the object exists"));
        object["metadata"]["resourceVersion"] = (self.version() + 1).to_string().into();
        self.events
            .push(("DELETED", key.to_owned(), object.to_string().into()));
        object
    }

    /// The status with which the fault refuses a request for `target`.
    fn refusal(&self, target: &str) -> Option<u16> {
        match self.fault? {
            Fault::Status(code) => Some(code),
            Fault::Matching(part, code) if target.contains(part) => Some(code),
            _ => None,
        }
    }

    /// Discards the event history; a watch that still needs those events gets error 410.
    pub fn compact(&mut self) {
        self.compacted += std::mem::take(&mut self.events).len();
    }
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// A running API server.
#[derive(Debug)]
pub struct ApiServer {
    server: Server,
    shared: Arc<Shared>,
}

impl ApiServer {
    /// Starts the server with these objects.
    pub fn start(objects: &[Value]) -> Self {
        let shared = Arc::<Shared>::default();
        objects.iter().for_each(|object| shared.lock().put(object));
        Self {
            server: listen(shared.clone(), crate::net::free_address().port()),
            shared,
        }
    }

    /// The server's URL, for use both as API server and as scrape proxy.
    pub fn url(&self) -> String {
        format!("http://{}", self.server.address())
    }

    /// Locks the state. Watches see all changes at once when the guard is dropped.
    pub fn state(&self) -> MutexGuard<'_, State> {
        let state = self.shared.lock();
        self.shared.changed.notify_all();
        state
    }

    /// Cuts all connections and refuses new ones.
    pub fn stop(&mut self) {
        self.server.stop();
    }

    /// Listens again after [`ApiServer::stop`].
    pub fn resume(&mut self) {
        self.server = listen(self.shared.clone(), self.server.address().port());
    }
}

fn listen(shared: Arc<Shared>, port: u16) -> Server {
    Server::start(
        &[Ipv4Addr::LOCALHOST.into()],
        port,
        move |request, stream| shared.serve(request, stream).map(|()| After::Close),
    )
}

/// A list or watch request: the prefix of the object keys it covers, and its query parameters.
struct Query {
    prefix: String,
    parameters: BTreeMap<String, String>,
}

impl Query {
    fn get(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    /// Whether the JSON object `text` matches the label and field selectors. Supports only
    /// `a=b,c=d`.
    fn selects(&self, text: &str) -> bool {
        let terms = |name| {
            self.get(name)
                .split(',')
                .filter_map(|term| term.split_once('='))
        };
        terms("labelSelector")
            .all(|(label, value)| parse(text)["metadata"]["labels"][label] == value)
            && terms("fieldSelector").all(|(path, value)| {
                path.split('.').fold(&parse(text), |at, step| &at[step]) == value
            })
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread has panicked")
    }

    fn serve(&self, request: &Request, stream: &mut TcpStream) -> io::Result<()> {
        let mut state = self.lock();
        let authorization = request.header("authorization").unwrap_or_default();
        if !request.target.starts_with('/') {
            state
                .scrapes
                .insert(request.target.clone(), authorization.to_owned());
            return stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\nm 1\n");
        }
        state.requests.push(decode(&request.target));
        if state
            .token
            .as_ref()
            .is_some_and(|token| authorization != format!("Bearer {token}"))
        {
            return refuse(stream, 401);
        }
        if let Some(code) = state.refusal(&request.target) {
            return refuse(stream, code);
        }
        if state.fault == Some(Fault::Hang) {
            return hang(state, stream);
        }
        let steps = request
            .path()
            .split('/')
            .skip_while(|step| !step.starts_with("v1"));
        let prefix = match steps.skip(1).collect::<Vec<_>>()[..] {
            [resource] => format!("{resource}/"),
            ["namespaces", namespace, resource] => format!("{resource}/{namespace}/"),
            ["namespaces", namespace, resource, name] => {
                return match state.objects.get(&format!("{resource}/{namespace}/{name}")) {
                    Some(text) => respond(stream, 200, text),
                    None => refuse(stream, 404),
                };
            }
            // Prometheus asks for `/version`.
            _ => {
                return respond(
                    stream,
                    200,
                    r#"{"major":"1","minor":"34","gitVersion":"v1.34.0"}"#,
                );
            }
        };
        let pairs = request
            .query()
            .split('&')
            .filter_map(|pair| pair.split_once('='));
        let query = Query {
            prefix,
            parameters: pairs
                .map(|(name, value)| (name.to_owned(), decode(value)))
                .collect(),
        };
        if state.streams && query.get("sendInitialEvents") == "true" {
            return stream_list(state, &query, stream);
        }
        drop(state);
        match query.get("watch") {
            "" => self.list(
                &query,
                request.header("accept-encoding") == Some("gzip"),
                stream,
            ),
            _ => self.watch(&request.target, &query, stream),
        }
    }

    /// Serves one page of a list. All pages report the first page's resource version, so the
    /// following watch replays any changes made during paging.
    fn list(&self, query: &Query, takes_gzip: bool, stream: &mut TcpStream) -> io::Result<()> {
        let state = self.lock();
        let (version, first) = match (query.get("continue").split_once(' '), state.fault) {
            (None, _) => (state.version().to_string(), &*query.prefix),
            _ if !query.get("resourceVersion").is_empty() => return refuse(stream, 400),
            (_, Some(Fault::NextPage(code))) => return refuse(stream, code),
            (Some((version, first)), _) => (version.to_owned(), first),
        };
        let limit = query
            .get("limit")
            .parse()
            .ok()
            .filter(|_| query.get("resourceVersion") != "0");
        let mut objects = state
            .objects
            .range(first.to_owned()..)
            .take_while(|(key, _)| key.starts_with(&query.prefix))
            .filter(|(_, text)| query.selects(text));
        let page = objects
            .by_ref()
            .take(state.page_max.or(limit).unwrap_or(usize::MAX));
        let page: Vec<_> = page.map(|(_, text)| text.clone()).collect();
        let next = objects.next().map(|(key, _)| format!("{version} {key}"));
        let is_cut = state.fault == Some(Fault::HalfList);
        let compresses = state.compresses;
        drop(state);
        let metadata = json!({"resourceVersion": version, "continue": next});
        if compresses {
            if !takes_gzip {
                return refuse(stream, 406);
            }
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            write!(
                gzip,
                r#"{{"metadata":{metadata},"items":[{}]}}"#,
                page.join(",")
            )?;
            let body = gzip.finish()?;
            stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Encoding: gzip\r\n\r\n")?;
            return stream.write_all(&body[..body.len() >> u8::from(is_cut)]);
        }
        respond(
            stream,
            200,
            &format!(r#"{{"metadata":{metadata},"items":["#),
        )?;
        let mut out = BufWriter::with_capacity(64 << 10, stream);
        for (index, text) in page[..page.len() >> u8::from(is_cut)].iter().enumerate() {
            write!(out, "{}{text}", if index > 0 { "," } else { "" })?;
        }
        out.write_all(if is_cut { b"" } else { b"]}" })?;
        out.flush()
    }

    fn watch(&self, target: &str, query: &Query, stream: &mut TcpStream) -> io::Result<()> {
        let Ok(mut version) = query.get("resourceVersion").parse::<usize>() else {
            return refuse(stream, 400);
        };
        let end = Instant::now()
            + Duration::from_secs(query.get("timeoutSeconds").parse().unwrap_or(600));
        if self.lock().fault == Some(Fault::CutWatch) {
            return stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n");
        }
        respond(stream, 200, "")?;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            let is_idle = |state: &mut State| {
                state.version() == version
                    && state.refusal(target).is_none()
                    && state.fault != Some(Fault::Hang)
            };
            let (state, _) = self
                .changed
                .wait_timeout_while(self.lock(), left, is_idle)
                .expect("no thread has panicked");
            if state.fault == Some(Fault::Hang) {
                return hang(state, stream);
            }
            let Some(sent) = version.checked_sub(state.compacted + 1) else {
                return stream.write_all(event("ERROR", &status(410)).as_bytes());
            };
            let events = state.events[sent..]
                .iter()
                .filter(|(_, key, text)| key.starts_with(&query.prefix) && query.selects(text));
            let lines: String = events.map(|(kind, _, text)| event(kind, text)).collect();
            let is_over = state.refusal(target).is_some();
            version = state.version();
            drop(state);
            stream.write_all(lines.as_bytes())?;
            if is_over {
                break;
            }
        }
        let bookmark = json!({"metadata": {"resourceVersion": version.to_string()}});
        stream.write_all(event("BOOKMARK", &bookmark.to_string()).as_bytes())
    }
}

/// Sends the objects and the bookmark as gzip members of their own, and keeps the response open.
fn stream_list(
    state: MutexGuard<'_, State>,
    query: &Query,
    stream: &mut TcpStream,
) -> io::Result<()> {
    let objects = state.objects.iter();
    let objects =
        objects.filter(|(key, text)| key.starts_with(&query.prefix) && query.selects(text));
    let mut events = Vec::from_iter(objects.map(|(_, text)| event("ADDED", text)));
    let annotations = json!({"k8s.io/initial-events-end": "true"});
    let end = json!({"resourceVersion": state.version().to_string(), "annotations": annotations});
    events.push(event("BOOKMARK", &json!({"metadata": end}).to_string()));
    let is_cut = state.fault == Some(Fault::HalfStream);
    drop(state);
    stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Encoding: gzip\r\n\r\n")?;
    for event in &events[..events.len() >> u8::from(is_cut)] {
        let mut gzip = flate2::write::GzEncoder::new(&mut *stream, flate2::Compression::fast());
        gzip.write_all(event.as_bytes())?;
        gzip.finish()?;
    }
    if is_cut {
        Ok(())
    } else {
        stream.read_exact(&mut [0])
    }
}

fn event(kind: &str, object: &str) -> String {
    format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n")
}

/// Waits until the client gives up.
fn hang(mut state: MutexGuard<'_, State>, stream: &mut TcpStream) -> io::Result<()> {
    state.hanging += 1;
    drop(state);
    stream.read_exact(&mut [0])
}

/// Writes a response without Content-Length, so truncation shows only as invalid JSON.
fn respond(stream: &mut TcpStream, code: u16, body: &str) -> io::Result<()> {
    let retry = if code == 429 {
        "Retry-After: 1\r\n"
    } else {
        ""
    };
    let head = format!("HTTP/1.0 {code} X\r\n{retry}Content-Type: application/json\r\n\r\n");
    stream.write_all((head + body).as_bytes())
}

fn refuse(stream: &mut TcpStream, code: u16) -> io::Result<()> {
    respond(stream, code, &status(code))
}

fn status(code: u16) -> String {
    let message = format!("scripted {code}");
    json!({"apiVersion": "v1", "kind": "Status", "code": code, "message": message}).to_string()
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("objects are JSON")
}

/// Percent-decodes a URL component. Handles ASCII only.
fn decode(text: &str) -> String {
    let text = text.replace('+', " ");
    let mut parts = text.split('%');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |decoded, part| {
        let byte = u8::from_str_radix(&part[..2], 16).expect("two hexadecimal digits");
        format!("{decoded}{}{}", char::from(byte), &part[2..])
    })
}
