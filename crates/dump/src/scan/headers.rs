//! Scans a segment's batch headers for `ls` and `diff`, skipping from one to the next by their
//! lengths. Checksums are not verified, and the bytes between headers are not read.

use corelog_format::{
    BATCH_HEADER_LEN, BatchHeader, Expect, FormatError, FormatErrorKind, Scan, Step,
};

use crate::failure::Failure;
use crate::source::Source;

/// Where the headers end, and why.
#[derive(Debug)]
pub(crate) struct HeaderScanResult {
    /// The file position after the last batch.
    pub(crate) end_position: u64,
    /// The error at that position, unless the file ends there or only zeros follow.
    pub(crate) format_error: Option<FormatError>,
}

/// Calls `on` with each header and its file position.
pub(crate) fn for_each_header(
    source: &mut Source,
    mut on: impl FnMut(u64, &BatchHeader),
) -> Result<HeaderScanResult, Failure> {
    let mut at = 0;
    while at < source.len() {
        let left = source.len() - at;
        match parse_complete_batch_header(source.read_window(at, BATCH_HEADER_LEN as u64)?, left) {
            Ok(header) => {
                on(at, &header);
                at += header.batch_length;
            }
            Err(why) => {
                refuse_newer_format(source, at)?;
                let zeros = source.is_zero_to_end(at)?;
                if !zeros && source.wait_if_being_written()? {
                    continue;
                }
                source.check_not_truncated()?;
                return Ok(HeaderScanResult {
                    end_position: at,
                    format_error: (!zeros).then(|| why.inside(at)),
                });
            }
        }
    }
    Ok(HeaderScanResult { end_position: at, format_error: None })
}

/// Fails if the batch at `at` has a newer format. The batch is verified, because only valid
/// checksums distinguish a newer format from damage.
fn refuse_newer_format(source: &mut Source, at: u64) -> Result<(), Failure> {
    let Ok(header) = BatchHeader::parse_any(source.read_window(at, BATCH_HEADER_LEN as u64)?)
    else {
        return Ok(());
    };
    let mut scan = Scan::new(at, source.len(), 0, Expect::default());
    match scan.next(source.read_window(at, header.batch_length)?) {
        Step::Torn { why, .. } if why.is_newer_format() => {
            Err(Failure::unusable_path(source.path(), why.to_string()))
        }
        _ => Ok(()),
    }
}

/// Parses the header at the start of `window`, and checks that its batch fits in the `left`
/// remaining bytes of the file.
fn parse_complete_batch_header(window: &[u8], left: u64) -> Result<BatchHeader, FormatError> {
    let header = BatchHeader::parse(window)?;
    if header.batch_length > left {
        let kind = FormatErrorKind::Truncated { needed: header.batch_length, have: left };
        return Err(FormatError::new(0, "batch", kind));
    }
    Ok(header)
}
