//! Converts the optional columns of a scrape, such as explicit timestamps, exemplars and
//! histograms, to and from their on-disk structs.

use super::archive::{
    ArchivedSideTimestampDisk, ArchivedSidesDisk, ExemplarDisk, SideBytesDisk, SideTimestampDisk,
    SidesDisk,
};
use crate::error::DamageKind;
use crate::scrape::{Exemplar, OptionalColumns, SideBytes, SideTimestamp};

impl SidesDisk {
    /// If `shares` is set, consecutive samples with equal timestamps are stored as one entry.
    pub(crate) fn new(sides: &OptionalColumns, shares: bool) -> Self {
        let timestamps = |column: &[SideTimestamp]| {
            column
                .chunk_by(|a, b| shares && can_share(a, b))
                .map(|equal| SideTimestampDisk {
                    timestamp_ms: equal[0].timestamp_ms,
                    index: equal[0].index,
                    more: equal.len() as u32 - 1,
                })
                .collect()
        };
        let exemplar = |exemplar: &Exemplar| ExemplarDisk {
            timestamp_ms: exemplar.timestamp_ms,
            value_bits: exemplar.value.to_bits(),
            index: exemplar.index,
            labels: exemplar
                .labels
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
        };
        let histogram = |side: &SideBytes| SideBytesDisk {
            index: side.index,
            bytes: side.bytes.to_vec(),
        };
        Self {
            timestamps: timestamps(&sides.timestamps),
            start_timestamps: timestamps(&sides.start_timestamps),
            exemplars: sides.exemplars.iter().map(exemplar).collect(),
            histograms: sides.histograms.iter().map(histogram).collect(),
            skipped: sides.skipped.clone(),
        }
    }
}

fn can_share(a: &SideTimestamp, b: &SideTimestamp) -> bool {
    a.index + 1 == b.index && a.timestamp_ms == b.timestamp_ms
}

/// Whether sharing timestamps makes these columns smaller.
pub(crate) fn can_share_timestamps(sides: &OptionalColumns) -> bool {
    let mut pairs = sides
        .timestamps
        .windows(2)
        .chain(sides.start_timestamps.windows(2));
    pairs.any(|pair| can_share(&pair[0], &pair[1]))
}

impl ArchivedSidesDisk {
    pub(crate) fn shares_timestamps(&self) -> bool {
        let mut all = self.timestamps.iter().chain(self.start_timestamps.iter());
        all.any(|side| side.more != 0)
    }
}

fn read_timestamps(
    column: &[ArchivedSideTimestampDisk],
    values: u32,
) -> Result<Vec<SideTimestamp>, DamageKind> {
    let counts = column
        .iter()
        .map(|side| u64::from(side.more.to_native()) + 1);
    let count = Some(counts.sum::<u64>()).filter(|count| *count <= values.into());
    let mut read = Vec::with_capacity(count.ok_or(DamageKind::Content)? as usize);
    for side in column {
        let first = side.index.to_native();
        let timestamp_ms = side.timestamp_ms.to_native();
        let indexes = first..=first.saturating_add(side.more.to_native());
        read.extend(indexes.map(|index| SideTimestamp {
            index,
            timestamp_ms,
        }));
    }
    Ok(read)
}

/// Reads the optional columns (such as exemplars) of a record. `values` is the record's number of
/// values.
///
/// # Errors
/// `Content` if a sample index is too large or out of order.
pub(crate) fn read_optional_columns(
    disk: &ArchivedSidesDisk,
    values: u32,
) -> Result<OptionalColumns, DamageKind> {
    let sides = OptionalColumns {
        timestamps: read_timestamps(&disk.timestamps, values)?,
        start_timestamps: read_timestamps(&disk.start_timestamps, values)?,
        exemplars: disk
            .exemplars
            .iter()
            .map(|exemplar| Exemplar {
                index: exemplar.index.to_native(),
                timestamp_ms: exemplar.timestamp_ms.to_native(),
                value: f64::from_bits(exemplar.value_bits.to_native()),
                labels: exemplar
                    .labels
                    .iter()
                    .map(|label| (label.0.as_str().into(), label.1.as_str().into()))
                    .collect(),
            })
            .collect(),
        histograms: disk
            .histograms
            .iter()
            .map(|side| SideBytes {
                index: side.index.to_native(),
                bytes: side.bytes.as_slice().into(),
            })
            .collect(),
        skipped: disk.skipped.iter().map(|index| index.to_native()).collect(),
    };
    if in_order(&sides, values) {
        Ok(sides)
    } else {
        Err(DamageKind::Content)
    }
}

