//! Helpers for unit tests: temporary files, and batches as a log stores them.

use std::fs;
use std::path::PathBuf;

use corelog_format::{BatchBuilder, Message, admit};

/// A temporary file that is removed on drop.
pub(crate) struct TemporaryFile(pub(crate) PathBuf);

impl TemporaryFile {
    /// Creates a file that holds `bytes`. `name` must be unique to the test.
    pub(crate) fn create(name: &str, bytes: &[u8]) -> TemporaryFile {
        let path = std::env::temp_dir().join(format!("corelog-dump-{name}-{}", std::process::id()));
        fs::write(&path, bytes).expect("a temporary file");
        // A file that is newer than the last reading of the locks would count as being written.
        crate::source::flock::forget_locks();
        TemporaryFile(path)
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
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
