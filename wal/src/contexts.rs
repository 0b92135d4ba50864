//! Keeps each thread's zstd contexts. A new one asks the CPU for its features, which in a virtual
//! machine takes longer than decompressing a block's labels.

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
    COMPRESSOR.with_borrow_mut(|own| match own {
        Some(own) => own.compress(plain),
        None => own.insert(Compressor::new(1)?).compress(plain),
    })
}

/// Returns the number of bytes written to `out`.
pub(crate) fn decompress(bytes: &[u8], out: &mut (impl WriteBuf + ?Sized)) -> io::Result<usize> {
    DECOMPRESSOR.with_borrow_mut(|own| own.get_or_insert_default().decompress_to_buffer(bytes, out))
}

/// Frees this thread's contexts.
pub(crate) fn clear() {
    COMPRESSOR.take();
    DECOMPRESSOR.take();
}
