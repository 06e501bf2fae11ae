//! Reference-counted boxes for buffers that readers and the runtime share. The boxes are recycled,
//! so a shard that appends steadily allocates none.

use std::cell::RefCell;
use std::rc::Rc;

use corelog_io::BLOCK;

use super::budget::BudgetCharge;

/// The maximum number of spare boxes, and also of placeholder buffers. Together they take up to 512
/// KiB outside the budget.
const SPARE_BOXES_MAX: usize = 64;

/// A runtime's native buffer type: whole blocks of memory with a single owner.
pub(crate) trait NativeBuffer: 'static {
    /// Allocates a buffer of `len` bytes, a multiple of [`BLOCK`]. Call it on an executor's thread.
    /// The buffer may contain old data.
    fn alloc(len: usize) -> Self;

    /// Returns the buffer's contents.
    fn bytes(&self) -> &[u8];

    /// Returns the buffer's contents for writing.
    fn bytes_mut(&mut self) -> &mut [u8];

    /// Shortens the buffer to its first `len` bytes.
    fn truncate(&mut self, len: usize);
}

/// A shard's unused boxes. A box cannot be empty, so a spare box holds a buffer of one block. When
/// a box is returned with a larger buffer, that buffer is replaced with one from
/// `placeholder_buffers`. The placeholder goes back there when the box is next filled. Returning a
/// box thus never allocates from the runtime, which matters because it may happen outside the
/// executor.
pub(crate) struct BufferBoxPool<M> {
    spare_boxes: RefCell<Vec<Rc<BufferBox<M>>>>,
    placeholder_buffers: RefCell<Vec<M>>,
}

/// A buffer and its budget accounting.
struct BufferBox<M> {
    /// The buffer has its own `Rc`, because the runtimes' write calls take an `Rc` of a buffer.
    data: Rc<M>,
    /// `None` while the box is a spare.
    in_use: Option<InUseState<M>>,
}

struct InUseState<M> {
    /// The buffer's length before it was truncated.
    untruncated_len: usize,
    charge: BudgetCharge,
    return_to: Rc<BufferBoxPool<M>>,
}

/// A box in use. Dropping the last clone releases the memory and recycles the box.
pub(crate) struct SharedBuffer<M: NativeBuffer>(Rc<BufferBox<M>>);

impl<M: NativeBuffer> Clone for SharedBuffer<M> {
    fn clone(&self) -> Self {
        SharedBuffer(Rc::clone(&self.0))
    }
}

impl<M: NativeBuffer> BufferBoxPool<M> {
    pub(crate) fn new() -> Rc<BufferBoxPool<M>> {
        Rc::new(BufferBoxPool {
            spare_boxes: RefCell::default(),
            placeholder_buffers: RefCell::default(),
        })
    }

    /// Returns a box with a buffer of `len` bytes, charged to `charge`. If the pool has no free
    /// range of that size, the memory comes from the global allocator. That is slower, but counts
    /// against the same budget.
    pub(crate) fn allocate(self: &Rc<Self>, len: usize, charge: BudgetCharge) -> SharedBuffer<M> {
        let spare = self.spare_boxes.borrow_mut().pop();
        let boxed = match spare {
            Some(spare) if len == BLOCK => spare,
            Some(spare) => self.put_buffer_in_spare_box(spare, M::alloc(len)),
            None => {
                if len != BLOCK {
                    self.store_placeholder_buffer(M::alloc(BLOCK));
                }
                Rc::new(BufferBox { data: Rc::new(M::alloc(len)), in_use: None })
            }
        };
        self.mark_in_use(boxed, len, charge)
    }

    /// Puts `data` into a box, charged to `charge`.
    pub(crate) fn wrap(self: &Rc<Self>, data: M, charge: BudgetCharge) -> SharedBuffer<M> {
        let len = data.bytes().len();
        let spare = self.spare_boxes.borrow_mut().pop();
        let boxed = match spare {
            Some(spare) => self.put_buffer_in_spare_box(spare, data),
            None => Rc::new(BufferBox { data: Rc::new(data), in_use: None }),
        };
        self.mark_in_use(boxed, len, charge)
    }

    fn put_buffer_in_spare_box(&self, mut spare: Rc<BufferBox<M>>, data: M) -> Rc<BufferBox<M>> {
        let boxed = Rc::get_mut(&mut spare).expect("nobody shares a spare");
        let placeholder = Rc::get_mut(&mut boxed.data).expect("nobody shares a spare's buffer");
        self.store_placeholder_buffer(std::mem::replace(placeholder, data));
        spare
    }

    fn mark_in_use(
        self: &Rc<Self>,
        mut boxed: Rc<BufferBox<M>>,
        len: usize,
        charge: BudgetCharge,
    ) -> SharedBuffer<M> {
        let checkout = InUseState { untruncated_len: len, charge, return_to: Rc::clone(self) };
        Rc::get_mut(&mut boxed).expect("nobody shares a spare").in_use = Some(checkout);
        SharedBuffer(boxed)
    }

    fn store_placeholder_buffer(&self, placeholder: M) {
        let mut placeholders = self.placeholder_buffers.borrow_mut();
        if placeholders.len() < SPARE_BOXES_MAX {
            placeholders.push(placeholder);
        }
    }

    /// Prepares a returned box for reuse by making `data` one block long. Returns false if the box
    /// cannot be kept as a spare.
    fn try_prepare_for_reuse(&self, data: &mut M, capacity: usize) -> bool {
        if self.spare_boxes.borrow().len() >= SPARE_BOXES_MAX {
            return false;
        }
        if capacity == BLOCK && data.bytes().len() == BLOCK {
            return true;
        }
        let Some(placeholder) = self.placeholder_buffers.borrow_mut().pop() else { return false };
        *data = placeholder;
        true
    }
}

impl<M: NativeBuffer> SharedBuffer<M> {
    /// Returns the bytes. Their address is stable as long as `self` or a clone of it exists.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.data.bytes()
    }

    /// Returns the buffer in the form that the runtimes write from.
    pub(crate) fn data(&self) -> &Rc<M> {
        &self.0.data
    }

    /// Returns the buffer for writing. Panics if it is shared, so call it only before the buffer is
    /// frozen.
    pub(crate) fn unique_mut(&mut self) -> &mut M {
        let boxed = Rc::get_mut(&mut self.0).expect("a writable buffer has one owner");
        Rc::get_mut(&mut boxed.data).expect("a writable buffer has no write in flight")
    }

    /// Returns the bytes of budget that the buffer occupies.
    pub(crate) fn charged_bytes(&self) -> usize {
        self.0.in_use.as_ref().map_or(0, |checkout| checkout.charge.bytes())
    }
}

impl<M: NativeBuffer> Drop for SharedBuffer<M> {
    fn drop(&mut self) {
        let Some(boxed) = Rc::get_mut(&mut self.0) else { return };
        let Some(InUseState { untruncated_len: capacity, charge, return_to: spares }) =
            boxed.in_use.take()
        else {
            return;
        };
        // The runtime may still hold the buffer for a write whose future was dropped. Such a box is
        // not recycled.
        if let Some(data) = Rc::get_mut(&mut boxed.data)
            && spares.try_prepare_for_reuse(data, capacity)
        {
            spares.spare_boxes.borrow_mut().push(Rc::clone(&self.0));
        }
        // Release the charge last, because that may wake tasks that are waiting for budget.
        drop(charge);
    }
}
