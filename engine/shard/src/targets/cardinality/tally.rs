//! Holds the rows of a response while shards fill them and nodes merge them.

use super::distinct::DistinctCounter;
use super::request::Sort;
use ahash::AHashMap;
use ringscrape_scrape::listing::SeriesStatus;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// Longer names are shortened.
const NAME_BYTES_MAX: usize = 512;

/// A number of series, by what has become of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Exposed and written to the WAL.
    pub kept: u64,
    /// `up` and `scrape_*`, which no rule for series can drop.
    pub automatic: u64,
    /// Exposed, but not written to the WAL.
    pub dropped: u64,
}

impl Counts {
    /// The number of all series, whether kept or dropped.
    pub fn all(&self) -> u64 {
        self.written().saturating_add(self.dropped)
    }

    /// The number of series that are written to the WAL.
    pub fn written(&self) -> u64 {
        self.kept.saturating_add(self.automatic)
    }

    #[inline]
    pub(super) fn count(&mut self, fate: SeriesStatus, series: u64) {
        match fate {
            SeriesStatus::Kept => self.kept += series,
            SeriesStatus::Automatic => self.automatic += series,
            SeriesStatus::Dropped => self.dropped += series,
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.kept = self.kept.saturating_add(other.kept);
        self.automatic = self.automatic.saturating_add(other.automatic);
        self.dropped = self.dropped.saturating_add(other.dropped);
    }
}

/// The stats of one job, target, metric, label or value.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Row {
    /// A target's key, or else a hash of the name that is the same on all nodes.
    pub id: u64,
    /// The name; empty for a target.
    pub name: String,
    /// Whether `name` is only the start of the name.
    pub is_shortened: bool,
    /// The job, in the rows of `GroupBy::Change`.
    pub job: String,
    /// The series in the last scrapes.
    pub counts: Counts,
    /// The values of a label.
    pub values: Option<Box<DistinctCounter>>,
    /// How many more series there are than an hour ago.
    pub grown: i64,
    /// How many series have ended in the last hour.
    pub churned: u64,
}

impl Row {
    /// Lower for a row that comes earlier. Equal rows have the same order on all nodes.
    fn rank(&self, sort: Sort) -> (Reverse<(i128, u64)>, u64) {
        let value = match sort {
            Sort::Series => self.counts.all().into(),
            Sort::Values => self
                .values
                .as_ref()
                .map_or(0, |distinct| distinct.count().count.into()),
            Sort::Grown => self.grown.into(),
            Sort::Churned => self.churned.into(),
        };
        (Reverse((value, self.counts.all())), self.id)
    }
}

/// The response to a cardinality request, or one shard's or node's part of it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Tally {
    /// The rows. `index` may cover only the first ones, and is completed on demand.
    rows: Vec<Row>,
    #[serde(skip)]
    index: AHashMap<u64, usize>,
    /// The selected series.
    pub total: Counts,
    /// The targets that have selected series.
    pub targets: u64,
    /// The series that were not looked at, because their jobs are of stored configurations.
    pub hidden: u64,
    /// The ids of all rows with series, including those that were left out.
    pub names: DistinctCounter,
    /// Whether rows were left out.
    pub is_cut: bool,
    /// Whether rows were left out before all series were counted, so that the counts may be too
    /// low.
    pub may_lack: bool,
    /// Whether small changes were forgotten for lack of space.
    pub lacks_changes: bool,
}

impl Tally {
    /// The rows, in no order unless `keep_first` was called last.
    pub fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// The index of the row `id`, which is added if it is new. Valid until rows are left out.
    #[inline]
    pub(super) fn row_index(&mut self, id: u64, name: &[u8]) -> usize {
        for (index, row) in self.rows.iter().enumerate().skip(self.index.len()) {
            self.index.insert(row.id, index);
        }
        *self.index.entry(id).or_insert_with(|| {
            let start = &name[..name.len().min(NAME_BYTES_MAX)];
            self.rows.push(Row {
                id,
                name: String::from_utf8_lossy(start).into_owned(),
                is_shortened: start.len() < name.len(),
                ..Row::default()
            });
            self.rows.len() - 1
        })
    }

    pub(super) fn row(&mut self, index: usize) -> &mut Row {
        &mut self.rows[index]
    }

    /// The row at `index`, to which the caller is going to add series.
    #[inline]
    pub(super) fn row_with_series(&mut self, index: usize) -> &mut Row {
        let row = &mut self.rows[index];
        if row.counts == Counts::default() {
            self.names.insert(row.id);
        }
        row
    }

    /// Adds the response of another shard or node.
    pub fn merge(&mut self, other: Self) {
        self.total.add(other.total);
        self.targets = self.targets.saturating_add(other.targets);
        self.hidden = self.hidden.saturating_add(other.hidden);
        self.names.merge(other.names);
        self.is_cut |= other.is_cut;
        self.may_lack |= other.may_lack;
        self.lacks_changes |= other.lacks_changes;
        for row in other.rows {
            let index = self.row_index(row.id, b"");
            let own = &mut self.rows[index];
            own.name = row.name;
            own.is_shortened = row.is_shortened;
            own.job = row.job;
            own.counts.add(row.counts);
            own.grown = own.grown.saturating_add(row.grown);
            own.churned = own.churned.saturating_add(row.churned);
            if let Some(values) = row.values {
                own.values.get_or_insert_default().merge(*values);
            }
        }
    }

    /// Leaves out all but the `count` highest rows, which stay unsorted.
    pub(super) fn prune(&mut self, sort: Sort, count: usize) {
        let ranks = Vec::from_iter(self.rows.iter().map(|row| row.rank(sort)));
        if count < ranks.len() {
            let bound = *ranks.clone().select_nth_unstable(count).1;
            let mut ranks = ranks.iter();
            self.rows
                .retain(|_| ranks.next().is_some_and(|rank| *rank < bound));
            self.index.clear();
            self.is_cut = true;
        }
    }

    /// Sorts the rows, and keeps the first `count` as far as they fit into `bytes_max` of JSON.
    pub fn keep_first(&mut self, sort: Sort, count: usize, bytes_max: usize) {
        self.prune(sort, count);
        self.rows.sort_by_cached_key(|row| row.rank(sort));
        self.index.clear();
        let mut bytes = 0;
        let too_much = self.rows.iter().position(|row| {
            // A byte may take six bytes as a JSON escape.
            bytes += 256 + 6 * (row.name.len() + row.job.len());
            bytes += row
                .values
                .as_ref()
                .map_or(0, |distinct| distinct.json_bytes());
            bytes > bytes_max
        });
        if let Some(count) = too_much {
            self.rows.truncate(count);
            self.is_cut = true;
        }
    }
}
