//! Checks individually named files: a repair accepts them only if they form a complete log.
//!
//! The correct repair of a file depends on the other segments: which file keeps offsets that two of
//! them hold, where the durable mark must be, and which offsets are lost between them. A copy in a
//! directory of its own is repaired as a log of one file. A file with other segments or a manifest
//! in its directory is refused, because truncating it in isolation could lose offsets that the
//! other files prove to have existed.

use std::borrow::Cow;
use std::path::Path;

use corelog_format::names;
use corelog_format::{BATCH_HEADER_LEN, BatchHeader, segment_file_name};

use crate::failure::{EscapedPath, Failure};
use crate::source::AccessOptions;
use crate::source::discover::{self, Partition, Segment};

/// Says why a file is not repaired on its own, and what to do instead.
fn refusal(path: &Path, why: &str) -> String {
    format!("{}: cannot be repaired on its own: {why}", EscapedPath(path))
}

/// Creates the refusal for a file whose name has no base offset.
pub(super) fn refusal_for_name_without_offset(path: &Path, first_offset: Option<u64>) -> String {
    let advice = match first_offset {
        Some(offset) => &format!("; rename it to {}", segment_file_name(offset)),
        None => {
            " and its first batch is unreadable; rename it to its base offset (20 digits) plus .log"
        }
    };
    refusal(path, &format!("its name has no base offset{advice}"))
}

/// Returns the partition to repair: a whole directory, or the named files if they are all the
/// segments in their directory. Fails if a named file cannot be read. The inner error is the
/// reason for a refusal.
pub(super) fn partition_to_repair(
    partition: &Partition,
) -> Result<Result<Cow<'_, Partition>, String>, Failure> {
    if partition.has_all_segments {
        return Ok(Ok(Cow::Borrowed(partition)));
    }
    for file in &partition.segments {
        if file.is_export {
            let why = "it is an export; use extract to copy its readable batches";
            return Ok(Err(format!("{}: cannot be repaired: {why}", EscapedPath(&file.path))));
        }
        let mut source = file.open(AccessOptions::default())?;
        if file.offset_in_name.is_none() {
            let header = BatchHeader::parse(source.read_window(0, BATCH_HEADER_LEN as u64)?);
            let first_offset = header.ok().map(|header| header.base_offset);
            return Ok(Err(refusal_for_name_without_offset(&file.path, first_offset)));
        }
    }
    Ok(check_files_form_complete_log(partition).map(Cow::Owned))
}

/// Lists the partition's directory, and checks that it holds exactly the named segments and no
/// manifest. Every file name must have a base offset.
fn check_files_form_complete_log(partition: &Partition) -> Result<Partition, String> {
    let named = &partition.segments;
    let first = &named[0].path;
    if partition.dir.join(names::MANIFEST_FILE).symlink_metadata().is_ok() {
        return Err(refusal(first, "its partition has a manifest; pass the partition directory"));
    }
    let found = discover::discover(std::slice::from_ref(&partition.dir));
    let listed = found.partitions.into_iter().next();
    let unlisted = "it is a link or no longer exists; pass the directory that contains the file";
    let listed = listed.ok_or_else(|| refusal(first, unlisted))?;
    let is_in = |segment: &Segment, list: &[Segment]| {
        list.iter().any(|other| other.offset_in_name == segment.offset_in_name)
    };
    if let Some(other) = listed.segments.iter().find(|segment| !is_in(segment, named)) {
        let other = EscapedPath(&other.path);
        let advice = "pass the directory, or copy the file to an empty one";
        return Err(refusal(first, &format!("{other} is in the same directory; {advice}")));
    }
    if let Some(gone) = named.iter().find(|segment| !is_in(segment, &listed.segments)) {
        return Err(refusal(&gone.path, unlisted));
    }
    Ok(listed)
}
