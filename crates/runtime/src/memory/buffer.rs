//! Buffers for direct I/O. They wrap the runtime's native buffers, and count against the shard's
//! budgets.
#![allow(unsafe_code, reason = "bytes are found by address, beside what keeps them there")]

use std::ptr::NonNull;
use std::rc::Rc;

use corelog_io::{BLOCK, Buf, align_up};
use glommio::io::{DmaBuffer, ReadResult};

use super::budget::{Budget, BudgetCharge};
use super::buffer_boxes::{BufferBoxPool, NativeBuffer, SharedBuffer};
use crate::ring;
use crate::runtime_selection::Runtime;

/// A writable buffer from the executor's registered pool.
pub struct RealBuf {
    buffer: RuntimeBuffer,
}

/// Immutable bytes: a frozen [`RealBuf`] or the result of a read. Clones share the memory, which
/// returns to the pool and the budget when the last clone is dropped.
#[derive(Clone)]
pub struct RealBytes {
    start: NonNull<u8>,
    len: usize,
    owner: BytesOwner,
}

/// Keeps the memory of a [`RealBytes`] alive and at a stable address.
#[derive(Clone)]
enum BytesOwner {
    RuntimeBuffer(RuntimeBuffer),
    /// The result of a glommio read, which uses a buffer that glommio allocated.
    GlommioRead {
        #[expect(dead_code, reason = "held for the bytes that it keeps in their place")]
        result: ReadResult,
        charge: Rc<BudgetCharge>,
    },
    /// An empty read, which needs no memory.
    Empty,
}

/// A buffer that its runtime can write to a file.
#[derive(Clone)]
pub(crate) enum RuntimeBuffer {
    Glommio(SharedBuffer<DmaBuffer>),
    Ring(SharedBuffer<ring::Buffer>),
}

/// A shard's [`BufferBoxPool`], for the buffer type of its runtime.
pub(crate) enum BufferAllocator {
    Glommio(Rc<BufferBoxPool<DmaBuffer>>),
    Ring(Rc<BufferBoxPool<ring::Buffer>>),
}

/// The data returned by one read call.
pub(crate) enum ReadData {
    Glommio(ReadResult),
    /// The buffer, and the number of bytes that were read into it.
    Ring(ring::Buffer, usize),
}

impl BufferAllocator {
    pub(crate) fn new(runtime: Runtime) -> BufferAllocator {
        match runtime {
            Runtime::Glommio => BufferAllocator::Glommio(BufferBoxPool::new()),
            Runtime::Ring | Runtime::Epoll => BufferAllocator::Ring(BufferBoxPool::new()),
        }
    }

    fn allocate(&self, len: usize, charge: BudgetCharge) -> RuntimeBuffer {
        match self {
            BufferAllocator::Glommio(spares) => {
                RuntimeBuffer::Glommio(spares.allocate(len, charge))
            }
            BufferAllocator::Ring(spares) => RuntimeBuffer::Ring(spares.allocate(len, charge)),
        }
    }

    /// Wraps the data of a read. `charge` covers the whole buffer that was read into.
    pub(crate) fn wrap_read_data(&self, data: ReadData, charge: BudgetCharge) -> RealBytes {
        let len = data.as_ref().len();
        match (self, data) {
            _ if len == 0 => {
                RealBytes { start: NonNull::dangling(), len, owner: BytesOwner::Empty }
            }
            (_, ReadData::Glommio(result)) => {
                let start = NonNull::from(&*result).cast();
                let charge = Rc::new(charge);
                RealBytes { start, len, owner: BytesOwner::GlommioRead { result, charge } }
            }
            (BufferAllocator::Ring(spares), ReadData::Ring(buffer, _)) => {
                RealBytes::from_buffer(RuntimeBuffer::Ring(spares.wrap(buffer, charge)), len)
            }
            (BufferAllocator::Glommio(_), ReadData::Ring(..)) => {
                unreachable!("a shard has one runtime")
            }
        }
    }

    /// A copy of `bytes`, charged to `charge`.
    pub(crate) fn copy_of(&self, bytes: &[u8], charge: BudgetCharge) -> RealBytes {
        let whole = usize::try_from(align_up(bytes.len() as u64)).unwrap_or(usize::MAX);
        let mut copy = self.allocate(whole, charge);
        copy.unique_bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        RealBytes::from_buffer(copy, bytes.len())
    }
}

