//! Buffers for request bodies. They are reused, because the allocator returns large blocks to the
//! kernel, and receiving into new memory then costs a page fault per page.
//!
//! Buffers in use are charged to a [`MemoryBudget`]. Spare ones take only what is left of it, and
//! are freed when a request needs that memory, so they never make a request wait.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};

use super::{BudgetPermit, MemoryBudget};

/// The number of buffer sizes per power of two. With 8, rounding a request body's length up to a
/// buffer size wastes less than an eighth.
const SIZE_CLASSES_PER_DOUBLING: usize = 8;

/// The limit on spare buffers, which bounds the time to search them.
const SPARE_BUFFERS_MAX: usize = 64;

/// A budget and its spare buffers.
pub(super) struct BufferPool {
    pub(super) budget: Rc<MemoryBudget>,
    /// The spare buffers, with the most recently used one last.
    spares: RefCell<VecDeque<SpareBuffer>>,
}

struct SpareBuffer {
    buffer: BytesMut,
    /// Whether the buffer has been unused since the last call of [`BufferPool::free_idle`].
    is_unused_since_last_sweep: bool,
}

/// The memory that is reserved for one body, until this is dropped.
pub(crate) struct RequestBodyReservation<'a> {
    buffers: &'a BufferPool,
    _permit: BudgetPermit,
    len: usize,
    /// The whole buffer, once it is filled, if it may be reused.
    buffer_to_recycle: Option<Bytes>,
}

impl BufferPool {
    pub(super) fn new(budget: Rc<MemoryBudget>) -> BufferPool {
        BufferPool { budget, spares: RefCell::default() }
    }

    /// Waits until the budget has memory for a body of `len` bytes. Cancel-safe.
    pub(super) async fn reserve(&self, len: usize) -> RequestBodyReservation<'_> {
        let _permit = self.budget.acquire(self.size_class_for(len)).await;
        RequestBodyReservation { buffers: self, _permit, len, buffer_to_recycle: None }
    }

    /// Frees the buffers that have not been used since the previous call.
    pub(super) fn free_idle(&self) {
        self.spares
            .borrow_mut()
            .retain_mut(|spare| !std::mem::replace(&mut spare.is_unused_since_last_sweep, true));
    }

    /// The size of the buffer for `len` bytes. It is never rounded up beyond the budget.
    fn size_class_for(&self, len: usize) -> usize {
        let step = len.next_power_of_two().div_ceil(2 * SIZE_CLASSES_PER_DOUBLING);
        len.next_multiple_of(step).min(self.budget.capacity_bytes()).max(len)
    }

    /// Returns a buffer of `size` bytes, which are already charged to the budget.
    fn take(&self, size: usize) -> BytesMut {
        let mut spares = self.spares.borrow_mut();
        // The most recent one is the most likely to be in the CPU's cache.
        let found = spares.iter().rposition(|spare| spare.buffer.len() == size);
        if let Some(spare) = found.and_then(|index| spares.remove(index)) {
            return spare.buffer;
        }
        let mut spare_bytes: usize = spares.iter().map(|spare| spare.buffer.len()).sum();
        while spare_bytes > self.budget.available_bytes()
            && let Some(oldest) = spares.pop_front()
        {
            spare_bytes -= oldest.buffer.len();
        }
        BytesMut::zeroed(size)
    }

    fn recycle(&self, buffer: BytesMut) {
        let mut spares = self.spares.borrow_mut();
        if spares.len() == SPARE_BUFFERS_MAX {
            spares.pop_front();
        }
        spares.push_back(SpareBuffer { buffer, is_unused_since_last_sweep: false });
    }
}

impl RequestBodyReservation<'_> {
    /// Returns the body that `receive` writes. It must overwrite its whole slice or fail, because the
    /// slice may still hold another client's request.
    pub(crate) async fn fill<E>(
        &mut self,
        receive: impl AsyncFnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        let mut buffer = self.buffers.take(self.buffers.size_class_for(self.len));
        receive(&mut buffer[..self.len]).await?;
        let whole = buffer.freeze();
        let body = whole.slice(..self.len);
        self.buffer_to_recycle =
            (whole.len() <= self.buffers.budget.capacity_bytes()).then_some(whole);
        Ok(body)
    }
}

impl Drop for RequestBodyReservation<'_> {
    fn drop(&mut self) {
        // A body that is still referenced, for example by a queued append, is freed by its last owner.
        if let Some(Ok(buffer)) = self.buffer_to_recycle.take().map(Bytes::try_into_mut) {
            self.buffers.recycle(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_lite::future::{block_on, poll_once};

    use super::*;

    const BUDGET_BYTES: usize = 100_000;

    fn buffers() -> BufferPool {
        BufferPool::new(MemoryBudget::new(BUDGET_BYTES, Arc::default()))
    }

    /// Receives a body of `len` copies of `byte` without waiting. Also returns the byte that the
    /// buffer held before.
    fn peek_stale_byte_and_receive_body(
        buffers: &BufferPool,
        len: usize,
        byte: u8,
    ) -> (u8, Bytes, RequestBodyReservation<'_>) {
        let mut memory = block_on(poll_once(buffers.reserve(len))).unwrap();
        let mut before = 0;
        let body = block_on(memory.fill(async |buffer| {
            before = buffer[0];
            buffer.fill(byte);
            Ok::<_, ()>(())
        }));
        assert_eq!(body, Ok(vec![byte; len].into()));
        (before, body.unwrap(), memory)
    }

    fn spare_bytes(buffers: &BufferPool) -> usize {
        buffers.spares.borrow().iter().map(|spare| spare.buffer.capacity()).sum()
    }

    #[test]
    fn a_buffer_is_reused_for_similar_sizes_unless_its_body_is_still_referenced() {
        let buffers = buffers();
        peek_stale_byte_and_receive_body(&buffers, 10_000, 1);
        assert_eq!(peek_stale_byte_and_receive_body(&buffers, 9_500, 2).0, 1);
        let (before, queued, memory) = peek_stale_byte_and_receive_body(&buffers, 10_200, 3);
        drop(memory);
        assert_eq!([before, peek_stale_byte_and_receive_body(&buffers, 10_200, 4).0], [2, 0]);
        assert_eq!(queued, vec![3; 10_200]);
    }

    #[test]
    fn spare_and_used_buffers_together_stay_within_the_budget() {
        let buffers = buffers();
        for len in (4_000..2 * BUDGET_BYTES).step_by(1_500) {
            let received = peek_stale_byte_and_receive_body(&buffers, len, 1);
            assert!(spare_bytes(&buffers) <= BUDGET_BYTES.saturating_sub(len), "during {len}");
            drop(received);
            assert!(spare_bytes(&buffers) <= BUDGET_BYTES, "after {len}");
        }
    }

    #[test]
    fn only_idle_buffers_are_freed() {
        let buffers = buffers();
        drop([1, 2, 3].map(|byte| peek_stale_byte_and_receive_body(&buffers, 8192, byte)));
        buffers.free_idle();
        peek_stale_byte_and_receive_body(&buffers, 8192, 4);
        for left in [8192, 0] {
            buffers.free_idle();
            assert_eq!(spare_bytes(&buffers), left);
        }
    }
}
