//! Looks up the addresses of host names, and DNS records, with the name servers in
//! `/etc/resolv.conf`.

#![forbid(unsafe_code)]

mod candidates;
mod found;
#[doc(hidden)]
pub mod hosts;
mod query;
mod search;
mod servers;
mod settings;
mod sockets;
#[cfg(test)]
mod testing;
mod tiers;

pub use hickory_resolver::proto::rr::{RData, RecordType};

use candidates::{candidates, service_candidates};
use futures_util::future::select_ok;
use hickory_resolver::proto::rr::Record;
use query::{DATAGRAM_BYTES, Options};
use std::net::SocketAddr;

/// The name servers and search domains of the system.
#[derive(Debug)]
pub struct Resolver(resolv_conf::Config);

impl Resolver {
    /// Reads `/etc/resolv.conf`, skipping lines that it does not understand.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read() -> Result<Self, String> {
        let text = std::fs::read("/etc/resolv.conf")
            .map_err(|cause| format!("cannot read /etc/resolv.conf: {cause}"))?;
        Ok(Self(resolv_conf::Config::parse_with_errors(&text).0))
    }

    /// Looks up `name` as Prometheus does: queries the servers in order and stops at the first
    /// fully qualified candidate name that exists, even if it has no records of this type.
    ///
    /// # Errors
    /// No candidate name was found, and the lookup of at least one failed on every server.
    pub async fn records(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, String> {
        let mut outcome = Ok(Vec::new());
        for candidate in candidates(&self.0, name) {
            match self.ask_in_order(&candidate, kind).await {
                Ok(None) => {}
                Ok(Some(records)) => {
                    return Ok(records.into_iter().map(|record| record.data).collect());
                }
                Err(cause) => outcome = Err(format!("cannot look up {candidate}: {cause}")),
            }
        }
        outcome
    }

    /// Returns the hosts and ports of a name's SRV records. Queries all servers at once and uses
    /// the first response with records, so that an unresponsive server causes no delay.
    ///
    /// # Errors
    /// No server returned SRV records.
    pub async fn services(&self, name: &str) -> Result<Vec<(String, u16)>, String> {
        let names = service_candidates(&self.0, name);
        let search = |server| Box::pin(self.services_at(server, &names));
        let (services, _) = select_ok(self.servers().into_iter().map(search)).await?;
        Ok(services)
    }

    /// The name servers to query. Defaults to localhost if there is no `nameserver` line.
    fn servers(&self) -> Vec<SocketAddr> {
        let servers = self.0.get_nameservers_or_local().into_iter();
        servers.map(|ip| SocketAddr::new(ip.into(), 53)).collect()
    }

    /// Gives each server 2 s as Prometheus does, so that a silent one delays the next only briefly.
    /// If none answers, they get `timeout` and `attempts`, because the next search domain may have
    /// a different host of the same name.
    async fn ask_in_order(&self, name: &str, kind: RecordType) -> query::Answer {
        let brief = Options::brief(Some(DATAGRAM_BYTES));
        let mut causes = Vec::new();
        for server in self.servers() {
            match query::ask(server, name, kind, brief).await {
                Ok(records) => return Ok(records),
                Err(cause) => causes.push(cause),
            }
        }
        let Options {
            timeout, attempts, ..
        } = Options::of(&self.0);
        let patient = Options {
            timeout,
            attempts,
            ..brief
        };
        let ask = |server| query::ask(server, name, kind, patient);
        if let Ok((records, _)) = select_ok(self.servers().into_iter().map(ask)).await {
            return Ok(records);
        }
        Err(causes.join("; "))
    }

    /// The SRV records of the first of `names` that has any.
    async fn services_at(
        &self,
        server: SocketAddr,
        names: &[String],
    ) -> Result<Vec<(String, u16)>, String> {
        let options = Options::of(&self.0);
        let mut error = format!("{server}: no SRV records");
        for name in names {
            let mut services = Vec::new();
            match query::ask(server, name, RecordType::SRV, options).await {
                Ok(records) => services.extend(records.iter().flatten().filter_map(service)),
                Err(cause) => error = cause,
            }
            if !services.is_empty() {
                return Ok(services);
            }
        }
        Err(error)
    }
}

fn service(record: &Record) -> Option<(String, u16)> {
    match &record.data {
        RData::SRV(service) => Some((service.target.to_ascii(), service.port)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn services_are_asked_with_edns() {
        for text in ["", "options edns0"] {
            let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let address = server.local_addr().unwrap();
            let resolver = Resolver(resolv_conf::Config::parse(text).unwrap());
            let names = ["a.test.".to_owned()];
            let mut bytes = Vec::with_capacity(512);
            tokio::select! {
                ended = resolver.services_at(address, &names) => panic!("{ended:?}"),
                _ = server.recv_buf_from(&mut bytes) => {}
            }
            let query = hickory_resolver::proto::op::Message::from_vec(&bytes).unwrap();
            assert_eq!(query.edns.map(|edns| edns.max_payload()), Some(1232));
        }
    }

    #[test]
    fn an_empty_file_means_the_local_server() {
        let servers = Resolver(resolv_conf::Config::parse("").unwrap()).servers();
        assert_eq!(servers[0].to_string(), "127.0.0.1:53");
    }
}
