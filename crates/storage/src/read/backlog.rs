//! Serves a poll from the backlog. The batches are copied, so that a reply that a consumer keeps
//! does not pin a chunk of the journal's memory.

use corelog_io::Platform;

use super::LogView;
use super::select::{BatchDecision, PollSelection};
use crate::resources::BytesOf;

/// Adds batches from the backlog until the selection is full. The backlog must hold the selection's
/// next offset.
pub(super) fn serve_from_backlog<P: Platform>(
    view: &LogView<P>,
    selection: &mut PollSelection<BytesOf<P>>,
) {
    let Some(backlog) = &view.backlog else { return };
    let backlog = backlog.borrow();
    let mut run = Vec::new();
    for entry in backlog.entries_ending_after(selection.next_offset()) {
        let bytes = &entry.bytes[..];
        match selection.offer_batch(entry.base_offset, entry.message_count, bytes.len() as u64) {
            BatchDecision::Skip => {}
            BatchDecision::Stop => break,
            BatchDecision::Whole => run.push(bytes),
            BatchDecision::MessageRange(messages) => {
                selection.push_copied(run.concat().into());
                run.clear();
                let read = |at, into: &mut [u8]| into.copy_from_slice(&bytes[at..][..into.len()]);
                let slice = view.slicer.slice(messages, read);
                selection.push_slice_header(&slice);
                run.push(&bytes[slice.frames]);
            }
        }
    }
    selection.push_copied(run.concat().into());
}
