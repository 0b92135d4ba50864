//! Keeps each thread's zstd contexts for reuse. Creating a context queries the CPU's features,
//! which in a virtual machine takes longer than decompressing a block's labels.

use std::cell::RefCell;
use std::io;
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::WriteBuf;

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = RefCell::default();
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = RefCell::default();
}

/// Compresses at the fastest ordinary level.
pub(crate) fn compress(plain: &[u8]) -> io::Result<Vec<u8>> {
    COMPRESSOR.with_borrow_mut(|compressor| match compressor {
        Some(compressor) => compressor.compress(plain),
        None => compressor.insert(Compressor::new(1)?).compress(plain),
    })
}

/// Returns the number of bytes written to `out`.
pub(crate) fn decompress(bytes: &[u8], out: &mut (impl WriteBuf + ?Sized)) -> io::Result<usize> {
    DECOMPRESSOR.with_borrow_mut(|context| {
        context
            .get_or_insert_default()
            .decompress_to_buffer(bytes, out)
    })
}

/// Frees this thread's contexts.
pub(crate) fn clear() {
    COMPRESSOR.take();
    DECOMPRESSOR.take();
}
