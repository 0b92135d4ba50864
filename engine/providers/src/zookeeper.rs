//! A minimal ZooKeeper client that watches trees and produces a target for each node that describes
//! one.
//!
//! The wire format is defined by `zookeeper.jute` in ZooKeeper's sources.

use ringscrape_client::reach;
use ringscrape_discovery::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub(crate) const KEYS: &[Key] = &[
    key("servers", Type::Texts, REQUIRED)
        .doc("`host:port` of each server; the port defaults to 2181."),
    key("paths", Type::Texts, REQUIRED).doc("The roots of the trees."),
    key("timeout", Type::Duration, "10s").doc("The session timeout."),
];

pub(crate) static FAILURES: Metric = Metric::counter(
    "prometheus_treecache_zookeeper_failures_total",
    "Sessions with ZooKeeper that failed.",
);

// ZooKeeper's operation codes.
const EXISTS: i32 = 3;
const GET_DATA: i32 = 4;
const GET_CHILDREN: i32 = 8;
const PING: i32 = 11;
// Message ids that the protocol reserves for special messages.
const EVENT_ID: i32 = -1;
const PING_ID: i32 = -2;
// Error codes.
const NO_NODE: i32 = -101;
const NO_AUTH: i32 = -102;

const MESSAGE_BYTES_MAX: u32 = 16 << 20;
/// The size limit for all nodes' paths and data, with an overhead of [`NODE_BYTES`] per node.
const TREE_BYTES_MAX: usize = 256 << 20;
const STORED_TREE_BYTES_MAX: usize = 16 << 20;
const NODE_BYTES: usize = 256;
/// Changes that occur within this time of each other are published as one update of the targets.
const PUBLISH_PAUSE: Duration = Duration::from_millis(50);

/// Builds a target from a node's JSON data.
pub(crate) type Parse = fn(&Value) -> Target;

pub(crate) fn check(entry: &Check<'_>) {
    for (index, path) in entry.texts("paths").iter().enumerate() {
        if !path.starts_with('/') {
            entry.refuse(
                &format!("paths.{index}"),
                &format!("path {path:?} must begin with /"),
            );
        }
    }
}

/// Watches the trees until dropped. After a failure, it re-reads them all from the next server.
pub(crate) async fn run(source: Source, parse: Parse) {
    let mut backoff = Backoff::default();
    for server in source.texts("servers").iter().cycle() {
        let Err(cause) = follow(&source, server, parse, &mut backoff).await;
        let error = format!("{server}: {cause}").into();
        source.add(&FAILURES);
        source.failed("", &error);
        backoff.wait(&error).await;
    }
}

async fn follow(
    source: &Source,
    server: &str,
    parse: Parse,
    backoff: &mut Backoff,
) -> io::Result<Infallible> {
    let mut session = timeout(source.duration("timeout"), Session::open(source, server)).await??;
    let roots = source.texts("paths").iter();
    let roots: Vec<_> = roots
        .map(|path| format!("/{}", path.trim_matches('/')))
        .collect();
    let mut tree = Tree {
        bytes_max: session.bytes_max,
        ..Tree::default()
    };
    let mut stale = roots.clone();
    loop {
        while let Some(path) = stale.pop() {
            if let Some((data, children)) = session.read_node(&path).await? {
                source.recovered(&path);
                tree.set(&path, &data, parse)?;
                for child in children {
                    let child = format!("{}/{child}", path.trim_end_matches('/'));
                    if !tree.nodes.contains_key(&child) {
                        tree.set(&child, &[], parse)?;
                        stale.push(child);
                    }
                }
                continue;
            }
            tree.remove(&path);
            // The root of a tree does not exist yet, or no longer. No watch on a parent would
            // report its creation, so watch the root itself.
            if roots.contains(&path) {
                match session.call(EXISTS, &path).await? {
                    Some(_) => stale.push(path),
                    None => source.failed(&path, &format!("{path} does not exist").into()),
                }
            }
        }
        source.recovered("");
        source.publish(
            tree.nodes
                .values()
                .filter_map(|(_, group)| group.clone())
                .collect(),
        );
        backoff.reset();
        tokio::time::sleep(PUBLISH_PAUSE).await;
        stale.extend(session.changes().await?);
    }
}

#[derive(Default)]
struct Tree {
    /// The size and the target of each node, by path.
    nodes: BTreeMap<String, (usize, Option<Arc<TargetGroup>>)>,
    bytes: usize,
    bytes_max: usize,
}

impl Tree {
    fn set(&mut self, path: &str, data: &[u8], parse: Parse) -> io::Result<()> {
        self.remove(path);
        let bytes = NODE_BYTES + path.len() + data.len();
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            return Err(io::Error::other(
                "the watched ZooKeeper trees are too large: use more specific `paths`",
            ));
        }
        let mut target = parse(&serde_json::from_slice(data).unwrap_or_default());
        target.set("path", path);
        let group = (!target.get("endpoint_host").is_empty()).then(|| group(path, vec![target]));
        self.nodes.insert(path.to_owned(), (bytes, group));
        Ok(())
    }

    fn remove(&mut self, path: &str) {
        self.bytes -= self.nodes.remove(path).map_or(0, |(bytes, _)| bytes);
    }
}

/// A received message that is read field by field.
struct Message {
    bytes: Vec<u8>,
    position: usize,
}

impl Message {
    fn take(&mut self, count: usize) -> io::Result<&[u8]> {
        self.position += count;
        let field = self.bytes.get(self.position - count..self.position);
        field.ok_or_else(|| io::Error::other("a ZooKeeper message is truncated"))
    }

