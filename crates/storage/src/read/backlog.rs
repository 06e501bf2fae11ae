//! Serving a poll from the backlog: batches that are in the journal, shared without a copy.

use corelog_io::Platform;

use super::LogView;
use super::select::{Selection, Take};
use crate::resources::BytesOf;

/// Serves as much as the selection takes, where the backlog holds its next offset.
pub(super) fn serve<P: Platform>(view: &LogView<P>, selection: &mut Selection<BytesOf<P>>) {
    let Some(backlog) = &view.backlog else { return };
    for entry in backlog.borrow().after(selection.next()) {
        let bytes = &entry.bytes;
        match selection.take(entry.base_offset, entry.message_count, bytes.len() as u64) {
            Take::Skip => {}
            Take::Stop => break,
            Take::Whole => selection.copied(bytes.clone()),
            Take::Part(messages) => {
                let read = |at: usize, into: &mut [u8]| {
                    into.copy_from_slice(&bytes[at..][..into.len()]);
                };
                let slice = view.slices.cut(messages, read);
                selection.header(&slice);
                selection.copied(bytes.slice(slice.frames));
            }
        }
    }
}
