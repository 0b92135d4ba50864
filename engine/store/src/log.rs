//! Appends batches to a file atomically, and reads them back.
//!
//! Each batch is written as one checksummed frame and synced to disk. The file is compacted when
//! more than half of it is obsolete.

use super::frames::{self, End, Frames, MAGIC};
use super::{StoreError, files};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::PathBuf;

/// The file is compacted when it exceeds twice its last compacted size by this much.
const SPARE_BYTES: u64 = 1 << 20;

/// An open file of batches.
#[derive(Debug)]
pub(super) struct Log {
    path: PathBuf,
    /// The open file. `None` if it is unknown where its valid data ends; the file must then be
    /// rewritten.
    file: Option<File>,
    bytes: u64,
    /// The size after the last compaction.
    compacted_bytes: u64,
}

/// Why a file cannot be used.
#[derive(Debug)]
pub(super) struct OpenError<T> {
    /// The batches that could still be read.
    pub(super) batches: Vec<T>,
    /// A message with the cause and the remedy.
    pub(super) reason: String,
}

/// The error of a failed write.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error("{0}")]
    NotWritten(String),
    /// The batch may be in the file after a restart.
    #[error("{0}")]
    MaybeWritten(String),
}

impl From<WriteError> for StoreError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NotWritten(reason) => Self::Refused(reason),
            WriteError::MaybeWritten(reason) => Self::Unconfirmed(reason),
        }
    }
}

impl Log {
    /// Opens the file, and truncates a partly written batch at its end. A missing file is created
    /// when the first batch is written.
    pub(super) fn open<T: DeserializeOwned>(path: PathBuf) -> Result<(Self, Vec<T>), OpenError<T>> {
        let nothing = |reason: String| OpenError {
            batches: Vec::new(),
            reason: format!("{}: {reason}", path.display()),
        };
        if let Some(folder) = path.parent() {
            files::create_folder(folder).map_err(|error| nothing(error.to_string()))?;
        }
        let bytes = files::read(&path).map_err(|error| nothing(error.to_string()))?;
        let bytes = bytes.unwrap_or_default();
        let Frames {
            payloads,
            whole_bytes,
            end,
        } = frames::read(&bytes).map_err(nothing)?;
        let mut batches = Vec::with_capacity(payloads.len());
        let mut unreadable = None;
        for payload in payloads {
            match decode(payload) {
                Ok(batch) => batches.push(batch),
                Err(reason) => unreadable = Some(reason),
            }
        }
        if end == End::Damaged || unreadable.is_some() {
            let what = unreadable.unwrap_or_else(|| format!("damaged at byte {whole_bytes}"));
            let reason = format!(
                "{}: {what}: the readable configurations stay active, but changes are refused; \
                 restore the file from a backup, or move it away and upload them again",
                path.display()
            );
            return Err(OpenError { batches, reason });
        }
        let mut log = Self {
            path,
            file: None,
            bytes: whole_bytes as u64,
            compacted_bytes: whole_bytes as u64,
        };
        if whole_bytes > 0 {
            let opened = log.continue_at(whole_bytes as u64, end);
            if let Err(error) = opened {
                let reason = format!("{}: {error}", log.path.display());
                return Err(OpenError { batches, reason });
            }
        }
        Ok((log, batches))
    }

    fn continue_at(&mut self, whole_bytes: u64, end: End) -> std::io::Result<()> {
        let file = OpenOptions::new().append(true).open(&self.path)?;
        if end != End::Whole {
            file.set_len(whole_bytes)?;
            file.sync_all()?;
        }
        self.file = Some(file);
        Ok(())
    }

    /// Appends a batch and syncs it. `all` returns the full content before the batch, in case the
    /// file needs compacting.
    pub(super) fn add<T: Serialize>(
        &mut self,
        batch: &T,
        all: impl Fn() -> T,
    ) -> Result<(), WriteError> {
        let payload = encode(batch).map_err(WriteError::NotWritten)?;
        // What is appended to a file that was deleted or replaced would be lost at the next start.
        self.file.take_if(|file| !files::is_at(file, &self.path));
        let is_long = self.bytes > 2 * self.compacted_bytes + SPARE_BYTES;
        if self.file.is_none() || is_long {
            let rewritten = self.rewrite(&all());
            // A failed compaction does not stop appending to the old file.
            if self.file.is_none() {
                rewritten.map_err(WriteError::NotWritten)?;
            }
        }
        let mut frame = Vec::with_capacity(payload.len() + 16);
        frames::push(&mut frame, &payload);
        let Some(file) = &mut self.file else {
            return Err(WriteError::NotWritten("the file is not open".to_owned()));
        };
        if let Err(error) = file.write_all(&frame).and_then(|()| file.sync_data()) {
            // After a failed sync the file's content is unknown, so stop appending to it.
            self.file = None;
            let reason = format!("{}: {error}", self.path.display());
            return Err(WriteError::MaybeWritten(reason));
        }
        self.bytes += frame.len() as u64;
        Ok(())
    }

    fn rewrite<T: Serialize>(&mut self, all: &T) -> Result<(), String> {
        let mut frame = Vec::new();
        frames::push(&mut frame, &encode(all)?);
        let made = self.path.parent().map_or(Ok(()), files::create_folder);
        let replaced = made.and_then(|()| files::replace(&self.path, &[&MAGIC, &frame]));
        let file = replaced.map_err(|error| format!("{}: {error}", self.path.display()))?;
        self.file = Some(file);
        self.bytes = (MAGIC.len() + frame.len()) as u64;
        self.compacted_bytes = self.bytes;
        Ok(())
    }
}

/// Serialises a batch. Fails if it is too large for a frame.
pub(super) fn encode<T: Serialize>(batch: &T) -> Result<Vec<u8>, String> {
    let bytes = postcard::to_stdvec(batch).map_err(|error| error.to_string())?;
    match bytes.len() <= frames::PAYLOAD_BYTES_MAX {
        true => Ok(bytes),
        false => Err(format!(
            "the batch has {} bytes, but the limit is {}",
            bytes.len(),
            frames::PAYLOAD_BYTES_MAX
        )),
    }
}

pub(super) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    match postcard::take_from_bytes::<T>(payload) {
        Ok((batch, [])) => Ok(batch),
        Ok(_) => Err("a frame has trailing bytes".to_owned()),
        Err(error) => Err(format!("a frame cannot be decoded: {error}")),
    }
}
