//! Limits the bytes that a job's settings and rules add to each target, because they are multiplied
//! by the number of targets.

use crate::{Discovered, Target};
use ringscrape_config::ScrapeConfig;
use ringscrape_model::labels::{LabelsBuilder, Value};

/// The size limit of one target's final labels and URL, which each of its samples carries.
const TARGET_BYTES_MAX: usize = 1 << 20;
/// A target is *large* if its size exceeds twice that of its discovered labels by more than this.
const ADDED_BYTES_ALLOWANCE: usize = 2 << 10;
/// At most this many bytes of the labels that a group's targets share count towards each target's
/// discovered size.
const SHARED_BYTES_COUNTED: usize = 8 << 10;
/// What the large targets of a job may add together, beyond `ADDED_BYTES_ALLOWANCE` for each.
const JOB_BYTES_MAX: usize = 32 << 20;
/// Like `JOB_BYTES_MAX`, for a job of a stored configuration or a monitor, of which there may be
/// thousands.
const STORED_JOB_BYTES_MAX: usize = 1 << 20;

/// The bytes of labels that discovery gave for one target. `labels` are those before relabelling.
pub(crate) fn discovered_bytes(discovered: &Discovered, labels: &LabelsBuilder) -> usize {
    let Some(of) = &discovered.object else {
        return discovered.own.byte_len() + discovered.group.byte_len().min(SHARED_BYTES_COUNTED);
    };
    let mut own = 0;
    let mut shared = 0;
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

/// What its job has added to `target` beyond `ADDED_BYTES_ALLOWANCE`; 0 unless that makes it large.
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
    Ok(bytes.saturating_sub(2 * discovered_bytes + ADDED_BYTES_ALLOWANCE) as u32)
}

/// What the large targets of a job may still add.
pub(crate) struct JobCapacity {
    bytes_max: usize,
    bytes: usize,
}

impl JobCapacity {
    pub(crate) fn new(config: &ScrapeConfig) -> Self {
        let bytes_max = match config.rules.is_stored() {
            true => STORED_JOB_BYTES_MAX >> config.relabel_configs.capacity_halvings(),
            false => JOB_BYTES_MAX,
        };
        Self {
            bytes_max,
            bytes: 0,
        }
    }

    /// Reserves capacity for a large target.
    ///
    /// # Errors
    /// There is not enough left.
    pub(crate) fn reserve(&mut self, added_bytes: u32) -> Result<(), String> {
        if self.bytes + added_bytes as usize > self.bytes_max {
            return Err(self.error_message(added_bytes));
        }
        self.bytes += added_bytes as usize;
        Ok(())
    }

    pub(crate) fn error_message(&self, added_bytes: u32) -> String {
        format!(
            "the job adds {} bytes to its labels and URL; beyond {ADDED_BYTES_ALLOWANCE} for each, its \
             targets may together get {}: shorten labels or `params`",
            added_bytes as usize + ADDED_BYTES_ALLOWANCE,
            self.bytes_max
        )
    }
}
