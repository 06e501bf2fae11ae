//! A file wrapper that passes reads and writes through the I/O scheduler, for code that has no
//! access to the shard.

use std::rc::Rc;

use corelog_io::{File, IoError, Platform};

use super::{IoClass, IoKind, IoRequest};
use crate::resources::{BytesOf, FileOf, Shared};

pub(crate) struct ScheduledFile<P: Platform> {
    shared: Shared<P>,
    class: IoClass,
    file: Rc<FileOf<P>>,
}

impl<P: Platform> Shared<P> {
    /// Calls [`File::write_at`] once the scheduler admits the write.
    pub(crate) async fn write_at<F: File>(
        &self,
        class: IoClass,
        kind: IoKind,
        file: &F,
        bytes: F::Bytes,
        at: u64,
    ) -> Result<(), IoError> {
        let request = IoRequest { class, kind, bytes: bytes.as_ref().len() };
        self.run_scheduled_io(request, || file.write_at(bytes, at)).await
    }

    /// Wraps `file` so that its reads and writes are scheduled in `class`. The file must not be
    /// opened with O_DSYNC.
    pub(crate) fn scheduled_file(
        &self,
        class: IoClass,
        file: impl Into<Rc<FileOf<P>>>,
    ) -> ScheduledFile<P> {
        ScheduledFile { shared: self.clone(), class, file: file.into() }
    }
}

impl<P: Platform> File for ScheduledFile<P> {
    type Bytes = BytesOf<P>;

    async fn read_at(&self, at: u64, len: usize) -> Result<Self::Bytes, IoError> {
        let request = IoRequest { class: self.class, kind: IoKind::Read, bytes: len };
        self.shared.run_scheduled_io(request, || self.file.read_at(at, len)).await
    }

    async fn write_at(&self, bytes: Self::Bytes, at: u64) -> Result<(), IoError> {
        self.shared.write_at(self.class, IoKind::Write, &*self.file, bytes, at).await
    }

    async fn sync(&self) -> Result<(), IoError> {
        self.file.sync().await
    }

    async fn allocate(&self, len: u64) -> Result<(), IoError> {
        self.file.allocate(len).await
    }

    async fn set_len(&self, len: u64) -> Result<(), IoError> {
        self.file.set_len(len).await
    }

    async fn len(&self) -> Result<u64, IoError> {
        self.file.len().await
    }

    fn device(&self) -> u64 {
        self.file.device()
    }

    async fn is_linked(&self) -> Result<bool, IoError> {
        self.file.is_linked().await
    }

    async fn free_bytes(&self) -> Result<u64, IoError> {
        self.file.free_bytes().await
    }

    async fn close(self) -> Result<(), IoError> {
        close_if_last_reference(Some(self.file)).await
    }
}

/// Closes `file`, if this is its last handle.
pub(crate) async fn close_if_last_reference<F: File>(file: Option<Rc<F>>) -> Result<(), IoError> {
    let Some(file) = file.and_then(Rc::into_inner) else { return Ok(()) };
    file.close().await
}
