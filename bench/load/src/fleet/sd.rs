//! Opens a fleet's listeners, and writes its target list and a configuration that scrapes it.

use std::fmt::Write as _;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use socket2::{Domain, Socket, Type};

use super::args::FleetArgs;
use crate::error::Error;
use crate::replay::Bodies;
use crate::replay::company::EXTERNAL_LABEL;
use crate::units::prometheus_duration;

/// The sockets of the simulated targets.
pub(super) struct Listeners {
    pub(super) open: Vec<TcpListener>,
    /// The addresses of the listening sockets in `open`, in the same order.
    pub(super) addresses: Vec<SocketAddr>,
    /// A socket for targets that are down. It is bound but not listening, so connections to its
    /// port are refused and nobody else can take the port.
    pub(super) closed: Option<(Socket, SocketAddr)>,
}

/// Opens the ports that `args` ask for.
pub(super) fn listen(args: &FleetArgs) -> Result<Listeners, Error> {
    let mut open = Vec::new();
    let mut addresses = Vec::new();
    for index in 0..args.ports {
        let port = if args.port == 0 { 0 } else { args.port + index };
        let address = SocketAddr::from((args.listen_ip, port));
        let listener = bind(address, 4096)?;
        addresses.push(
            listener
                .local_addr()
                .map_err(Error::io("read a listener's address"))?,
        );
        open.push(listener);
    }
    let closed = if args.faults.down > 0.0 {
        let fail = |error| Error::io("reserve a port for targets that are down")(error);
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).map_err(fail)?;
        socket
            .bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())
            .map_err(fail)?;
        let address = socket.local_addr().map_err(fail)?.as_socket();
        address.map(|address| (socket, address))
    } else {
        None
    };
    Ok(Listeners {
        open,
        addresses,
        closed,
    })
}

/// Opens a TCP listener with an explicit backlog, since thousands of connections may come at once.
pub(crate) fn bind(address: SocketAddr, backlog: i32) -> Result<TcpListener, Error> {
    let make = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        socket.listen(backlog)?;
        Ok::<TcpListener, std::io::Error>(socket.into())
    };
    make().map_err(Error::io(format!("listen on {address}")))
}

/// The `instance` label of a target. It has a realistic length, and the sink parses the target
/// number from it.
pub(crate) fn instance(target: u32) -> String {
    format!("node-{target:06}.fleet.internal:9100")
}

/// Parses the target number from an `instance` label in the format that [`instance`] writes.
/// Returns `None` for any other text.
pub(crate) fn read_instance(label: &str) -> Option<u32> {
    label
        .strip_prefix("node-")?
        .strip_suffix(".fleet.internal:9100")?
        .parse()
        .ok()
}

/// The path that a target is scraped at.
pub(super) fn path(target: u32) -> String {
    format!("/t/{target}/metrics")
}

/// All targets in the JSON that file_sd and http_sd share.
pub(super) fn file_sd(args: &FleetArgs, bodies: Option<&Bodies>, listeners: &Listeners) -> String {
    let closed = listeners.closed.as_ref().map(|closed| closed.1);
    file_sd_at(args, bodies, &listeners.addresses, closed, 0)
}

/// Like [`file_sd`], after `step` steps of a company's rollouts.
pub(super) fn file_sd_at(
    args: &FleetArgs,
    bodies: Option<&Bodies>,
    open: &[SocketAddr],
    closed: Option<SocketAddr>,
    step: u64,
) -> String {
    let company = bodies.and_then(|bodies| bodies.recording.company.as_ref());
    let mut out = String::with_capacity(args.targets as usize * 140);
    out.push('[');
    for target in 0..args.targets {
        let address = match closed {
            Some(closed) if args.faults.refuses(target) => closed,
            _ => open[target as usize % open.len()],
        };
        let number = company.map_or(args.first_target + target, |company| {
            company.target(target, step)
        });
        let labels = match bodies.map(|bodies| &bodies.recording) {
            None => format!("\"instance\":\"{}\",", instance(number)),
            Some(recording) => recording
                .target_labels(number)
                .iter()
                .map(|(name, value)| format!("\"{name}\":\"{value}\","))
                .collect(),
        };
        let _ = write!(
            out,
            "{}{{\"targets\":[\"{address}\"],\"labels\":{{{labels}\
             \"__metrics_path__\":\"{}\"}}}}",
            if target == 0 { "\n" } else { ",\n" },
            path(number)
        );
    }
    out.push_str("\n]\n");
    out
}

/// Splits `list`, the JSON target list from [`file_sd`], into groups of `absent` targets each, and
/// returns the list without group number `turn`.
pub(super) fn without(list: &str, absent: usize, turn: usize) -> String {
    let targets: Vec<&str> = list.lines().filter(|line| line.starts_with('{')).collect();
    let first = turn * absent % targets.len().max(1);
    let (before, from) = targets.split_at(first);
    let after = from.get(absent..).unwrap_or_default();
    let left: Vec<&str> = before
        .iter()
        .chain(after)
        .map(|line| line.trim_end_matches(','))
        .collect();
    format!("[\n{}\n]\n", left.join(",\n"))
}

