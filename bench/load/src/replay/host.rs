//! Decides how one target differs from the recording, as one host differs from another.
//!
//! A host has its own names for itself and for some devices, lacks some devices, handlers and
//! status codes, and is more or less busy. Everything is a function of the target's number.

use crate::profile::scatter;
use crate::scheme::{identity, label_hash};

/// The labels that discovery gives a target, besides `job`.
pub(crate) const TARGET_LABELS: [&str; 3] = ["instance", "namespace", "pod"];

/// Labels whose values name the host.
const OWN: [&[u8]; 11] = [
    b"addr",
    b"address",
    b"host",
    b"hostname",
    b"machine_id",
    b"node",
    b"nodename",
    b"serial",
    b"server_id",
    b"uuid",
    b"wwn",
];
/// Labels that name one of the host's containers or pods, if their value has a long hexadecimal id.
const OBJECTS: [&[u8]; 4] = [b"container_id", b"id", b"name", b"uid"];
const ID_DIGITS_MIN: usize = 12;
/// A host has a name of its own for one in this many values of the label `device`.
const OWN_DEVICE_ONE_IN: u64 = 4;
/// Labels whose values stand for things that a host may lack, or may not have used yet.
const OPTIONAL: [&[u8]; 8] = [
    b"code",
    b"cpu",
    b"device",
    b"handler",
    b"mountpoint",
    b"path",
    b"resource",
    b"status",
];
/// A host lacks one in this many values of those labels.
const LACKS_ONE_IN: u64 = 10;

/// Addresses are numbered within 10.64.0.0/10, and these two factors are inverse in that range.
const ADDRESSES: u32 = 1 << 22;
const TO_ADDRESS: u32 = 40_503;
const TO_TARGET: u32 = {
    // Newton's iteration doubles the number of right bits in each step.
    let mut inverse = TO_ADDRESS;
    let mut step = 0;
    while step < 4 {
        inverse = inverse.wrapping_mul(2u32.wrapping_sub(TO_ADDRESS.wrapping_mul(inverse)));
        step += 1;
    }
    inverse
};

/// The differences of one target.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Host {
    /// `None` for a target that gives the recorded responses unchanged.
    seed: Option<u64>,
}

/// A label that can make a difference between hosts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Varying {
    hash: u64,
    is_own: bool,
    is_device: bool,
}

impl Varying {
    /// `None` for a label that all hosts have alike.
    pub(super) fn of(name: &[u8], value: &[u8]) -> Option<Varying> {
        let mut numbers = value.split(|byte| !byte.is_ascii_hexdigit());
        let is_own = OWN.contains(&name)
            || OBJECTS.contains(&name) && numbers.any(|digits| digits.len() >= ID_DIGITS_MIN);
        (!value.is_empty() && (is_own || OPTIONAL.contains(&name))).then(|| Varying {
            hash: label_hash(name, value),
            is_own,
            is_device: name == b"device",
        })
    }
}

impl Host {
    pub(super) fn new(target: u32, as_recorded: bool) -> Host {
        Host {
            seed: (!as_recorded).then(|| scatter(u64::from(target) + 1)),
        }
    }

    pub(super) fn is_as_recorded(self) -> bool {
        self.seed.is_none()
    }

    fn lot(self, hash: u64) -> Option<u64> {
        self.seed.map(|seed| identity(seed ^ hash))
    }

    /// Whether the host lacks the series with this label.
    pub(super) fn lacks(self, label: Varying) -> bool {
        let lot = self.lot(label.hash);
        !label.is_own && lot.is_some_and(|lot| lot.is_multiple_of(LACKS_ONE_IN))
    }

    /// Appends what the host adds to the value of this label.
    pub(super) fn put_suffix(self, label: Varying, out: &mut Vec<u8>) {
        let Some(lot) = self.lot(label.hash) else {
            return;
        };
        if label.is_own || label.is_device && (lot >> 8).is_multiple_of(OWN_DEVICE_ONE_IN) {
            out.push(b'-');
            out.extend((0..6).map(|at| b"0123456789abcdef"[(lot >> (32 + 4 * at)) as usize & 15]));
        }
    }

    /// The factor, from 1 to 4, on the values of a family that moves.
    pub(super) fn factor(self, family: u64) -> Option<f64> {
        let lot = self.lot(family)?;
        Some(1.0 + 3.0 * (lot >> 11) as f64 / (1u64 << 53) as f64)
    }
}

/// The values of [`TARGET_LABELS`], in the forms and with the varying lengths of Kubernetes.
pub(super) fn target_labels(target: u32, program: &str) -> [String; 3] {
    const NAMESPACES: [&str; 5] = ["monitoring", "kube-system", "shop", "payments-eu", "search"];
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let letters = |mut lot: u64, count: usize| -> String {
        let mut next = || {
            let letter = LETTERS[(lot % LETTERS.len() as u64) as usize];
            lot /= LETTERS.len() as u64;
            char::from(letter)
        };
        (0..count).map(|_| next()).collect()
    };
    let [_, b, c, d] = (target.wrapping_mul(TO_ADDRESS) % ADDRESSES).to_be_bytes();
    let lot = scatter(u64::from(target) + 1);
    let namespace = NAMESPACES[(lot >> 40) as usize % NAMESPACES.len()];
    let set = label_hash(namespace.as_bytes(), program.as_bytes());
    [
        format!("10.{}.{c}.{d}:9100", 64 + b),
        namespace.to_owned(),
        format!("{program}-{}-{}", letters(set, 10), letters(lot, 5)),
    ]
}

/// The number of the target with this `instance` label.
pub(crate) fn read_instance(label: &str) -> Option<u32> {
    let address: std::net::Ipv4Addr = label.strip_suffix(":9100")?.parse().ok()?;
    let number = address.to_bits().checked_sub(0x0a40_0000)?;
    (number < ADDRESSES).then(|| number.wrapping_mul(TO_TARGET) % ADDRESSES)
}
