//! An open file as its runtime has it, and the single calls on it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

use glommio::io::{DmaBuffer, DmaFile};

use crate::glommio::error::os_error;
use crate::glommio::fd;
use crate::memory::boxes::NativeBuffer;
use crate::memory::buffer::{ReadData, RealBytes, RuntimeBuffer};
use crate::ring;

/// An open file.
pub(crate) enum Handle {
    Glommio(DmaFile),
    Ring(ring::File),
}

/// What makes open files out of descriptors.
pub(crate) enum HandleFactory {
    /// A file of glommio's that each one begins as: see [`fd::adopt`].
    Glommio(DmaFile),
    Ring,
}

impl HandleFactory {
    /// A file whose I/O goes through the open file description of `fd`.
    pub(crate) fn adopt(&self, fd: OwnedFd, device: u64) -> io::Result<Handle> {
        match self {
            HandleFactory::Glommio(template) => fd::adopt(template, fd).map(Handle::Glommio),
            HandleFactory::Ring => ring::File::on_device(fd, device).map(Handle::Ring),
        }
    }
}

impl Handle {
    /// One read of up to `len` bytes at `at`, both of whole blocks.
    pub(crate) async fn read(&self, at: u64, len: usize) -> io::Result<ReadData> {
        match self {
            Handle::Glommio(file) => {
                // Only the aligned call: `read_at` answers bytes beyond the end of the file.
                file.read_at_aligned(at, len).await.map(ReadData::Glommio).map_err(os_error)
            }
            Handle::Ring(file) => {
                let (read, buffer) = file.read_at(ring::Buffer::alloc(len), at, len).await;
                read.map(|len| ReadData::Ring(buffer, len))
            }
        }
    }

    /// One write of what follows the first `done` of `bytes`, which belong at `at`. Returns the bytes
    /// written. `is_synced` adds `RWF_DSYNC`.
    pub(crate) async fn write(
        &self,
        bytes: &RealBytes,
        done: usize,
        at: u64,
        is_synced: bool,
    ) -> io::Result<usize> {
        let to = at + done as u64;
        match (self, bytes.as_write_source()) {
            (Handle::Ring(file), Some(RuntimeBuffer::Ring(shared))) => {
                file.write(shared.data(), done, to, is_synced).await
            }
            (Handle::Ring(file), _) => {
                file.write(&copy_remainder(bytes, done), 0, to, is_synced).await
            }
            (Handle::Glommio(_), _) if is_synced => unreachable!("glommio syncs by descriptor"),
            (Handle::Glommio(file), Some(RuntimeBuffer::Glommio(shared))) if done == 0 => {
                file.write_rc_at(Rc::clone(shared.data()), to).await.map_err(os_error)
            }
            // glommio writes whole buffers, so a rest needs one of its own, and so does what a read
            // brought.
            (Handle::Glommio(file), _) => file
                .write_rc_at(copy_remainder::<DmaBuffer>(bytes, done), to)
                .await
                .map_err(os_error),
        }
    }

    pub(crate) async fn fdatasync(&self) -> io::Result<()> {
        match self {
            Handle::Glommio(file) => file.fdatasync().await.map_err(os_error),
            Handle::Ring(file) => file.fdatasync().await,
        }
    }

    /// Closes it; it has no I/O on its way.
    pub(crate) async fn close(self) -> io::Result<()> {
        match self {
            Handle::Glommio(file) => file.close().await.map_err(os_error),
            Handle::Ring(file) => file.close(),
        }
    }
}

impl AsFd for Handle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Handle::Glommio(file) => fd::borrow_fd(file),
            Handle::Ring(file) => file.as_fd(),
        }
    }
}

/// A buffer with a copy of what follows the first `done` of `bytes`. It is not counted against the
/// budget: waiting for room here could wait for this very write.
fn copy_remainder<M: NativeBuffer>(bytes: &RealBytes, done: usize) -> Rc<M> {
    let rest = &bytes.as_ref()[done..];
    let mut data = M::alloc(rest.len());
    data.bytes_mut().copy_from_slice(rest);
    Rc::new(data)
}
