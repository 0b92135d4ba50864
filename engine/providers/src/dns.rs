//! DNS discovery: a target for each record, using the name servers in `/etc/resolv.conf`.

use futures_util::future::join_all;
use ringscrape_discovery::prelude::*;
use ringscrape_dns::{RData, RecordType, Resolver};

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "dns",
        about: "A target for each record. Servers, `search` and `ndots` are those of \
                `/etc/resolv.conf`. A name that does not exist has no targets; one whose lookup \
                fails keeps them. Labels `__meta_dns_`: `name`, `srv_record_target`, \
                `srv_record_port`, `mx_record_target`, `ns_record_target`.",
        keys: &[&[
            key("names", Type::Texts, REQUIRED).doc("The names to look up."),
            key(
                "type",
                Type::ChoiceAnyCase(&["SRV", "A", "AAAA", "MX", "NS"]),
                "SRV",
            )
            .doc("The type of the records."),
            key("port", Type::Port, "").doc("Required unless `type` is `SRV`."),
            refresh_interval("30s"),
        ]],
        http: Http::None,
        check: |entry| {
            if !matches!(entry.text("type"), "SRV" | "") {
                entry.require(&["port"]);
            }
        },
    },
    metrics: &[&LOOKUPS, &FAILURES],
    run: |source| Box::pin(run(source)),
};

static LOOKUPS: Metric = Metric::counter("prometheus_sd_dns_lookups_total", "Names looked up.");
static FAILURES: Metric = Metric::counter(
    "prometheus_sd_dns_lookup_failures_total",
    "Lookups that no name server answered.",
);

const LOOKUPS_AT_ONCE: usize = 32;

async fn run(source: Source) {
    let mut by_name = vec![Vec::new(); source.texts("names").len()];
    loop {
        source.poll(Box::pin(list(&source, &mut by_name))).await;
    }
}

/// Looks up all names, and fails only if every lookup fails. `by_name` keeps each name's last good
/// targets.
async fn list(source: &Source, by_name: &mut [Vec<Target>]) -> Result<Vec<Target>> {
    let resolver = Resolver::read()?;
    let mut results = Vec::new();
    for names in source.texts("names").chunks(LOOKUPS_AT_ONCE) {
        results.extend(join_all(names.iter().map(|name| look_up(source, &resolver, name))).await);
    }
    let mut errors = Vec::new();
    for (kept, result) in by_name.iter_mut().zip(results) {
        source.add(&LOOKUPS);
        match result {
            Ok(targets) => *kept = targets,
            Err(error) => {
                source.add(&FAILURES);
                errors.push(error);
            }
        }
    }
    match errors.first() {
        Some(error) if errors.len() == by_name.len() => return Err(error.clone()),
        Some(error) => source.failed("some names", error),
        None => source.recovered("some names"),
    }
    Ok(by_name.concat())
}

async fn look_up(source: &Source, resolver: &Resolver, name: &str) -> Result<Vec<Target>> {
    let record_type = source.text("type").parse().unwrap_or(RecordType::SRV);
    let records = resolver.records(name, record_type).await?;
    let mut targets: Vec<_> = records
        .iter()
        .filter_map(|record| target(name, record, source.port()))
        .collect();
    // DNS servers rotate the order of their records, so sort the targets to keep that from looking
    // like a change.
    targets.sort_by(|a, b| a.get("__address__").cmp(b.get("__address__")));
    Ok(targets)
}

fn target(name: &str, record: &RData, mut port: u64) -> Option<Target> {
    let mut target = Target::new("__meta_dns_");
    let (host, label) = match record {
        RData::A(address) => (address.to_string(), None),
        RData::AAAA(address) => (address.to_string(), None),
        RData::MX(mail) => (mail.exchange.to_ascii(), Some("mx_record_target")),
        RData::NS(server) => (server.to_ascii(), Some("ns_record_target")),
        RData::SRV(service) => {
            port = service.port.into();
            target.set("srv_record_port", &port.to_string());
            (service.target.to_ascii(), Some("srv_record_target"))
        }
        _ => return None,
    };
    if let Some(label) = label {
        target.set(label, &host);
    }
    target.set("name", name);
    target.address(host.trim_end_matches('.'), port);
    Some(target)
}

#[cfg(test)]
mod tests {
    use crate::real_servers::{isolated, shell};
    use crate::testing::*;

    /// Starts two DNS servers. The first has no records and refuses every query.
    const DNSMASQ: &str = "
        printf 'nameserver 127.0.0.2\nnameserver 127.0.0.1\nsearch no.test test' >resolv.conf
        mount --bind resolv.conf /etc/resolv.conf
        serve='dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --bind-interfaces'
        $serve --listen-address=127.0.0.2
        $serve --listen-address=127.0.0.1 --local=/test/ --pid-file=$PWD/pid \
            --host-record=h.test,192.0.2.1,fd00::1 --cname=alias.test,h.test \
            --srv-host=_m._tcp.test,h.test,91 --mx-host=h.test,mail.test \
            --dns-rr=h.test,2,026e73047465737400 $(seq -f --srv-host=many.test,h%g.test,1 300)";

    #[test]
    fn records_of_dnsmasq_become_targets() {
        isolated(|| {
            shell(DNSMASQ);
            for (name, more, labels) in [
                (
                    "_m._tcp",
                    "",
                    "h.test:91 srv_record_target=h.test. srv_record_port=91",
                ),
                ("alias", "type: a, port: 7", "192.0.2.1:7"),
                ("h.test.", "type: AAAA, port: 7", "[fd00::1]:7"),
                (
                    "h",
                    "type: MX, port: 7",
                    "mail.test:7 mx_record_target=mail.test.",
                ),
                (
                    "h",
                    "type: NS, port: 7",
                    "ns.test:7 ns_record_target=ns.test.",
                ),
            ] {
                let targets = discover("dns", &format!("{{names: [{name}], {more}}}")).targets();
                assert_eq!(targets.len(), 1, "{name}");
                let labels = format!("name={name} __address__={labels}");
                assert_label_lines(&targets[0], "__meta_dns_", &labels);
            }
            assert_eq!(discover("dns", "names: [absent.test, h]").targets(), []);

            let mut run = discover("dns", "{names: [many, other.], refresh_interval: 500ms}");
            // A response with this many records needs TCP.
            run.until(&|targets| targets.len() == 300);
            run.error_with("cannot look up other.");
            shell("kill $(cat pid)");
            run.error_with("cannot look up many.");
            assert_eq!(run.status().targets, 300);
            assert!(run.metric("prometheus_sd_dns_lookup_failures_total") >= 2.0);
        });
    }
}
