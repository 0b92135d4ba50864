//! Lists the targets in a file, or as the pods of a Kubernetes API server.

use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use serde_json::json;

use super::{Addresses, GONE, NEW, STEP_TIMEOUT};
use crate::error::Error;

const GROUP_TARGETS: u32 = 100;

/// What starts a step.
pub(super) type Action = Box<dyn FnOnce() -> Result<(), Error>>;

/// A kind of discovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Kind {
    /// One JSON file, with groups of 100 targets.
    File,
    /// A list and a watch of pods, with one target each.
    Kubernetes,
}

pub(super) struct Source {
    addresses: Addresses,
    count: u32,
    place: Place,
}

enum Place {
    File(PathBuf),
    /// The server's address, and the connections on which a watch has begun.
    Server(SocketAddr, mpsc::Receiver<TcpStream>),
}

impl Source {
    /// Lists the first `count` targets.
    pub(super) fn new(
        kind: Kind,
        dir: &Path,
        addresses: Addresses,
        count: u32,
    ) -> Result<Self, Error> {
        let place = match kind {
            Kind::File => {
                let path = dir.join("targets.json");
                write_file(&path, &addresses, &Vec::from_iter(0..count))?;
                Place::File(path)
            }
            Kind::Kubernetes => serve(addresses.clone(), count).map_err(Error::io("serve pods"))?,
        };
        Ok(Self {
            addresses,
            count,
            place,
        })
    }

    pub(super) fn name(&self) -> &'static str {
        match self.place {
            Place::File(_) => "in a file",
            Place::Server(..) => "pods",
        }
    }

    /// The job's line that discovers the targets.
    pub(super) fn config(&self) -> String {
        match &self.place {
            Place::File(path) => format!("file_sd_configs: [files: [{}]]", json!(path)),
            Place::Server(address, _) => {
                format!("kubernetes_sd_configs: [{{role: pod, api_server: 'http://{address}'}}]")
            }
        }
    }

    /// Prepares a change that removes targets all over the list and appends new ones.
    pub(super) fn change(&self) -> Result<Action, Error> {
        let count = self.count;
        let step = self.count / GONE;
        let is_gone = |n: &u32| n.is_multiple_of(step) && n / step < GONE;
        match &self.place {
            Place::File(path) => {
                let (path, next) = (path.clone(), path.with_extension("next"));
                let targets = Vec::from_iter((0..count + NEW).filter(|n| !is_gone(n)));
                write_file(&next, &self.addresses, &targets)?;
                let rename = move || std::fs::rename(next, path);
                Ok(Box::new(|| rename().map_err(Error::io("replace the file"))))
            }
            Place::Server(_, watches) => {
                let first = watches.recv_timeout(STEP_TIMEOUT).ok();
                let watch = watches.try_iter().last().or(first);
                let watch = watch.ok_or_else(|| Error::Child("no watch has begun".into()))?;
                let gone = (0..count).filter(is_gone).map(|n| ("DELETED", n));
                let events = gone.chain((count..count + NEW).map(|n| ("ADDED", n)));
                let events = String::from_iter(events.map(|(kind, n)| {
                    let pod = pod(&self.addresses, n);
                    format!("{{\"type\":\"{kind}\",\"object\":{pod}}}\n")
                }));
                let send = move || (&watch).write_all(events.as_bytes());
                Ok(Box::new(move || {
                    send().map_err(Error::io("send the events"))
                }))
            }
        }
    }
}

fn write_file(path: &Path, addresses: &Addresses, targets: &[u32]) -> Result<(), Error> {
    let groups = targets.chunk_by(|a, b| a / GROUP_TARGETS == b / GROUP_TARGETS);
    let groups = Vec::from_iter(groups.map(|group| {
        let targets = Vec::from_iter(group.iter().map(|n| addresses.of(*n)));
        let rack = (group[0] / GROUP_TARGETS).to_string();
        json!({"targets": targets, "labels": {"rack": rack}}).to_string()
    }));
    let text = format!("[{}]", groups.join(",\n"));
    std::fs::write(path, text).map_err(Error::io(format!("write {}", path.display())))
}

fn pod(addresses: &Addresses, n: u32) -> String {
    let address = addresses.of(n);
    let app = n / GROUP_TARGETS;
    let ip = address.ip();
    let port = address.port();
    let node = n % 5_000;
    format!(
        "{{\"metadata\":{{\"name\":\"app-{app}-{n}\",\"namespace\":\"n\",\
         \"uid\":\"{n:08x}-0000-4000-8000-{n:012x}\",\
         \"resourceVersion\":\"2\",\"labels\":{{\"app\":\"app-{app}\"}}}},\
         \"spec\":{{\"nodeName\":\"node-{node}\",\"containers\":[{{\"name\":\"main\",\
         \"ports\":[{{\"containerPort\":{port}}}]}}]}},\
         \"status\":{{\"phase\":\"Running\",\"podIP\":\"{ip}\"}}}}"
    )
}

/// Starts a server that responds to each list with `count` pods, and keeps each watch open.
fn serve(addresses: Addresses, count: u32) -> io::Result<Place> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let (begun, watches) = mpsc::channel();
    let mut open = Vec::new();
    let mut response = move |stream: TcpStream| {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
        let mut out = BufWriter::with_capacity(1 << 16, &stream);
        out.write_all(b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n")?;
        if head.contains("watch=true") {
            out.flush()?;
            open.push(stream.try_clone()?);
            return begun.send(stream.try_clone()?).map_err(io::Error::other);
        }
        out.write_all(br#"{"kind":"PodList","metadata":{"resourceVersion":"1"},"items":["#)?;
        for n in 0..count {
            write!(
                out,
                "{}{}",
                if n > 0 { "," } else { "" },
                pod(&addresses, n)
            )?;
        }
        out.write_all(b"]}")?;
        out.flush()
    };
    // ringscrape asks again if a response fails.
    std::thread::spawn(move || {
        listener
            .incoming()
            .flatten()
            .for_each(|stream| drop(response(stream)))
    });
    Ok(Place::Server(address, watches))
}
