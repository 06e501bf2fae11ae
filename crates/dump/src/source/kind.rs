//! Identifies a file by its content. The name matters only if the content is unrecognisable.

use std::path::Path;

use corelog_format::names::{self, QuarantineEntry};
use corelog_format::{
    BATCH_BYTES_MAX, BATCH_HEADER_LEN, BatchHeader, FileKind, INDEX_ENTRY_LEN, IndexEntry,
    SLOT_LEN, first_nonzero, next_header, parse_file_name, parse_journal_file_name,
};

use super::Source;
use crate::failure::Failure;
use crate::output::time::PLAUSIBLE_TIMESTAMPS_US;

/// How far to search for a batch header: far enough to pass a damaged first batch of any size.
pub(super) const HEADER_SEARCH_BYTES: u64 = 2 * BATCH_BYTES_MAX;

/// The message for a file whose content is not recognised.
pub(crate) const NO_HEADER_MESSAGE: &str = "no batch header found";
/// The message for gzip data inside gzip data.
pub(crate) const COMPRESSED_TWICE_MESSAGE: &str =
    "it is compressed twice; pipe it in with gzip -dc";

/// The first bytes of each of the two header slots at the start of a journal file.
const JOURNAL_MAGIC: &[u8] = b"CLOGJRNL";
const SNIFFED_PREFIX_BYTES: usize = 4096;
const SEARCH_WINDOW_BYTES: u64 = 1 << 20;

/// Other file formats: the position and bytes of each signature, and the message for the user.
const OTHER_FORMAT_SIGNATURES: [(usize, &[u8], &str); 7] = [
    (0, b"\x28\xb5\x2f\xfd", "it is compressed with zstd; pipe it in with zstd -dc"),
    (0, b"\xfd7zXZ\0", "it is compressed with xz; pipe it in with xz -dc"),
    (4, b"1AY&SY", "it is compressed with bzip2; pipe it in with bzip2 -dc"),
    (0, b"\x04\x22\x4d\x18", "it is compressed with lz4; pipe it in with lz4 -dc"),
    (0, b"PK\x03\x04", "it is a zip archive; unpack it first"),
    (257, b"ustar", "it is a tar archive; unpack it first"),
    (0, b"redb\x1a", "it is a catalog; pass the data directory"),
];

/// The kind of content in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContentKind {
    /// Batches, possibly damaged, or nothing but zeros.
    Segment,
    Index,
    /// A journal, possibly damaged.
    Journal,
    Gzip,
    /// Anything else, with a description for the user.
    Other(&'static str),
}

/// Whether a file that begins with `head` is gzip. A batch header starts with a partition id that
/// may look like the gzip signature, so a valid header takes precedence.
pub(super) fn is_gzip(head: &[u8]) -> bool {
    head.starts_with(b"\x1f\x8b\x08") && BatchHeader::parse(head).is_err()
}

/// Whether the name is that of an index or of a copy of one, such as `{offset}.index.0`.
pub(crate) fn has_index_name(path: &Path) -> bool {
    names::has_suffix(path, names::INDEX_SUFFIX) || kind_from_name(path) == Some(FileKind::Index)
}

/// Returns whether the file's name, without the suffixes of a copy, is that of a log or of an
/// index.
fn kind_from_name(path: &Path) -> Option<FileKind> {
    parse_file_name(name_without_copy_suffix(path)?).map(|(_, kind)| kind)
}

/// Returns the kind of file that a complete quarantined copy was made from.
pub(super) fn quarantined_kind(path: &Path) -> Option<FileKind> {
    match QuarantineEntry::classify(path.file_name()?) {
        QuarantineEntry::Altered
        | QuarantineEntry::EarlierAltered
        | QuarantineEntry::Accepted
        | QuarantineEntry::TruncatedTail
        | QuarantineEntry::Unproven
        | QuarantineEntry::Stale
        | QuarantineEntry::Unreplayed
        | QuarantineEntry::Kept
        | QuarantineEntry::Segment => Some(FileKind::Log),
        QuarantineEntry::Index => Some(FileKind::Index),
        QuarantineEntry::Metadata | QuarantineEntry::Temporary | QuarantineEntry::Unknown => None,
    }
}

/// Whether the name is that of a log's tail in a quarantine, `{offset}.altered`.
pub(super) fn is_quarantined_log_tail(path: &Path) -> bool {
    path.file_name().map(QuarantineEntry::classify) == Some(QuarantineEntry::Altered)
}

