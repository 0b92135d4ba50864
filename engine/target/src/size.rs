//! Bounds what a job's settings and rules add to its targets, which is multiplied by their number.

use crate::{Discovered, Target};
use ringscrape_config::ScrapeConfig;
use ringscrape_model::labels::{LabelsBuilder, Value};

/// The size limit of one target's final labels and URL, which each of its samples carries.
const TARGET_BYTES_MAX: usize = 1 << 20;
/// A target is large if its job adds more than this to twice what discovery gave.
const ADDED_BYTES_FREE: usize = 2 << 10;
/// How much of the labels that targets share counts for each as given by discovery.
const SHARED_BYTES_COUNTED: usize = 8 << 10;
/// What the large targets of a job may add together, beyond `ADDED_BYTES_FREE` for each.
const JOB_BYTES_MAX: usize = 32 << 20;
/// The same for a job of a stored configuration or a monitor, of which there may be thousands.
const STORED_JOB_BYTES_MAX: usize = 1 << 20;

/// The bytes of labels that discovery gave for one target. `labels` are those before relabelling.
pub(crate) fn discovered_bytes(discovered: &Discovered, labels: &LabelsBuilder) -> usize {
    let Some(of) = &discovered.object else {
        return discovered.own.byte_len() + discovered.group.byte_len().min(SHARED_BYTES_COUNTED);
    };
    let (mut own, mut shared) = (0, 0);
    for (name, value) in labels.iter() {
        if let Value::Text(text) = value
            && name.starts_with(crate::META_PREFIX)
        {
            match of.object.is_common(name) {
                true => shared += name.len() + text.len(),
                false => own += name.len() + text.len(),
            }
        }
    }
    own + shared.min(SHARED_BYTES_COUNTED + shared / of.object.target_count().max(1))
}

/// What its job has added to `target` beyond `ADDED_BYTES_FREE`; 0 unless that makes it large.
///
/// # Errors
/// The target is too large by itself.
pub(crate) fn added_bytes(target: &Target, discovered_bytes: usize) -> Result<u32, String> {
    let socket = target.url.unix_socket.as_ref();
    let bytes = target.labels.byte_len()
        + target.scrape_url.len()
        + target.zone_name.len()
        + socket.map_or(0, |path| path.as_os_str().len());
    if bytes > TARGET_BYTES_MAX {
        return Err(format!(
            "its labels and URL have {bytes} bytes; at most {TARGET_BYTES_MAX} are allowed"
        ));
    }
    Ok(bytes.saturating_sub(2 * discovered_bytes + ADDED_BYTES_FREE) as u32)
}

/// What the large targets of a job may still add.
pub(crate) struct JobRoom {
    bytes_max: usize,
    bytes: usize,
}

impl JobRoom {
    pub(crate) fn new(config: &ScrapeConfig) -> Self {
        let bytes_max = match config.rules.is_stored() {
            true => STORED_JOB_BYTES_MAX >> config.relabel_configs.room_halvings(),
            false => JOB_BYTES_MAX,
        };
        Self {
            bytes_max,
            bytes: 0,
        }
    }

    /// Takes room for a large target.
    ///
    /// # Errors
    /// There is not enough left.
    pub(crate) fn take(&mut self, added_bytes: u32) -> Result<(), String> {
        if self.bytes + added_bytes as usize > self.bytes_max {
            return Err(self.refusal(added_bytes));
        }
        self.bytes += added_bytes as usize;
        Ok(())
    }

    pub(crate) fn refusal(&self, added_bytes: u32) -> String {
        format!(
            "the job adds {} bytes to its labels and URL; beyond {ADDED_BYTES_FREE} for each, its \
             targets may together get {}: shorten labels or `params`",
            added_bytes as usize + ADDED_BYTES_FREE,
            self.bytes_max
        )
    }
}
