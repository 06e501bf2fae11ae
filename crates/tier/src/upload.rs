//! A multipart upload.

use bytes::Bytes;
use corelog_io::store::{Request, Upload};
use object_store::MultipartUpload;

use crate::store::{Load, Store, UNKNOWN_BYTES};

pub(crate) struct Parts {
    store: Store,
    key: String,
    /// `None` once it is finished.
    upload: Option<Box<dyn MultipartUpload>>,
}

impl Parts {
    pub(crate) fn new(store: Store, key: String, upload: Box<dyn MultipartUpload>) -> Self {
        Parts { store, key, upload: Some(upload) }
    }
}

impl Upload for Parts {
    fn part(&mut self, bytes: Bytes) -> Request<()> {
        let load = Load::Upload(bytes.len());
        // The call numbers the part; the future sends it.
        let part = self.upload.as_mut().expect("finishing consumes it").put_part(bytes.into());
        self.store.request("write", &self.key, load, |_, _| part)
    }

    fn finish(mut self: Box<Self>) -> Request<()> {
        let mut upload = self.upload.take().expect("finishing consumes it");
        self.store.request("write", &self.key, Load::Other(UNKNOWN_BYTES), async move |_, _| {
            let completed = upload.complete().await.map(drop);
            if completed.is_err() {
                let _ = upload.abort().await;
            }
            completed
        })
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        if let Some(mut upload) = self.upload.take() {
            drop(self.store.request("abort", &self.key, Load::Other(0), async move |_, _| {
                upload.abort().await
            }));
        }
    }
}
