//! Generates realistic exposition bodies from a seed.
//!
//! The seed changes the values only: two seeds are two scrapes of one target.

/// Generates a body like node_exporter's: about 80 bytes per sample, few labels, and integers,
/// short decimals and Go `%g` numbers. Families are kept whole, so it may have a few more than
/// `samples` lines.
pub fn node_like(samples: usize, seed: u64) -> String {
    let mut values = Values(seed | 1);
    let mut body = Body::default();
    let mut round = 0;
    while body.samples < samples {
        let cpus = (samples - body.samples).div_ceil(20).min(16);
        node_families(&mut body, &mut values, round, cpus);
        round += 1;
    }
    body.text
}

/// Appends one set of families, whose names contain `round`.
fn node_families(body: &mut Body, values: &mut Values, round: usize, cpus: usize) {
    body.family(&format!("node_cpu_seconds_{round}_total"), "counter");
    for cpu in 0..cpus {
        for mode in [
            "idle", "iowait", "irq", "nice", "softirq", "steal", "system", "user",
        ] {
            let labels = format!("cpu=\"{cpu}\",mode=\"{mode}\"");
            body.sample(&labels, &values.hundredths());
        }
    }
    for name in [
        "reads_completed",
        "read_bytes",
        "io_time_seconds",
        "writes_completed",
    ] {
        body.family(&format!("node_disk_{name}_{round}_total"), "counter");
        for disk in ["dm-0", "nvme0n1", "nvme1n1", "sda", "sdb", "sdc"] {
            let value = match name {
                "io_time_seconds" => values.ratio(),
                _ => values.go(1e12),
            };
            body.sample(&format!("device=\"{disk}\""), &value);
        }
    }
    body.family(&format!("node_filesystem_avail_bytes_{round}"), "gauge");
    for (dev, kind, mount) in [
        ("/dev/nvme0n1p2", "ext4", "/"),
        ("/dev/nvme0n1p1", "vfat", "/boot/efi"),
        ("tmpfs", "tmpfs", "/run/user/1000"),
        ("/dev/mapper/data-lv0", "xfs", "/var/lib/containers"),
    ] {
        let labels = format!("device=\"{dev}\",fstype=\"{kind}\",mountpoint=\"{mount}\"");
        body.sample(&labels, &values.go(1e12));
    }
    for name in [
        "MemFree",
        "Buffers",
        "Cached",
        "SwapTotal",
        "Active_anon",
        "Slab",
        "Mapped",
    ] {
        body.family(&format!("node_memory_{name}_bytes_{round}"), "gauge");
        body.sample("", &values.go(1e11));
    }
    for name in [
        "procs_running",
        "procs_blocked",
        "context_switches_total",
        "forks_total",
    ] {
        body.family(&format!("node_{name}_{round}"), "gauge");
        body.sample("", &values.integer());
    }
}

/// Generates a body like kube-state-metrics': about 220 bytes per sample, long label lists, and
/// values that are 0, 1 or timestamps. It may have a few more than `samples` lines.
pub fn kube_like(samples: usize, seed: u64) -> String {
    let mut values = Values(seed | 1);
    let mut body = Body::default();
    let pods: Vec<String> = (0..samples.div_ceil(7)).map(pod_labels).collect();
    body.family("kube_pod_info", "gauge");
    for (index, pod) in pods.iter().enumerate() {
        let rack = index % 16;
        let host = index % 200;
        let net = index / 250;
        let ip = index % 250;
        let labels = format!(
            "{pod},host_ip=\"10.{rack}.{host}.17\",pod_ip=\"10.128.{net}.{ip}\",\
             node=\"ip-10-{rack}-{host}-17.eu-west-1.compute.internal\",\
             created_by_kind=\"ReplicaSet\",host_network=\"false\""
        );
        body.sample(&labels, "1");
    }
    body.family("kube_pod_status_phase", "gauge");
    for pod in &pods {
        for phase in ["Pending", "Succeeded", "Failed", "Unknown", "Running"] {
            let value = if phase == "Running" { "1" } else { "0" };
            body.sample(&format!("{pod},phase=\"{phase}\""), value);
        }
    }
    body.family("kube_pod_start_time", "gauge");
    for pod in &pods {
        body.sample(pod, &values.time());
    }
    body.text
}

