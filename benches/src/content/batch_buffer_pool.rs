//! A producer's reusable batch buffers. Reusing a buffer avoids copying the template: only the id
//! and the checksums are rewritten.

use std::collections::VecDeque;

use bytes::Bytes;
use corelog_format::BATCH_HEADER_LEN;
use corelog_format::layout::batch_header;

use super::template::write_batch_id;
use super::{BatchId, Content};

/// A producer's buffer pool. A batch's buffer is reused once the engine has released it.
#[derive(Debug)]
pub struct Outbox<'a> {
    content: &'a Content,
    /// For each template, the batches that were handed out, oldest first.
    issued_batches_by_template: Vec<VecDeque<Bytes>>,
}

impl<'a> Outbox<'a> {
    /// Creates an empty buffer pool.
    pub fn new(content: &'a Content) -> Outbox<'a> {
        Outbox {
            content,
            issued_batches_by_template: vec![VecDeque::new(); content.templates.len()],
        }
    }

    /// Allocates buffers for `in_flight` batches, so that their page faults are not timed.
    pub(crate) fn preallocate_buffers(&mut self, in_flight: usize) {
        let each = in_flight.div_ceil(self.issued_batches_by_template.len());
        for (sent, template) in
            self.issued_batches_by_template.iter_mut().zip(&self.content.templates)
        {
            sent.resize_with(each, || Bytes::copy_from_slice(template.bytes()));
        }
    }

    /// Returns batch `id`, ready to append.
    pub fn batch(&mut self, id: BatchId) -> Bytes {
        let template = self.content.template(id);
        let sent = &mut self.issued_batches_by_template[self.content.template_index(id)];
        let reused = sent.pop_front().map(Bytes::try_into_mut);
        let mut bytes = match reused {
            Some(Ok(bytes)) => bytes,
            // The engine still holds the oldest buffer, so allocate another.
            Some(Err(busy)) => {
                sent.push_front(busy);
                template.bytes().into()
            }
            None => template.bytes().into(),
        };
        let first_frame = &mut bytes[BATCH_HEADER_LEN..][..template.first_frame_len()];
        write_batch_id(first_frame, id);
        let count = template.message_count();
        let header = self.content.stored_header(id, 0, count, template.header());
        let sum_field = batch_header::BATCH_CHECKSUM;
        bytes[sum_field.at..sum_field.end()].copy_from_slice(&header.batch_checksum.to_le_bytes());
        let bytes = bytes.freeze();
        sent.push_back(bytes.clone());
        bytes
    }
}
