//! Turns an exposition body into what the WAL stores: the target, blocks of encoded
//! label sets, and values.

use ringscrape_base::varint::{put_varint, varint_len};
use std::sync::Arc;

use ringscrape_engine::labels::{LabelsBuilder, Value};
use ringscrape_engine::parse::{
    Comment, Dialect, Next, comments, kind_in_force, next_piece, series_labels,
};
use ringscrape_wal::definition::{
    Block, BlockEntry, BlockLabels, Family, FamilyKind, Hole, Layout, Route, Run, Target, next_id,
};
use ringscrape_wal::scrape::Scrape;

const ENTRIES_PER_BLOCK: usize = 1_000;
const TARGET_LABELS: [(&str, &str); 2] = [("instance", "node-0042.example:9100"), ("job", "node")];

/// A target, and the ordered list of series (`Layout`) in its bodies.
#[derive(Debug, Clone)]
pub struct Logged {
    target: Arc<Target>,
    route: Arc<Route>,
    layout: Arc<Layout>,
}

impl Logged {
    /// Builds the target and its list of series from a text body, without relabelling.
    ///
    /// # Panics
    /// `BUG:` if `body` does not parse.
    pub fn new(body: &str) -> Self {
        let mut labels = LabelsBuilder::new();
        let mut kind = FamilyKind::Unknown;
        let mut series = Vec::new();
        let mut families = Vec::new();
        each_piece(body, |piece| {
            for comment in comments(Dialect::Text, piece.prefix) {
                add(&mut families, &comment);
            }
            kind = kind_in_force(Dialect::Text, piece.prefix, kind);
            series_labels(Dialect::Text, piece.series, kind, &mut labels)
                .expect("BUG: the body's labels do not parse");
            for ((name, _), index) in TARGET_LABELS.iter().zip(0..) {
                labels.set(name, Value::Target(index));
            }
            series.push(labels.clone());
        });
        // The series are split into blocks, and the first block gets the metadata of all families.
        let runs = series.chunks(ENTRIES_PER_BLOCK).map(|entries| Run {
            block: Arc::new(block(entries, std::mem::take(&mut families))),
            from: 0,
            to: entries.len() as u32,
        });
        Self {
            target: Arc::new(Target {
                id: next_id(),
                key: 1,
                labels: target_labels(),
            }),
            route: Arc::new(Route {
                id: next_id(),
                endpoints: Box::new(["receiver".into()]),
            }),
            layout: Arc::new(Layout {
                id: next_id(),
                runs: runs.collect(),
                len: series.len() as u32,
            }),
        }
    }

    /// Builds a scrape record from the values of `body`, which must have the series given to `new`.
    ///
    /// # Panics
    /// `BUG:` if `body` has a different number of samples.
    pub fn scrape(&self, body: &str, timestamp_ms: i64) -> Arc<Scrape> {
        let mut values = Vec::new();
        each_piece(body, |piece| values.push(piece.value));
        assert_eq!(
            values.len(),
            self.layout.len as usize,
            "BUG: wrong number of samples"
        );
        Arc::new(Scrape {
            target: self.target.clone(),
            route: self.route.clone(),
            timestamp_ms,
            layout: self.layout.clone(),
            values,
            stale: Box::new([]),
            sides: None,
        })
    }

    /// A copy of `scrape` that is `steps` intervals later, with half of the values increased a
    /// little.
    pub fn later(&self, scrape: &Scrape, steps: u32) -> Arc<Scrape> {
        let mut later = scrape.clone();
        later.timestamp_ms += 15_000 * i64::from(steps);
        for (value, index) in later.values.iter_mut().zip(0_u32..) {
            if index % 2 == 1 {
                *value += f64::from(steps * (index % 97));
            }
        }
        Arc::new(later)
    }

    /// A copy of `scrape` for another target with the same series.
    pub fn of_another(&self, scrape: &Scrape, number: u32) -> Arc<Scrape> {
        self.of_instance(scrape, number, format!("node-{number:04}.example:9100"))
    }

