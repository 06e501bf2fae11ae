//! The implementation of each request, which runs on the store's threads.

use std::io;
use std::ops::Range;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use corelog_format::checksum::xxh3;
use corelog_io::store::{StoreError, StoreErrorKind, Version, WHOLE_OBJECT_BYTES_MAX};
use futures_util::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, MultipartUpload, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

use crate::download::Downloader;
use crate::location::{Location, LocationKind, OpenError};
use crate::{directory, s3};

/// The maximum length of the cause in an error message, in characters.
const ERROR_CAUSE_CHARS_MAX: usize = 400;

pub(crate) struct Backend {
    pub(crate) location_name: String,
    object_store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// The root path, if the store is a local directory.
    local_root_dir: Option<PathBuf>,
    opened_at: SystemTime,
    secrets_to_redact: Vec<String>,
    /// The S3 reader, if the store is a bucket.
    downloader: Option<Downloader>,
}

impl Backend {
    pub(crate) fn new(
        location: &Location,
        variables: impl IntoIterator<Item = (String, String)>,
        retries: usize,
    ) -> Result<Backend, OpenError> {
        let mut downloader = None;
        let (objects, prefix, root, secrets): (Arc<dyn ObjectStore>, _, _, _) = match &location.kind
        {
            LocationKind::S3(bucket) => {
                let (client, secrets) = s3::build_client(bucket, variables, retries)?;
                (
                    Arc::new(downloader.insert(client).pooled_client.clone()),
                    bucket.prefix.clone(),
                    None,
                    secrets,
                )
            }
            LocationKind::Directory(path) => {
                let root = std::path::absolute(path)
                    .map_err(|error| OpenError::Client(error.to_string()))?;
                // Resolve `..`, which is not allowed in an object's path.
                let resolve = |part: &FilePath| {
                    Some(part.canonicalize().ok()?.join(root.strip_prefix(part).ok()?))
                };
                let root = root.ancestors().find_map(resolve).unwrap_or_else(|| root.clone());
                let prefix = root.to_str().and_then(|root| Path::parse(root).ok());
                let prefix = prefix.ok_or(OpenError::Url("the path has an invalid part"))?;
                (Arc::new(LocalFileSystem::new().with_fsync(true)), prefix, Some(root), Vec::new())
            }
        };
        Ok(Backend {
            location_name: location.url_without_parameters(),
            object_store: objects,
            prefix,
            local_root_dir: root,
            opened_at: SystemTime::now(),
            secrets_to_redact: secrets,
            downloader,
        })
    }

    pub(crate) fn is_local_directory(&self) -> bool {
        self.local_root_dir.is_some()
    }

    fn object_path(&self, key: &str) -> Path {
        self.prefix.parts().chain(Path::from(key).parts()).collect()
    }

    pub(crate) fn store_error(&self, verb: &str, key: &str, error: &Error) -> StoreError {
        let kind = match error {
            Error::NotFound { .. } => StoreErrorKind::NotFound,
            Error::AlreadyExists { .. } | Error::Precondition { .. } => StoreErrorKind::Conflict,
            _ => StoreErrorKind::Unavailable,
        };
        StoreError::new(
            kind,
            format!(
                "cannot {verb} {}/{key}: {}",
                self.location_name,
                describe_error(error, &self.secrets_to_redact)
            ),
        )
    }

    pub(crate) async fn get(&self, key: &str) -> Result<(Bytes, Version), Error> {
        let path = self.object_path(key);
        let object = match &self.downloader {
            Some(downloader) => downloader.start_hedged_get(&path, None).await?,
            None => self.object_store.get(&path).await?,
        };
        if object.meta.size > WHOLE_OBJECT_BYTES_MAX {
            return Err(generic_error(format!(
                "it has {} bytes, which no record has",
                object.meta.size
            )));
        }
        let e_tag = object.meta.e_tag.clone();
        let bytes = match &self.downloader {
            Some(downloader) => downloader.read_body(&path, object).await?,
            None => object.bytes().await?,
        };
        let version = self.object_version(&bytes, e_tag)?;
        Ok((bytes, version))
    }