/// Returns the shard number if the name is that of a journal or of a copy of one,
/// `{shard}.journal.{time}`.
pub(crate) fn journal_shard(path: &Path) -> Option<u32> {
    parse_journal_file_name(name_without_copy_suffix(path)?)
}

/// The file name up to its second dot.
pub(super) fn name_without_copy_suffix(path: &Path) -> Option<&str> {
    let name = path.file_name()?.to_str()?;
    Some(name.match_indices('.').nth(1).map_or(name, |(at, _)| &name[..at]))
}

/// Identifies the content of `source`, which is called `path`.
pub(super) fn identify(path: &Path, source: &mut Source) -> Result<ContentKind, Failure> {
    let head = source.read_window(0, SNIFFED_PREFIX_BYTES as u64)?;
    let head = head[..head.len().min(SNIFFED_PREFIX_BYTES)].to_vec();
    if BatchHeader::parse_any(&head).is_ok() {
        return Ok(ContentKind::Segment);
    }
    if is_gzip(&head) {
        return Ok(ContentKind::Gzip);
    }
    let is_at = |at: usize, magic| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
    if let Some((.., what)) =
        OTHER_FORMAT_SIGNATURES.into_iter().find(|(at, magic, _)| is_at(*at, *magic))
    {
        return Ok(ContentKind::Other(what));
    }
    let is_text = is_text(&head);
    if head.starts_with(JOURNAL_MAGIC) {
        return Ok(ContentKind::Journal);
    }
    if !is_text && kind_from_name(path) == Some(FileKind::Log) {
        return Ok(ContentKind::Segment);
    }
    let second_slot = source.read_window(SLOT_LEN as u64, JOURNAL_MAGIC.len() as u64)?;
    if second_slot.starts_with(JOURNAL_MAGIC) || !is_text && journal_shard(path).is_some() {
        return Ok(ContentKind::Journal);
    }
    if !is_text && (has_index_name(path) || is_index(&head)) {
        return Ok(ContentKind::Index);
    }
    // A run of zeros may be the reserved bytes of a damaged or truncated header.
    let header = &head[..head.len().min(BATCH_HEADER_LEN)];
    let has_reserved = header.windows(64).any(|run| first_nonzero(run).is_none());
    let is_log = names::has_suffix(path, names::LOG_SUFFIX);
    Ok(match is_log && has_reserved || has_batch_header_or_only_zeros(source)? {
        true => ContentKind::Segment,
        false if is_text => ContentKind::Other("it contains text"),
        false => ContentKind::Other(NO_HEADER_MESSAGE),
    })
}

fn is_text(head: &[u8]) -> bool {
    let is_utf8 = str::from_utf8(head).map_or_else(|error| error.error_len().is_none(), |_| true);
    let is_control = |byte: &u8| *byte < b' ' && !b"\t\n\r\x0c\x1b".contains(byte);
    // A single byte does not count as text, because it may be the start of a partition id.
    head.len() > 1 && is_utf8 && !head.iter().any(is_control)
}

fn is_index(head: &[u8]) -> bool {
    let entries = head.as_chunks::<INDEX_ENTRY_LEN>().0.iter().map(IndexEntry::decode);
    let entries: Vec<IndexEntry> = entries.collect();
    !entries.is_empty()
        && entries.iter().all(|entry| PLAUSIBLE_TIMESTAMPS_US.contains(&entry.base_timestamp))
        && entries.is_sorted_by_key(|entry| entry.position)
}

fn has_batch_header_or_only_zeros(source: &mut Source) -> Result<bool, Failure> {
    let mut at = 0;
    let mut is_blank = true;
    while at < source.len().min(HEADER_SEARCH_BYTES) {
        // Windows overlap, so that no header is split.
        let mut window = source.read_window(at, SEARCH_WINDOW_BYTES + BATCH_HEADER_LEN as u64)?;
        is_blank &= first_nonzero(window).is_none();
        if window.contains(&0) {
            while let Some(found) = next_header(window) {
                // Other formats often contain small numbers followed by padding, which parse as a
                // header. So also require a checksum with high bits set.
                let header = BatchHeader::parse(&window[found..]);
                if header.is_ok_and(|header| header.batch_checksum >> 48 != 0) {
                    return Ok(true);
                }
                window = &window[found + 1..];
            }
        }
        at += SEARCH_WINDOW_BYTES;
    }
    Ok(is_blank)
}