/// Whether the sample indexes in every optional column are ascending and below `values`, the number
/// of values. Only exemplars may repeat an index.
pub(crate) fn in_order(sides: &OptionalColumns, values: u32) -> bool {
    fn is_ascending<T>(
        column: &[T],
        values: u32,
        strictly: bool,
        index: impl Fn(&T) -> u32,
    ) -> bool {
        column.last().is_none_or(|last| index(last) < values)
            && column.windows(2).all(|pair| {
                index(&pair[0]) < index(&pair[1])
                    || (!strictly && index(&pair[0]) == index(&pair[1]))
            })
    }
    is_ascending(&sides.timestamps, values, true, |side| side.index)
        && is_ascending(&sides.start_timestamps, values, true, |side| side.index)
        && is_ascending(&sides.exemplars, values, false, |side| side.index)
        && is_ascending(&sides.histograms, values, true, |side| side.index)
        && is_ascending(&sides.skipped, values, true, |index| *index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::archive::{access, archive_into};
    use proptest::prelude::*;
    use rkyv::util::AlignedVec;

    fn read(disk: &SidesDisk, values: u32) -> Result<OptionalColumns, DamageKind> {
        let mut bytes = AlignedVec::<16>::new();
        assert!(archive_into!(disk, &mut bytes));
        read_optional_columns(access!(ArchivedSidesDisk, &bytes)?, values)
    }

    #[test]
    fn a_timestamp_that_is_not_shared_has_the_bytes_of_version_2() {
        #[derive(rkyv::Archive, rkyv::Serialize)]
        struct Earlier {
            timestamp_ms: i64,
            index: u32,
        }
        let timestamp_ms = -1;
        let index = u32::MAX;
        let more = 0;
        let mut earlier = Vec::new();
        let mut now = Vec::new();
        assert!(archive_into!(
            &vec![Earlier {
                timestamp_ms,
                index
            }],
            &mut earlier
        ));
        assert!(archive_into!(
            &vec![SideTimestampDisk {
                timestamp_ms,
                index,
                more
            }],
            &mut now
        ));
        assert_eq!(earlier, now);
    }

    #[test]
    fn shared_timestamps_that_overlap_or_pass_the_end_are_damage() {
        for entries in [
            &[(0, u32::MAX)][..],
            &[(u32::MAX, 1)],
            &[(8, 2)],
            &[(0, 2), (2, 0)],
        ] {
            let mut disk = SidesDisk::new(&OptionalColumns::default(), true);
            let entry = |&(index, more)| SideTimestampDisk {
                timestamp_ms: 1,
                index,
                more,
            };
            disk.timestamps.extend(entries.iter().map(entry));
            assert_eq!(read(&disk, 10), Err(DamageKind::Content), "{entries:?}");
        }
    }

    proptest! {
        #[test]
        fn timestamps_come_back(times in prop::collection::vec(0..3_i64, 0..12), shares: bool) {
            let all = (0..).zip(times).filter(|(_, time)| *time > 0);
            let all = all.map(|(index, timestamp_ms)| SideTimestamp { index, timestamp_ms });
            let sides = OptionalColumns { timestamps: all.collect(), ..Default::default() };
            let disk = SidesDisk::new(&sides, shares);
            let is_smaller = disk.timestamps.len() < sides.timestamps.len();
            prop_assert_eq!(is_smaller, shares && can_share_timestamps(&sides));
            prop_assert_eq!(read(&disk, 12), Ok(sides));
        }
    }
}