    /// Returns an object's version. For a local file this is a hash of the content, because its
    /// ETag consists of inode, time and length, which can all repeat.
    fn object_version(&self, bytes: &[u8], e_tag: Option<String>) -> Result<Version, Error> {
        let version =
            if self.local_root_dir.is_some() { Some(format!("{:x}", xxh3(bytes))) } else { e_tag };
        version.map(Version).ok_or_else(|| generic_error("the server sent no ETag"))
    }

    pub(crate) async fn get_range_clamped_to_object(
        &self,
        key: &str,
        range: Range<u64>,
    ) -> Result<Bytes, Error> {
        let path = self.object_path(key);
        match self.read_range(&path, range.clone()).await {
            // The backend refuses a range that begins at or after the end of the object. Return no
            // bytes instead.
            Err(error @ Error::Generic { .. })
                if error.to_string().to_lowercase().contains("range") =>
            {
                let len = self.object_store.head(&path).await?.size;
                if len <= range.start { Ok(Bytes::new()) } else { Err(error) }
            }
            result => result,
        }
    }

    async fn read_range(&self, path: &Path, range: Range<u64>) -> Result<Bytes, Error> {
        match &self.downloader {
            Some(downloader) => {
                downloader
                    .read_body(path, downloader.start_hedged_get(path, Some(range)).await?)
                    .await
            }
            None => self.object_store.get_range(path, range).await,
        }
    }

    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<(), Error> {
        let is_record = directory::is_metadata_key(key);
        let lock = move |root: &FilePath, object: &FilePath| {
            directory::check_mounted(root)?;
            is_record.then(|| directory::lock_parent_dir(object)).transpose()
        };
        let _lock = self.run_if_local_store(key, lock).await?;
        self.object_store.put(&self.object_path(key), bytes.into()).await.map(drop)
    }

    pub(crate) async fn put_if_version_matches(
        &self,
        key: &str,
        bytes: Bytes,
        expected: Option<Version>,
    ) -> Result<Version, Error> {
        if bytes.len() as u64 > WHOLE_OBJECT_BYTES_MAX {
            return Err(generic_error(
                "it is too long to be read back; use larger segments or shorter retention",
            ));
        }
        if self.local_root_dir.is_none() {
            let update = |Version(e_tag)| {
                PutMode::Update(UpdateVersion { e_tag: Some(e_tag), version: None })
            };
            let mode = expected.map_or(PutMode::Create, update);
            let written = self
                .object_store
                .put_opts(&self.object_path(key), bytes.into(), mode.into())
                .await?;
            return self.object_version(&[], written.e_tag);
        }
        let is_at_top = !key.contains('/');
        let lock = move |root: &FilePath, object: &FilePath| {
            if is_at_top {
                directory::create_store_root(root)
            } else {
                directory::check_mounted(root)
            }?;
            directory::lock_parent_dir(object)
        };
        let _lock = self.run_if_local_store(key, lock).await?;
        let stored = match self.get(key).await {
            Err(Error::NotFound { .. }) => None,
            stored => Some(stored?.1),
        };
        if stored != expected {
            return Err(Error::Precondition {
                path: key.to_owned(),
                source: "it has changed".into(),
            });
        }
        let version = self.object_version(&bytes, None)?;
        self.run_if_local_store(key, |root, _| directory::check_mounted(root)).await?;
        self.object_store.put(&self.object_path(key), bytes.into()).await.map(|_| version)
    }

    pub(crate) async fn start_multipart_upload(
        &self,
        key: &str,
    ) -> Result<Box<dyn MultipartUpload>, Error> {
        self.run_if_local_store(key, |root, _| directory::check_mounted(root)).await?;
        self.object_store.put_multipart(&self.object_path(key)).await
    }