fn pod_labels(pod: usize) -> String {
    let app = ["checkout", "payments-api", "search-indexer", "web"][pod % 4];
    let hash = (pod as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!(
        "namespace=\"team-{}\",pod=\"{app}-{:08x}-{:05x}\",uid=\"{:08x}-{:04x}-4{:03x}-9{:03x}-{:012x}\"",
        pod % 13,
        hash >> 32,
        hash & 0xf_ffff,
        hash >> 32,
        hash & 0xffff,
        hash >> 52,
        (hash >> 20) & 0xfff,
        hash & 0xffff_ffff_ffff
    )
}

#[derive(Default)]
struct Body {
    text: String,
    samples: usize,
    /// The name of the current family.
    name: String,
}

impl Body {
    fn family(&mut self, name: &str, kind: &str) {
        let help = "Help text of the usual length, from the exporter's authors.";
        self.text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        self.name = name.to_owned();
    }

    fn sample(&mut self, labels: &str, value: &str) {
        self.samples += 1;
        self.text += &match labels {
            "" => format!("{} {value}\n", self.name),
            _ => format!("{}{{{labels}}} {value}\n", self.name),
        };
    }
}

/// Values of the kinds that exporters expose.
struct Values(u64);

impl Values {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn integer(&mut self) -> String {
        let digits = self.next() % 7;
        (self.next() % 10_u64.pow(digits as u32 + 1)).to_string()
    }

    fn hundredths(&mut self) -> String {
        let value = self.next() % 100_000_000;
        format!("{}", value as f64 / 100.0)
    }

    /// A value with full f64 precision, like an accumulated sum of seconds.
    fn ratio(&mut self) -> String {
        format!("{}", (self.next() >> 11) as f64 / (1_u64 << 40) as f64)
    }

    /// Go's `%g`, which writes integers from 1e6 on in scientific form.
    fn go(&mut self, below: f64) -> String {
        let value = (self.next() % below as u64) / 4096 * 4096;
        if value < 1_000_000 {
            return value.to_string();
        }
        let text = format!("{:e}", value as f64);
        let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        format!("{mantissa}e+{exponent:0>2}")
    }

    fn time(&mut self) -> String {
        let seconds = 1_700_000_000 + self.next() % 40_000_000;
        let text = format!("{:e}", seconds as f64);
        let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        format!("{mantissa}e+{exponent:0>2}")
    }
}

#[cfg(test)]
mod tests {
    use super::{kube_like, node_like};

    fn samples(body: &str) -> usize {
        body.lines().filter(|line| !line.starts_with('#')).count()
    }

    #[test]
    fn bodies_are_of_the_size_asked_for() {
        for size in [1, 100, 1_000, 5_000] {
            let node = samples(&node_like(size, 1));
            assert!((size..size + 200).contains(&node), "{size}: {node}");
            let kube = samples(&kube_like(size, 1));
            assert!((size..size + 8).contains(&kube), "{size}: {kube}");
        }
    }

    /// Each line of `body` without its sample value.
    fn around(body: &str) -> Vec<&str> {
        body.lines()
            .map(|line| match line.rsplit_once(' ') {
                Some((series, _)) if !line.starts_with('#') => series,
                _ => line,
            })
            .collect()
    }

    #[test]
    fn a_seed_changes_values_only() {
        assert_eq!(node_like(1_000, 7), node_like(1_000, 7));
        for (first, second) in [
            (node_like(1_000, 1), node_like(1_000, 99)),
            (kube_like(1_000, 1), kube_like(1_000, 99)),
        ] {
            assert_ne!(first, second);
            assert_eq!(around(&first), around(&second));
        }
    }
}
