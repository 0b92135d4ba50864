//! Feeds arbitrary bytes to the decoders, and checks that the WAL would take the records.

use crate::labels::Labels;
use crate::{Destination, Form, Push, Relay};
use ringscrape_wal::scrape::Scrape;

/// Decodes `data` both as a compressed body and, twice, as a decompressed one, in each protocol
/// version.
///
/// # Panics
/// The records are inconsistent, or differ from the counts.
pub fn request(data: &[u8]) {
    let mut relay = Relay::default();
    relay.set_destination(&Destination::for_fuzzing(), 0);
    let compressed = snap::raw::Encoder::new()
        .compress_vec(data)
        .unwrap_or_default();
    for is_v2 in [false, true] {
        for body in [data, &compressed, &compressed] {
            let push = Push {
                body: body.to_vec(),
                format: Form {
                    is_v2,
                    ..Form::default()
                },
                ..Push::default()
            };
            let Ok(taken) = relay.decode_push(&push, 4 << 20, 0) else {
                continue;
            };
            let records = taken
                .parts
                .values()
                .flat_map(|part| &part.records[..part.sample_record_count]);
            let samples: usize = records.map(|record| check(record)).sum();
            assert_eq!(
                samples as u64,
                taken.counts.floats + taken.counts.histograms
            );
            relay.sweep(0);
        }
    }
    relay.shrink_to(0);
    assert_eq!((relay.series(), relay.bytes()), (0, 0));
}

/// Asserts that a record is consistent, and returns its number of samples.
fn check(record: &Scrape) -> usize {
    let mut series = ahash::AHashSet::new();
    for run in &record.layout.runs {
        let block = run.block.labels.get();
        for bytes in (run.from..run.to).map(|index| &block.bytes[block.entry(index).0]) {
            assert!(Labels::read(bytes).is_ok_and(|labels| labels.problem(bytes.len()).is_none()));
            assert!(series.insert(bytes.to_vec()), "a record has a series twice");
        }
    }
    assert_eq!(series.len(), record.values.len());
    let mut exemplars = record.sides.iter().flat_map(|sides| &sides.exemplars);
    assert!(exemplars.all(|exemplar| exemplar.index < record.layout.len));
    series.len()
}