    pub(crate) async fn remove_unfinished_writes(
        &self,
        generation: u64,
        progress: Arc<AtomicBool>,
    ) -> Result<(), Error> {
        let opened = self.opened_at;
        self.run_if_local_store("", move |root, _| {
            directory::remove_unfinished_writes(root, generation, opened, &progress)
        })
        .await
        .map(drop)
    }

    pub(crate) async fn delete(&self, key: &str) -> Result<(), Error> {
        match self.object_store.delete(&self.object_path(key)).await {
            Err(Error::NotFound { .. }) => Ok(()),
            result => result,
        }
    }

    /// Sets `progress` for each object that it finds.
    pub(crate) async fn list_keys_and_sizes(
        &self,
        directory: &str,
        progress: Arc<AtomicBool>,
    ) -> Result<Vec<(String, u64)>, Error> {
        let local_progress = Arc::clone(&progress);
        let list = move |root: &FilePath, dir: &FilePath| {
            directory::list_keys_and_sizes(root, dir, &local_progress)
        };
        if let Some(objects) = self.run_if_local_store(directory, list).await? {
            return Ok(objects);
        }
        let skipped = self.prefix.as_ref().len();
        let relative = |path: &Path| {
            path.as_ref().get(skipped..).unwrap_or_default().trim_start_matches('/').to_owned()
        };
        let listed = self.object_store.list(Some(&self.object_path(directory)));
        let listed = listed.inspect_ok(|_| progress.store(true, Ordering::Relaxed));
        listed.map_ok(|object| (relative(&object.location), object.size)).try_collect().await
    }

    /// If the store is a local directory, calls `work` with the root and the path of `key` on a
    /// thread that may block. Otherwise returns `None`.
    async fn run_if_local_store<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&FilePath, &FilePath) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, Error> {
        let Some((root, object)) =
            self.local_root_dir.as_ref().map(|root| (root.clone(), root.join(key)))
        else {
            return Ok(None);
        };
        tokio::task::spawn_blocking(move || work(&root, &object))
            .await?
            .map(Some)
            .map_err(generic_error)
    }
}

pub(crate) fn generic_error(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: "store", source: cause.into() }
}

/// Describes `error` in one short line. It keeps only the error code of a server's reply, because
/// the rest may repeat credentials and signed headers.
pub(crate) fn describe_error(error: &Error, secrets: &[String]) -> String {
    let full = error.to_string();
    let mut text = full.split('<').next().unwrap_or_default().to_owned();
    let between = |text: &str| Some(text.split_once("<Code>")?.1.split_once('<')?.0.to_owned());
    text.extend(between(&full));
    // The innermost cause explains why a connection failed.
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    if let Some(cause) = causes
        .last()
        .map(ToString::to_string)
        .filter(|cause| !full.contains(cause) && !cause.contains('<'))
    {
        text = format!("{text}: {cause}");
    }
    for secret in secrets {
        text = text.replace(secret, "(hidden)");
    }
    let text = text
        .strip_prefix("Generic ")
        .and_then(|text| text.split_once(" error: "))
        .map_or(&*text, |(_, rest)| rest);
    text.chars()
        .map(|char| if char.is_control() { ' ' } else { char })
        .take(ERROR_CAUSE_CHARS_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_descriptions_omit_secrets_response_bodies_and_control_characters() {
        let reply = "status 403\n for hunter2: <?xml?><Error><Code>SignatureDoesNotMatch</Code>\
                     <CanonicalRequest>x-amz-security-token:temporary</CanonicalRequest></Error>";
        let text = describe_error(&generic_error(reply), &["hunter2".to_owned()]);
        assert_eq!(text, "status 403  for (hidden): SignatureDoesNotMatch");
        assert_eq!(
            describe_error(&generic_error("x".repeat(1 << 20)), &[]).len(),
            ERROR_CAUSE_CHARS_MAX
        );
    }
}
