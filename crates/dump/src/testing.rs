//! Helpers for unit tests: temporary files, and batches as a log stores them.

use std::fs;
use std::path::Path;

use corelog_format::{BatchBuilder, Message, admit};
use tempfile::{NamedTempFile, TempPath};

/// Creates a file that holds `bytes`, and is removed on drop.
pub(crate) fn temporary_file(bytes: &[u8]) -> TempPath {
    let path = NamedTempFile::new().expect("a temporary file").into_temp_path();
    fs::write(&path, bytes).expect("written");
    // A file that is newer than the last reading of the locks would count as being written.
    crate::source::flock::forget_locks();
    path
}

pub(crate) fn set_len(path: &Path, len: u64) {
    fs::File::options().write(true).open(path).and_then(|it| it.set_len(len)).expect("resized");
}

/// Builds a batch of partition 0 as it is stored in a log. Its timestamp increases with its offset.
pub(crate) fn encode_stamped_batch(base_offset: u64, payloads: &[&[u8]]) -> Vec<u8> {
    encode_batch_of_partition(0, base_offset, payloads)
}

pub(crate) fn encode_batch_of_partition(id: u64, base_offset: u64, payloads: &[&[u8]]) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for payload in payloads {
        builder.push(Message::new(payload)).expect("it fits");
    }
    let mut bytes = builder.finish().expect("a batch");
    let header = admit(&bytes).expect("the built batch is valid").stamp(
        id,
        base_offset,
        1_000 + base_offset,
    );
    bytes[..header.len()].copy_from_slice(&header);
    bytes
}