impl RuntimeBuffer {
    fn bytes(&self) -> &[u8] {
        match self {
            RuntimeBuffer::Glommio(shared) => shared.bytes(),
            RuntimeBuffer::Ring(shared) => shared.bytes(),
        }
    }

    fn unique_bytes_mut(&mut self) -> &mut [u8] {
        match self {
            RuntimeBuffer::Glommio(shared) => shared.unique_mut().bytes_mut(),
            RuntimeBuffer::Ring(shared) => shared.unique_mut().bytes_mut(),
        }
    }

    fn charged_bytes(&self) -> usize {
        match self {
            RuntimeBuffer::Glommio(shared) => shared.charged_bytes(),
            RuntimeBuffer::Ring(shared) => shared.charged_bytes(),
        }
    }
}

impl RealBuf {
    /// Allocates a buffer of `len` bytes against `budget`, or returns `None` if the budget is
    /// exhausted. Call it on an executor's thread. The buffer may contain old data.
    pub(crate) fn alloc(
        budget: &Budget,
        buffer_cache: &BufferAllocator,
        len: usize,
    ) -> Option<RealBuf> {
        assert!(
            len > 0 && len.is_multiple_of(BLOCK),
            "a buffer of {len} bytes is not a whole number of blocks"
        );
        let charge = budget.try_reserve(len)?;
        Some(RealBuf { buffer: buffer_cache.allocate(len, charge) })
    }
}

impl AsRef<[u8]> for RealBuf {
    fn as_ref(&self) -> &[u8] {
        self.buffer.bytes()
    }
}

impl AsMut<[u8]> for RealBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        self.buffer.unique_bytes_mut()
    }
}

impl Buf for RealBuf {
    type Bytes = RealBytes;

    fn freeze(mut self, len: usize) -> RealBytes {
        assert!(len.is_multiple_of(BLOCK), "{len} bytes are not whole blocks");
        match &mut self.buffer {
            RuntimeBuffer::Glommio(shared) => shared.unique_mut().truncate(len),
            RuntimeBuffer::Ring(shared) => shared.unique_mut().truncate(len),
        }
        RealBytes::from_buffer(self.buffer, len)
    }
}

impl RealBytes {
    fn from_buffer(shared: RuntimeBuffer, len: usize) -> RealBytes {
        let start = NonNull::from(&shared.bytes()[..len]).cast();
        RealBytes { start, len, owner: BytesOwner::RuntimeBuffer(shared) }
    }

    /// Returns the bytes of budget that the underlying buffer occupies.
    pub(crate) fn charged_bytes(&self) -> usize {
        match &self.owner {
            BytesOwner::RuntimeBuffer(shared) => shared.charged_bytes(),
            BytesOwner::GlommioRead { charge, .. } => charge.bytes(),
            BytesOwner::Empty => 0,
        }
    }

    /// Returns the underlying buffer if the runtime can write from it and it holds exactly these
    /// bytes. glommio cannot write from the buffer of a read.
    pub(crate) fn as_write_source(&self) -> Option<&RuntimeBuffer> {
        match &self.owner {
            BytesOwner::RuntimeBuffer(shared) if shared.bytes().len() == self.len => Some(shared),
            BytesOwner::RuntimeBuffer(_) | BytesOwner::GlommioRead { .. } | BytesOwner::Empty => {
                None
            }
        }
    }
}

impl AsRef<[u8]> for RealBytes {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: `start` and `len` describe bytes of `owner`, and were set together with it. That
        // memory is a buffer held in an `Rc`, or inside glommio's own reference-counted read
        // result. It does not move, and is not written to while it is shared.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl AsRef<[u8]> for ReadData {
    fn as_ref(&self) -> &[u8] {
        match self {
            ReadData::Glommio(result) => result,
            ReadData::Ring(buffer, len) => &buffer.as_bytes()[..*len],
        }
    }
}

impl NativeBuffer for DmaBuffer {
    fn alloc(len: usize) -> DmaBuffer {
        crate::glommio::buffers::allocate(len)
    }

    fn bytes(&self) -> &[u8] {
        self.as_bytes()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        self.as_bytes_mut()
    }

    fn truncate(&mut self, len: usize) {
        self.trim_to_size(len);
    }
}

impl NativeBuffer for ring::Buffer {
    fn alloc(len: usize) -> ring::Buffer {
        ring::Buffer::alloc(len)
    }

    fn bytes(&self) -> &[u8] {
        self.as_bytes()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        self.as_bytes_mut()
    }

    fn truncate(&mut self, len: usize) {
        self.trim_to_size(len);
    }
}
