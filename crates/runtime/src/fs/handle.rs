//! The runtime-specific handle of an open file, and single I/O calls on it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

use glommio::io::{DmaBuffer, DmaFile};

use crate::glommio::error::os_error;
use crate::glommio::fd;
use crate::memory::buffer::{ReadData, RealBytes, RuntimeBuffer};
use crate::memory::buffer_boxes::NativeBuffer;
use crate::ring;

/// An open file.
pub(crate) enum RuntimeFileHandle {
    Glommio(DmaFile),
    Ring(ring::File),
}

/// Turns descriptors into file handles of the shard's runtime.
pub(crate) enum FileHandleFactory {
    /// Holds an open `DmaFile`. A new handle is made by duplicating it and replacing the
    /// duplicate's descriptor. See [`fd::dma_file_from_fd`].
    Glommio(DmaFile),
    Ring,
}

impl FileHandleFactory {
    /// Returns a handle whose I/O goes through the open file description of `fd`.
    pub(crate) fn handle_from_fd(&self, fd: OwnedFd, device: u64) -> io::Result<RuntimeFileHandle> {
        match self {
            FileHandleFactory::Glommio(template) => {
                fd::dma_file_from_fd(template, fd).map(RuntimeFileHandle::Glommio)
            }
            FileHandleFactory::Ring => ring::File::from_fd(fd, device).map(RuntimeFileHandle::Ring),
        }
    }
}

impl RuntimeFileHandle {
    /// Issues one read of up to `len` bytes at `at`. Both must be multiples of the block size.
    pub(crate) async fn read(&self, at: u64, len: usize) -> io::Result<ReadData> {
        match self {
            RuntimeFileHandle::Glommio(file) => {
                // Use the aligned call, because `read_at` can return bytes beyond the end of the
                // file.
                file.read_at_aligned(at, len).await.map(ReadData::Glommio).map_err(os_error)
            }
            RuntimeFileHandle::Ring(file) => {
                let (read, buffer) = file.read_at(ring::Buffer::alloc(len), at, len).await;
                read.map(|len| ReadData::Ring(buffer, len))
            }
        }
    }

    /// Issues one write of `bytes[done..]` at position `at + done`, and returns the number of bytes
    /// written. `with_dsync` adds `RWF_DSYNC`.
    pub(crate) async fn write(
        &self,
        bytes: &RealBytes,
        done: usize,
        at: u64,
        with_dsync: bool,
    ) -> io::Result<usize> {
        let to = at + done as u64;
        match (self, bytes.as_write_source()) {
            (RuntimeFileHandle::Ring(file), Some(RuntimeBuffer::Ring(shared))) => {
                file.write(shared.data(), done, to, with_dsync).await
            }
            (RuntimeFileHandle::Ring(file), _) => {
                file.write(&copy_unwritten_bytes(bytes, done), 0, to, with_dsync).await
            }
            (RuntimeFileHandle::Glommio(_), _) if with_dsync => {
                unreachable!("glommio syncs by descriptor")
            }
            (RuntimeFileHandle::Glommio(file), Some(RuntimeBuffer::Glommio(shared)))
                if done == 0 =>
            {
                file.write_rc_at(Rc::clone(shared.data()), to).await.map_err(os_error)
            }
            // glommio can write only a whole `DmaBuffer`. The remainder of a short write must
            // therefore be copied into a new one, as must bytes that are held in a read buffer.
            (RuntimeFileHandle::Glommio(file), _) => file
                .write_rc_at(copy_unwritten_bytes::<DmaBuffer>(bytes, done), to)
                .await
                .map_err(os_error),
        }
    }

    pub(crate) async fn fdatasync(&self) -> io::Result<()> {
        match self {
            RuntimeFileHandle::Glommio(file) => file.fdatasync().await.map_err(os_error),
            RuntimeFileHandle::Ring(file) => file.fdatasync().await,
        }
    }

    /// Closes the file, which must have no I/O in flight.
    pub(crate) async fn close(self) -> io::Result<()> {
        match self {
            RuntimeFileHandle::Glommio(file) => file.close().await.map_err(os_error),
            RuntimeFileHandle::Ring(file) => file.close(),
        }
    }
}

impl AsFd for RuntimeFileHandle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            RuntimeFileHandle::Glommio(file) => fd::borrow_fd(file),
            RuntimeFileHandle::Ring(file) => file.as_fd(),
        }
    }
}

/// Copies `bytes[done..]` into a new buffer. The copy is not charged to the shard's memory budget.
/// Waiting for budget could deadlock, because this write releases its own buffer only when it
/// completes.
fn copy_unwritten_bytes<M: NativeBuffer>(bytes: &RealBytes, done: usize) -> Rc<M> {
    let rest = &bytes.as_ref()[done..];
    let mut data = M::alloc(rest.len());
    data.bytes_mut().copy_from_slice(rest);
    Rc::new(data)
}
