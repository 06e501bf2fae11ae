//! A multipart upload.

use bytes::Bytes;
use corelog_io::store::{Request, Upload};
use object_store::MultipartUpload;

use crate::store::{RequestKindAndBytes, Store, UNKNOWN_TRANSFER_BYTES_ESTIMATE};

pub(crate) struct PartUploader {
    store: Store,
    key: String,
    /// The upload, or `None` once it is finished.
    upload: Option<Box<dyn MultipartUpload>>,
}

impl PartUploader {
    pub(crate) fn new(store: Store, key: String, upload: Box<dyn MultipartUpload>) -> Self {
        PartUploader { store, key, upload: Some(upload) }
    }
}

impl Upload for PartUploader {
    fn part(&mut self, bytes: Bytes) -> Request<()> {
        let transfer = RequestKindAndBytes::Upload(bytes.len());
        // `put_part` assigns the part number now, and its future sends the part later.
        let part = self.upload.as_mut().expect("finishing consumes it").put_part(bytes.into());
        self.store.spawn_request("write", &self.key, transfer, |_, _| part)
    }

    fn finish(mut self: Box<Self>) -> Request<()> {
        let mut upload = self.upload.take().expect("finishing consumes it");
        self.store.spawn_request(
            "write",
            &self.key,
            RequestKindAndBytes::Other(UNKNOWN_TRANSFER_BYTES_ESTIMATE),
            async move |_, _| {
                let completed = upload.complete().await.map(drop);
                if completed.is_err() {
                    let _ = upload.abort().await;
                }
                completed
            },
        )
    }
}

impl Drop for PartUploader {
    fn drop(&mut self) {
        if let Some(mut upload) = self.upload.take() {
            drop(self.store.spawn_request(
                "abort",
                &self.key,
                RequestKindAndBytes::Other(0),
                async move |_, _| upload.abort().await,
            ));
        }
    }
}
