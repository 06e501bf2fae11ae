//! Reads that bypass the local files. They use the bucket's copy, or batches fetched from another
//! source.

use std::ops::Range;

use bytes::Bytes;
use corelog_format::BatchHeader;
use corelog_io::Platform;

use super::select::{BatchDecision, PollSelection};
use super::{LogView, PollQuery, Polled, ReaderKind, Served, remote};
use crate::error::PollError;
use crate::resources::BytesOf;
use crate::tier::remote::RemoteLog;

/// Reads whole batches of a published segment, starting with the batch that holds `offset`.
pub(crate) async fn read_batches_from_bucket<P: Platform>(
    view: &LogView<P>,
    remote: &RemoteLog,
    offset: u64,
    max_bytes: usize,
) -> Result<Bytes, PollError> {
    let mut selection = PollSelection::new(offset, u64::MAX, u32::MAX, max_bytes);
    selection.keeps_batches_whole = true;
    remote::serve_from_bucket(view, remote, &mut selection, u64::MAX, max_bytes).await?;
    Ok(selection.finish().pieces.iter().map(AsRef::as_ref).collect::<Vec<_>>().concat().into())
}

/// Serves a poll out of verified, consecutive `batches`. `offsets` reach from the poll's start to
/// the end of the log.
pub(crate) fn serve_from_fetched_batches<P: Platform>(
    view: &LogView<P>,
    batches: &[(BatchHeader, Bytes)],
    query: PollQuery,
    reader: ReaderKind,
    offsets: Range<u64>,
) -> Result<Polled<BytesOf<P>>, PollError> {
    let mut selection =
        PollSelection::new(offsets.start, offsets.end, query.max_messages, query.max_bytes);
    selection.keeps_batches_whole = reader == ReaderKind::Replicator;
    selection.batch_bytes_max = reader.batch_bytes_max();
    for (header, batch) in batches {
        match selection.offer_batch(header.base_offset, header.message_count, header.batch_length) {
            BatchDecision::Whole => selection.push_copied(Bytes::copy_from_slice(batch)),
            BatchDecision::MessageRange(messages) => {
                let read = |at, into: &mut [u8]| into.copy_from_slice(&batch[at..][..into.len()]);
                let slice = view.slicer.slice(messages, read);
                selection.push_slice_header(&slice);
                selection.push_copied(Bytes::copy_from_slice(&batch[slice.frames]));
            }
            BatchDecision::Skip | BatchDecision::Stop => break,
        }
    }
    selection.into_reply(Served::FromFiles)
}
