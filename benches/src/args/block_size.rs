//! Block sizes for O_DIRECT, including fio's spelling (`4k`, `1m`).

use std::str::FromStr;

use crate::raw_io::BLOCK_BYTES;
use crate::size::{Size, format_block_size};

/// A block size that O_DIRECT accepts. As in all other size flags, K, M and G are powers of 1000,
/// so `512k` is 512,000 bytes. If the result is not a valid block size, they are read as powers of
/// 1024 instead, so `4k` is 4,096 bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BlockSize {
    pub(crate) bytes: usize,
    /// Set if fio would read a different valid size from the same text.
    pub(crate) warning: Option<String>,
}

impl FromStr for BlockSize {
    type Err = String;

    fn from_str(text: &str) -> Result<BlockSize, String> {
        let text = text.trim();
        let valid = |Size(bytes)| {
            let is_valid =
                (1..=1 << 30).contains(&bytes) && bytes.is_multiple_of(BLOCK_BYTES as u64);
            is_valid.then_some(bytes)
        };
        let decimal = valid(text.parse()?);
        let binary = Size::parse_like_fio(text).and_then(valid);
        let bytes = decimal.or(binary).ok_or_else(|| {
            format!(
                "the block size must be a multiple of {BLOCK_BYTES} (O_DIRECT) and at most 1GiB; \
                 use a value such as 4k or 1MiB"
            )
        })?;
        let warning = decimal.and(binary).map(|binary| {
            let spelling = format_block_size(binary).replace(' ', "");
            format!("block size {text} is {bytes} bytes; write {spelling} for {binary}, as in fio")
        });
        Ok(BlockSize { bytes: bytes as usize, warning })
    }
}