    /// Like `of_another`, but the targets' labels differ throughout and in length, as those of pods
    /// do.
    pub fn of_a_pod(&self, scrape: &Scrape, number: u32) -> Arc<Scrape> {
        let hash = u64::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.of_instance(
            scrape,
            number,
            format!("node-{:x}", hash >> (number % 5 * 4)),
        )
    }

    fn of_instance(&self, scrape: &Scrape, number: u32, instance: String) -> Arc<Scrape> {
        let mut other = Scrape::clone(&self.later(scrape, number + 1));
        other.timestamp_ms = scrape.timestamp_ms + i64::from(number * 37);
        let mut labels = target_labels();
        labels[0].1 = instance.into();
        other.target = Arc::new(Target {
            id: next_id(),
            key: u64::from(number) + 2,
            labels,
        });
        Arc::new(other)
    }

    /// The target.
    pub fn target(&self) -> &Target {
        &self.target
    }
}

/// The labels of the benchmark's target.
pub(crate) fn target_labels() -> Box<[(Box<str>, Box<str>)]> {
    Box::new(TARGET_LABELS.map(|(name, value)| (name.into(), value.into())))
}

fn each_piece(body: &str, mut each: impl FnMut(&ringscrape_engine::parse::Piece<'_>)) {
    let mut rest = body.as_bytes();
    while let Next::Sample(piece) =
        next_piece(Dialect::Text, rest, true).expect("BUG: the body does not parse")
    {
        each(&piece);
        rest = &rest[piece.len..];
    }
}

/// Adds a HELP, TYPE or UNIT comment to the metadata of its family.
fn add(families: &mut Vec<Family>, comment: &Comment<'_>) {
    let (Comment::Help(name, _) | Comment::Type(name, _) | Comment::Unit(name, _)) = comment;
    if families.last().is_none_or(|family| *family.name != **name) {
        families.push(Family {
            name: (**name).into(),
            ..Family::default()
        });
    }
    let Some(family) = families.last_mut() else {
        return;
    };
    match comment {
        Comment::Help(_, help) => family.help = (**help).into(),
        Comment::Type(_, kind) => family.kind = *kind,
        Comment::Unit(_, unit) => family.unit = (**unit).into(),
    }
}

/// Builds a `Block` by encoding the label sets as protobuf. The target's labels are left out, and
/// the offsets at which to insert them are recorded.
fn block(entries: &[LabelsBuilder], families: Vec<Family>) -> Block {
    let mut bytes = Vec::new();
    let mut ends = Vec::new();
    let mut holes = Vec::new();
    for labels in entries {
        for (name, value) in labels.iter() {
            match value {
                Value::Text(text) => put_label(&mut bytes, name, text),
                Value::Target(target_label) => holes.push(Hole {
                    offset: bytes.len() as u32,
                    target_label: *target_label,
                }),
            }
        }
        ends.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: holes.len() as u32,
        });
    }
    Block {
        id: next_id(),
        labels: BlockLabels {
            bytes: bytes.into(),
            entries: ends.into(),
            holes: holes.into(),
        }
        .into(),
        families: families.into(),
    }
}

/// One `labels` field of a remote write 1.0 series.
fn put_label(out: &mut Vec<u8>, name: &str, value: &str) {
    let field = |text: &str| 1 + varint_len(text.len() as u64) + text.len();
    out.push(0x0a);
    put_varint(out, (field(name) + field(value)) as u64);
    for (tag, text) in [(0x0a, name), (0x12, value)] {
        out.push(tag);
        put_varint(out, text.len() as u64);
        out.extend_from_slice(text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::Logged;
    use crate::{kube_like, node_like};

    #[test]
    fn a_layout_takes_every_scrape_of_its_target() {
        for (first, second) in [
            (node_like(2_500, 1), node_like(2_500, 5)),
            (kube_like(500, 1), kube_like(500, 5)),
        ] {
            let logged = Logged::new(&first);
            let scrape = logged.scrape(&second, 15_000);
            let entries: u32 = scrape.layout.runs.iter().map(|run| run.to).sum();
            assert_eq!(entries as usize, scrape.values.len());
        }
    }
}
