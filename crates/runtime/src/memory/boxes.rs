//! Buffers in boxes that readers and the runtime share. The boxes go round, so that a shard that
//! appends steadily allocates none.

use std::cell::RefCell;
use std::rc::Rc;

use corelog_io::BLOCK;

use super::budget::Charge;

/// Boxes that wait for their next use, at most, and blanks: 512 KiB together, beyond the budget.
const SPARES_MAX: usize = 64;

/// A runtime's own buffer: whole blocks of memory with one owner.
pub(crate) trait NativeBuffer: 'static {
    /// One of `len` bytes, a multiple of [`BLOCK`]. Call it on an executor's thread. Contents are
    /// whatever the memory held before.
    fn alloc(len: usize) -> Self;

    /// Its bytes.
    fn bytes(&self) -> &[u8];

    /// Its bytes, to write to.
    fn bytes_mut(&mut self) -> &mut [u8];

    /// Shows only the first `len` bytes from here on.
    fn trim(&mut self, len: usize);
}

/// Boxes between two uses, local to their shard. A box cannot be empty, so it holds one block then:
/// one that comes back with more gets a blank for it, and puts that down again when it leaves with
/// more. Nothing is asked of the runtime when a box comes back, which may be outside of its executor.
pub(crate) struct SpareBoxes<M> {
    boxes: RefCell<Vec<Rc<BufferBox<M>>>>,
    placeholders: RefCell<Vec<M>>,
}

/// A buffer, and what the shard is owed for it.
struct BufferBox<M> {
    /// Behind a count of its own, as the runtimes write from no other form.
    data: Rc<M>,
    /// None while it is a spare.
    checkout: Option<Checkout<M>>,
}

struct Checkout<M> {
    /// Bytes of the buffer before it was trimmed.
    capacity: usize,
    charge: Charge,
    spares: Rc<SpareBoxes<M>>,
}

/// A box in use. The last clone gives the memory back, and the box.
pub(crate) struct SharedBuffer<M: NativeBuffer>(Rc<BufferBox<M>>);

impl<M: NativeBuffer> Clone for SharedBuffer<M> {
    fn clone(&self) -> Self {
        SharedBuffer(Rc::clone(&self.0))
    }
}

impl<M: NativeBuffer> SpareBoxes<M> {
    pub(crate) fn new() -> Rc<SpareBoxes<M>> {
        Rc::new(SpareBoxes { boxes: RefCell::default(), placeholders: RefCell::default() })
    }

    /// A box with a buffer of `len` bytes, charged to `charge`. Where the pool has no block of that
    /// size the memory comes from the global allocator: correct, slower, and within the same budget.
    pub(crate) fn allocate(self: &Rc<Self>, len: usize, charge: Charge) -> SharedBuffer<M> {
        let spare = self.boxes.borrow_mut().pop();
        let boxed = match spare {
            Some(spare) if len == BLOCK => spare,
            Some(spare) => self.refill(spare, M::alloc(len)),
            None => {
                if len != BLOCK {
                    self.store_placeholder(M::alloc(BLOCK));
                }
                Rc::new(BufferBox { data: Rc::new(M::alloc(len)), checkout: None })
            }
        };
        self.check_out(boxed, len, charge)
    }

    /// A box with `data` of `len` bytes, charged to `charge`.
    pub(crate) fn wrap(self: &Rc<Self>, data: M, charge: Charge) -> SharedBuffer<M> {
        let (len, spare) = (data.bytes().len(), self.boxes.borrow_mut().pop());
        let boxed = match spare {
            Some(spare) => self.refill(spare, data),
            None => Rc::new(BufferBox { data: Rc::new(data), checkout: None }),
        };
        self.check_out(boxed, len, charge)
    }

    fn refill(&self, mut spare: Rc<BufferBox<M>>, data: M) -> Rc<BufferBox<M>> {
        let boxed = Rc::get_mut(&mut spare).expect("nobody shares a spare");
        let placeholder = Rc::get_mut(&mut boxed.data).expect("nobody shares a spare's buffer");
        self.store_placeholder(std::mem::replace(placeholder, data));
        spare
    }

    fn check_out(
        self: &Rc<Self>,
        mut boxed: Rc<BufferBox<M>>,
        len: usize,
        charge: Charge,
    ) -> SharedBuffer<M> {
        let checkout = Checkout { capacity: len, charge, spares: Rc::clone(self) };
        Rc::get_mut(&mut boxed).expect("nobody shares a spare").checkout = Some(checkout);
        SharedBuffer(boxed)
    }

    fn store_placeholder(&self, placeholder: M) {
        let mut placeholders = self.placeholders.borrow_mut();
        if placeholders.len() < SPARES_MAX {
            placeholders.push(placeholder);
        }
    }

    /// Whether a box whose buffer is `data` may become a spare: then `data` is one block.
    fn prepare_for_reuse(&self, data: &mut M, capacity: usize) -> bool {
        if self.boxes.borrow().len() >= SPARES_MAX {
            return false;
        }
        if capacity == BLOCK && data.bytes().len() == BLOCK {
            return true;
        }
        let Some(placeholder) = self.placeholders.borrow_mut().pop() else { return false };
        *data = placeholder;
        true
    }
}

impl<M: NativeBuffer> SharedBuffer<M> {
    /// The bytes. They stay in their place as long as `self` or a clone of it.
    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.data.bytes()
    }

    /// The buffer, in the form in which the runtimes write it.
    pub(crate) fn data(&self) -> &Rc<M> {
        &self.0.data
    }

    /// The buffer, while nobody shares it: before it is frozen.
    pub(crate) fn unique_mut(&mut self) -> &mut M {
        let boxed = Rc::get_mut(&mut self.0).expect("a writable buffer has one owner");
        Rc::get_mut(&mut boxed.data).expect("no write of a writable buffer is under way")
    }

    /// Bytes of the budget that it occupies.
    pub(crate) fn charged_bytes(&self) -> usize {
        self.0.checkout.as_ref().map_or(0, |checkout| checkout.charge.bytes())
    }
}

impl<M: NativeBuffer> Drop for SharedBuffer<M> {
    fn drop(&mut self) {
        let Some(boxed) = Rc::get_mut(&mut self.0) else { return };
        let Some(Checkout { capacity, charge, spares }) = boxed.checkout.take() else { return };
        // The runtime may still have the buffer of a write that nobody waits for: that box is dropped.
        if let Some(data) = Rc::get_mut(&mut boxed.data)
            && spares.prepare_for_reuse(data, capacity)
        {
            spares.boxes.borrow_mut().push(Rc::clone(&self.0));
        }
        // Last, as it may wake whoever waits for room.
        drop(charge);
    }
}
