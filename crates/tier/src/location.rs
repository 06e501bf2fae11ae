//! The URL of a store.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use object_store::path::Path;
use url::Url;

/// The location of a store, parsed from a URL or a path. It never holds a secret.
///
/// | form | store |
/// | --- | --- |
/// | `/path`, `./path`, `file:///path` | a local directory, created on the first write |
/// | `s3://bucket/prefix` | a bucket, which must exist; the prefix is optional |
///
/// An `s3` URL takes the parameters `endpoint=http://host:port` for a compatible server,
/// `region=NAME`, and `credentials=role`: see [`Store::open`](crate::Store::open).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    url: String,
    pub(crate) kind: LocationKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LocationKind {
    Directory(PathBuf),
    S3(Bucket),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) name: String,
    pub(crate) prefix: Path,
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) uses_iam_role: bool,
}

/// The reason why a store cannot be opened. The message never repeats the URL, which may hold a
/// secret by mistake.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The URL is invalid.
    #[error("invalid store URL: {0}")]
    Url(&'static str),
    /// No access keys are set, and the URL does not request a role.
    #[error(
        "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add \
         credentials=role to the URL to use the role of the instance, container or pod"
    )]
    NoCredentials,
    /// The client or its thread cannot be started.
    #[error("cannot set up the object store: {0}")]
    Client(String),
}

const CREDENTIALS_IN_URL_MESSAGE: &str =
    "it must not contain keys; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead";

impl Location {
    /// The directory of a local store.
    pub fn directory(&self) -> Option<&std::path::Path> {
        match &self.kind {
            LocationKind::Directory(path) => Some(path),
            LocationKind::S3(_) => None,
        }
    }

    pub(crate) fn url_without_parameters(&self) -> String {
        match &self.kind {
            LocationKind::Directory(path) => path.display().to_string(),
            LocationKind::S3(bucket) => {
                format!("s3://{}/{}", bucket.name, bucket.prefix).trim_end_matches('/').to_owned()
            }
        }
    }
}

impl FromStr for Location {
    type Err = OpenError;

    fn from_str(text: &str) -> Result<Location, OpenError> {
        let text = text.trim();
        if text.is_empty() || text.contains(char::is_control) {
            return Err(OpenError::Url("it is empty or has control characters"));
        }
        let kind = match Url::parse(text) {
            _ if text.starts_with(['/', '.']) => LocationKind::Directory(text.into()),
            _ if text.contains('@') && !text.starts_with("file:") => {
                return Err(OpenError::Url(CREDENTIALS_IN_URL_MESSAGE));
            }
            Ok(url) if url.scheme() == "s3" => LocationKind::S3(parse_bucket(&url)?),
            Ok(url)
                if url.scheme() == "file" && url.query().is_none() && url.fragment().is_none() =>
            {
                let path = url.to_file_path();
                LocationKind::Directory(
                    path.map_err(|()| OpenError::Url("write file:///path, with three slashes"))?,
                )
            }
            // Text without a scheme or a leading `/` or `.` is refused, and not taken as a relative
            // path, because it is more likely a bucket's name.
            _ => return Err(OpenError::Url("expected s3://bucket/prefix, /path or ./path")),
        };
        Ok(Location { url: text.to_owned(), kind })
    }
}

fn parse_bucket(url: &Url) -> Result<Bucket, OpenError> {
    let is_word = |text: &str| {
        !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
    };
    let name = url.host_str().filter(|name| is_word(name) && url.port().is_none());
    let name =
        name.ok_or(OpenError::Url("write s3://bucket/prefix; a server goes in ?endpoint=URL"))?;
    let prefix = Path::from_url_path(url.path()).ok().filter(|_| url.fragment().is_none());
    let prefix = prefix.ok_or(OpenError::Url("the prefix has an empty or invalid part"))?;
    let mut bucket = Bucket { name: name.to_owned(), prefix, ..Bucket::default() };
    for (key, value) in url.query_pairs() {
        match &*key {
            "endpoint" => bucket.endpoint = Some(parse_endpoint(&value)?),
            "region" if is_word(&value) => bucket.region = Some(value.into_owned()),
            "credentials" if value == "role" => bucket.uses_iam_role = true,
            _ => {
                let known = "the parameters are endpoint=URL, region=NAME and credentials=role";
                return Err(OpenError::Url(known));
            }
        }
    }
    Ok(bucket)
}

/// Validates an endpoint from the URL or the environment.
pub(crate) fn parse_endpoint(text: &str) -> Result<String, OpenError> {
    let url = Url::parse(text.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    match url.ok_or(OpenError::Url("the endpoint must begin with http:// or https://"))? {
        url if text.contains('@') || url.query().is_some() || url.fragment().is_some() => {
            Err(OpenError::Url(CREDENTIALS_IN_URL_MESSAGE))
        }
        url => Ok(url.into()),
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_and_bucket_urls_are_parsed() {
        for (text, name) in [
            ("/mnt/a b@c", "/mnt/a b@c"),
            (" ./cold\n", "./cold"),
            ("file:///mnt/a%20b", "/mnt/a b"),
            ("s3://logs", "s3://logs"),
            ("S3://logs/a/b/?region=eu-1&endpoint=http://127.0.0.1:9", "s3://logs/a/b"),
        ] {
            assert_eq!(text.parse::<Location>().unwrap().url_without_parameters(), name);
        }
    }

    #[test]
    fn an_invalid_url_is_refused_without_echoing_it() {
        for (text, advice) in [
            ("s3://id:hunter2@logs", "must not contain keys"),
            ("s3://id:hun/ter2@logs", "must not contain keys"),
            ("s3://logs?endpoint=http://id:hunter2%40host", "must not contain keys"),
            ("s3://logs?endpoint=http://host/?hunter2", "must not contain keys"),
            ("s3://logs?secret=hunter2", "the parameters are"),
            ("s3://logs?endpoint=hunter2:9000", "must begin with http"),
            ("s3://hunter2:9000/logs", "a server goes in"),
            ("s3://logs/a//hunter2", "prefix"),
            ("file://hunter2/cold", "three slashes"),
            ("gs://hunter2", "expected s3://"),
            ("hunter2", "expected s3://"),
            ("", "empty"),
        ] {
            let error = text.parse::<Location>().unwrap_err().to_string();
            assert!(error.contains(advice) && !error.contains("ter2"), "{text}: {error}");
        }
    }
}
