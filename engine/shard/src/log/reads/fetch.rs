//! Opens and reads files for a spawned task, through io_uring or on helper threads.

use crate::executor;
use glommio::GlommioError;
use glommio::io::BufferedFile;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

pub(super) async fn open(path: PathBuf) -> io::Result<File> {
    if executor::is_on_tokio() {
        return executor::blocking(move || File::open(path)).await;
    }
    let opened = BufferedFile::open(path).await.map_err(os_error)?;
    // SAFETY: `opened` keeps the descriptor open until the next statement.
    let own = unsafe { BorrowedFd::borrow_raw(opened.as_raw_fd()) }.try_clone_to_owned();
    drop(opened.close().await);
    own.map(File::from)
}

/// The bytes of `range` up to the end of the file, or up to an error.
pub(super) async fn read(file: &Arc<File>, range: Range<u64>) -> (Vec<u8>, Option<io::Error>) {
    let mut bytes = Vec::new();
    let len = (range.end - range.start) as usize;
    while bytes.len() < len {
        match read_some(
            file.clone(),
            range.start + bytes.len() as u64,
            len - bytes.len(),
        )
        .await
        {
            Ok(more) if more.is_empty() => break,
            Ok(more) if bytes.is_empty() => bytes = more,
            Ok(more) => bytes.extend(more),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return (bytes, Some(error)),
        }
    }
    (bytes, None)
}

async fn read_some(file: Arc<File>, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    if executor::is_on_tokio() {
        let mut bytes = vec![0; len];
        let read = move || {
            let count = file.read_at(&mut bytes, offset)?;
            bytes.truncate(count);
            Ok(bytes)
        };
        return executor::blocking(read).await;
    }
    // SAFETY: `file` keeps the descriptor open, and this second owner never closes it.
    let lent = ManuallyDrop::new(unsafe { BufferedFile::from_raw_fd(file.as_raw_fd()) });
    Ok(lent.read_at(offset, len).await.map_err(os_error)?.to_vec())
}

/// Reads what the page cache has at `offset`. `None` if it has nothing, or if the file system
/// cannot read without waiting.
pub(super) fn read_cached(file: &File, offset: u64, buffer: &mut [u8]) -> Option<usize> {
    let vector = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: buffer.len(),
    };
    let offset = offset.try_into().ok()?;
    // SAFETY: `vector` describes `buffer`, which is borrowed throughout the call.
    let count = unsafe { libc::preadv2(file.as_raw_fd(), &vector, 1, offset, libc::RWF_NOWAIT) };
    // Linux 5.9 and 5.10 may return 0 before the end of the file.
    usize::try_from(count).ok().filter(|count| *count > 0)
}

/// Keeps the OS error code, which distinguishes running out of file descriptors from a fault of the
/// file.
fn os_error(error: GlommioError<()>) -> io::Error {
    match error {
        GlommioError::EnhancedIoError { source, .. } => source,
        other => other.into(),
    }
}