/// A Prometheus configuration that scrapes the targets in `file_sd` and sends the samples to
/// `remote_write_url`, if given. It asks for protobuf if there are `bodies` that offer it.
pub(crate) fn config(
    args: &FleetArgs,
    bodies: Option<&Bodies>,
    file_sd: &Path,
    remote_write_url: Option<&str>,
) -> String {
    let interval = prometheus_duration(args.scrape_interval);
    let is_company = bodies.is_some_and(|bodies| bodies.recording.company.is_some());
    let external = match (is_company, EXTERNAL_LABEL) {
        (true, (name, value)) => format!("  external_labels: {{{name}: {value}}}\n"),
        (false, _) => String::new(),
    };
    let mut out = format!(
        "global:\n  scrape_interval: {interval}\n  scrape_timeout: {interval}\n{external}\
         scrape_configs:\n  - job_name: {}\n    file_sd_configs:\n      - files: ['{}']\n",
        args.job,
        file_sd.display()
    );
    if bodies.is_some_and(|bodies| bodies.protobuf) {
        out.push_str("    scrape_protocols: [PrometheusProto, PrometheusText0.0.4]\n");
        // Otherwise Prometheus 3.5 drops the classic buckets of a histogram that has native ones.
        out.push_str("    always_scrape_classic_histograms: true\n");
    }
    if is_company {
        out.push_str("    honor_labels: true\n    honor_timestamps: true\n");
    }
    if args.https {
        let ca_file = super::certificate::ca_file(file_sd);
        let _ = write!(
            out,
            "    scheme: https\n    tls_config:\n      ca_file: '{}'\n",
            ca_file.display()
        );
    }
    if let Some(url) = remote_write_url {
        let _ = write!(out, "remote_write:\n  - url: {url}\n");
    }
    out
}

/// Writes the target list for `--file-sd` and the configuration for `--write-config`.
pub(super) fn write_files(
    args: &FleetArgs,
    bodies: Option<&Bodies>,
    list: &str,
) -> Result<(), Error> {
    let mut list_path = args.file_sd.clone();
    if let Some(path) = &args.write_config {
        // Without --file-sd, the target list is written next to the configuration.
        let beside = list_path.get_or_insert_with(|| path.with_extension("targets.json"));
        let beside =
            std::path::absolute(beside).map_err(Error::io("find the working directory"))?;
        write(
            path,
            &config(args, bodies, &beside, args.remote_write_url.as_deref()),
        )?;
    }
    match list_path {
        Some(path) => write(&path, list),
        None => Ok(()),
    }
}

/// Writes the addresses as JSON.
pub(crate) fn write_ready(path: &Path, addresses: &[SocketAddr]) -> Result<(), Error> {
    let list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    write_whole(path, &serde_json::json!({ "addresses": list }).to_string())
}

/// Writes a file atomically, by renaming a temporary file.
pub(super) fn write_whole(path: &Path, text: &str) -> Result<(), Error> {
    let partial = path.with_extension("partial");
    write(&partial, text)?;
    fs::rename(&partial, path).map_err(Error::io(format!("write {}", path.display())))
}

pub(crate) fn write(path: &Path, text: &str) -> Result<(), Error> {
    fs::write(path, text).map_err(Error::io(format!("write {}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_gives_the_target_back() {
        for target in [0, 7, 999_999, 1_000_000] {
            assert_eq!(read_instance(&instance(target)), Some(target));
        }
        for label in ["", "node-1", "127.0.0.1:9100", "node-x.fleet.internal:9100"] {
            assert_eq!(read_instance(label), None);
        }
    }

    #[test]
    fn every_target_is_left_out_in_turn() {
        let args = FleetArgs {
            targets: 7,
            ..FleetArgs::default()
        };
        let list = file_sd(&args, None, &listen(&args).unwrap());
        let read = |text: &str| -> Vec<serde_json::Value> { serde_json::from_str(text).unwrap() };
        let all = read(&list);
        assert_eq!(read(&without(&list, 0, 3)), all);
        let mut absent = Vec::new();
        for turn in 0..4 {
            let left = read(&without(&list, 2, turn));
            absent.extend(all.iter().filter(|value| !left.contains(value)).cloned());
        }
        assert_eq!(absent, all);
    }

    #[test]
    fn lists_are_json_and_refusing_targets_point_to_a_closed_port() {
        let mut args = FleetArgs {
            targets: 50,
            ports: 3,
            ..FleetArgs::default()
        };
        args.faults.down = 50.0;
        let listeners = listen(&args).unwrap();
        let closed = listeners.closed.as_ref().unwrap().1.to_string();
        let list: serde_json::Value =
            serde_json::from_str(&file_sd(&args, None, &listeners)).unwrap();
        let list = list.as_array().unwrap();
        assert_eq!(list.len(), 50);
        let refusing = list
            .iter()
            .filter(|group| group["targets"][0] == closed.as_str())
            .count();
        let expected = (0..50)
            .filter(|target| args.faults.refuses(*target))
            .count();
        assert_eq!(refusing, expected);
        assert!(refusing > 0);
        assert!(std::net::TcpStream::connect(&closed).is_err());
    }
}