    fn int(&mut self) -> io::Result<i32> {
        Ok(i32::from_be_bytes(
            self.take(4)?.try_into().unwrap_or_default(),
        ))
    }

    /// Reads a length-prefixed buffer. Null, encoded as length -1, reads as empty.
    fn buffer(&mut self) -> io::Result<&[u8]> {
        let length = self.int()?.max(0);
        self.take(length as usize)
    }

    fn text(&mut self) -> io::Result<String> {
        Ok(String::from_utf8_lossy(self.buffer()?).into_owned())
    }
}

/// A connection with one request in flight at a time.
struct Session {
    stream: TcpStream,
    timeout: Duration,
    /// The paths whose watches have fired.
    changed: BTreeSet<String>,
    /// The total size of the watch events received since the set of changed paths was last emptied.
    event_bytes: usize,
    bytes_max: usize,
}

impl Session {
    async fn open(source: &Source, server: &str) -> io::Result<Self> {
        let (host, port) = server.rsplit_once(':').unwrap_or((server, "2181"));
        let port = port
            .parse()
            .map_err(|_| io::Error::other("the port is not valid"))?;
        let found = ringscrape_dns::hosts::addresses(host.trim_matches(['[', ']']), port).await;
        let mut addresses = found.map_err(io::Error::other)?;
        if let Some(networks) = source.networks() {
            addresses.retain(|address| networks.allows(address.ip()));
            if addresses.is_empty() {
                return Err(io::Error::other(reach::refusal(server)));
            }
        }
        let mut session = Self {
            stream: TcpStream::connect(&addresses[..]).await?,
            timeout: Duration::ZERO,
            changed: BTreeSet::new(),
            event_bytes: 0,
            bytes_max: match source.is_stored() {
                true => STORED_TREE_BYTES_MAX,
                false => TREE_BYTES_MAX,
            },
        };
        let wanted_ms = source
            .duration("timeout")
            .as_millis()
            .try_into()
            .unwrap_or(i32::MAX);
        // The fields of a ConnectRequest: version, last zxid (two 32-bit integers), timeout,
        // session id (two 32-bit integers) and password.
        session
            .send(&[0, 0, 0, wanted_ms, 0, 0, 16], &[0; 16])
            .await?;
        let mut response = session.receive().await?;
        let _version = response.int()?;
        let granted_ms = response.int()?;
        if granted_ms <= 0 {
            return Err(io::Error::other("the server refuses the session"));
        }
        session.timeout = Duration::from_millis(granted_ms as u64);
        Ok(session)
    }

    async fn send(&mut self, words: &[i32], rest: &[u8]) -> io::Result<()> {
        let mut bytes = ((4 * words.len() + rest.len()) as u32)
            .to_be_bytes()
            .to_vec();
        for word in words {
            bytes.extend_from_slice(&word.to_be_bytes());
        }
        bytes.extend_from_slice(rest);
        self.stream.write_all(&bytes).await
    }

    async fn receive(&mut self) -> io::Result<Message> {
        let length = self.stream.read_u32().await?;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(
                "a message is too large: is this ZooKeeper's client port?",
            ));
        }
        let mut bytes = vec![0; length as usize];
        self.stream.read_exact(&mut bytes).await?;
        Ok(Message { bytes, position: 0 })
    }

    /// Returns the error code and body of the next response, recording any watch events that
    /// precede it.
    async fn read_response(&mut self) -> io::Result<(i32, Message)> {
        while self.event_bytes < self.bytes_max {
            let mut message = timeout(self.timeout, self.receive()).await??;
            let id = message.int()?;
            let _transaction = message.take(8)?;
            let code = message.int()?;
            if id != EVENT_ID {
                return Ok((code, message));
            }
            let _type_and_state = message.take(8)?;
            self.event_bytes += message.bytes.len();
            self.changed.insert(message.text()?);
        }
        Err(io::Error::other("the server sends too many events"))
    }

    /// Runs a read operation on `path` and sets a watch on it. Returns `None` if the node does not
    /// exist.
    async fn call(&mut self, operation: i32, path: &str) -> io::Result<Option<Message>> {
        let id = 1;
        let watch = [1];
        self.send(
            &[id, operation, path.len() as i32],
            &[path.as_bytes(), &watch].concat(),
        )
        .await?;
        match self.read_response().await? {
            (0, message) => Ok(Some(message)),
            (NO_NODE, _) => Ok(None),
            (NO_AUTH, _) => Err(io::Error::other(format!(
                "the ACL of {path} forbids reading"
            ))),
            (code, _) => Err(io::Error::other(format!("error {code} for {path}"))),
        }
    }

    /// The data of a node and the names of its children.
    async fn read_node(&mut self, path: &str) -> io::Result<Option<(Vec<u8>, Vec<String>)>> {
        let responses = (
            self.call(GET_DATA, path).await?,
            self.call(GET_CHILDREN, path).await?,
        );
        let (Some(mut data), Some(mut list)) = responses else {
            return Ok(None);
        };
        let mut children = Vec::new();
        for _ in 0..list.int()? {
            children.push(list.text()?);
        }
        Ok(Some((data.buffer()?.to_vec(), children)))
    }

    /// Waits until watches have fired. Pings keep the session alive and collect the events.
    async fn changes(&mut self) -> io::Result<BTreeSet<String>> {
        while self.changed.is_empty() {
            let _ = timeout(self.timeout / 3, self.stream.peek(&mut [0])).await;
            self.send(&[PING_ID, PING], &[]).await?;
            self.read_response().await?;
        }
        self.event_bytes = 0;
        Ok(std::mem::take(&mut self.changed))
    }
}
