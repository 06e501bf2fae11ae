//! The backup command: sends a request to the broker that runs on a data directory, or opens the
//! directory itself.
//!
//! | module | contents |
//! | --- | --- |
//! | `socket` | the control socket's address and messages |
//! | `server` | the running broker's side |
//! | `scrub` | the scrub command on that socket |
//! | `progress` | how far these commands have come |
//! | `offline` | commands on a directory that no broker has open |

pub(crate) mod offline;
pub(crate) mod progress;
mod scrub;
mod server;
pub(crate) mod socket;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use corelog::Client;
use corelog::backup::BackupOptions;

use corelog::internal::IoError;
use corelog::tier::Tier;
use corelog_cluster::{Cluster, expected_in_backup};

pub use scrub::scrub;
pub(crate) use server::ControlServer;

use crate::{Config, Error, private_dir};

/// A completed backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// The backup's directory, as an absolute path.
    pub path: PathBuf,
    /// The number of partitions in the backup.
    pub partitions: usize,
    /// The bytes that the backup shares with the data directory through hard links.
    pub linked_bytes: u64,
    /// Bytes that were copied.
    pub copied_bytes: u64,
    /// Bytes that were downloaded from the bucket.
    pub downloaded_bytes: u64,
    /// Evicted messages that are only in the bucket, and not in this backup.
    pub omitted_messages: u64,
    /// The size of the omitted messages in bytes. It is a lower bound if a partition's
    /// `tier-manifest` is outdated, as on a full disk, or if only part of an object is omitted.
    pub omitted_bytes: u64,
    /// Whether the backup is inside the data directory.
    pub is_inside_data_dir: bool,
    /// Whether the backup accepts no sends until it has taken over its bucket.
    pub needs_take_over: bool,
}

/// A request for a backup.
struct BackupRequest {
    /// The backup's directory, as an absolute path.
    destination: PathBuf,
    options: BackupOptions,
}

impl fmt::Display for BackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BackupReport { path, partitions, linked_bytes, copied_bytes, .. } = self;
        write!(
            f,
            "backup complete: {}, partitions: {partitions}, bytes copied: {copied_bytes}, bytes \
             linked: {linked_bytes}",
            path.display()
        )?;
        if self.downloaded_bytes > 0 {
            write!(f, ", bytes downloaded: {}", self.downloaded_bytes)?;
        }
        if self.omitted_messages > 0 {
            write!(
                f,
                "; not included: {} evicted messages (at least {} bytes) that are only in the \
                 bucket; omit --refer-to-bucket to include them",
                self.omitted_messages, self.omitted_bytes
            )?;
        }
        if self.needs_take_over {
            f.write_str("; after restoring it, run `corelog-broker tier take-over`")?;
        }
        if self.is_inside_data_dir {
            f.write_str(
                "; warning: the backup is inside the data directory, so it takes the broker's space \
                 and is lost with that directory; move it elsewhere",
            )?;
        }
        Ok(())
    }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| format!("cannot {action} {}: {error}", path.display()).into()
}

fn permission_error(data: &Path) -> Error {
    format!("no permission to use {}; run this as the broker's user or as root", data.display())
        .into()
}

fn interrupted_message(destination: &Path) -> String {
    format!(
        "the broker stopped without confirming the backup; retry with a new directory, and delete \
         {} if it contains BACKUP-INCOMPLETE",
        destination.display()
    )
}

/// Backs up `config.data` to `to`, which must be new or empty, and waits for the result.
///
/// A broker that runs on the directory writes the backup and keeps serving. Otherwise the directory
/// is opened with `config`; if the caller is root, that is done as the owner of the catalog file.
/// Evicted segments come from the running broker's tier, or else from `config.tier`.
///
/// # Errors
/// The backup is incomplete or was not started, unless the error says otherwise.
pub fn back_up(config: &Config, to: &Path, options: BackupOptions) -> Result<BackupReport, Error> {
    // Make the path absolute, because the running broker has a different working directory.
    let destination = std::path::absolute(to).map_err(io_error("resolve", to))?;
    let request = BackupRequest { destination, options };
    match socket::connect(&config.data)? {
        Some(broker) => {
            let _watch = progress::watch_broker(&config.data, progress::Work::Backup);
            socket::request_backup(broker, &request)
        }
        None => offline::run_as_catalog_owner(config, || offline::back_up(config, &request))?,
    }
}

/// Writes a backup. The error is the text for the operator.
fn write_backup(
    client: &Client,
    cluster: Option<&Cluster>,
    data: &Path,
    tier: Option<&Tier>,
    request: &BackupRequest,
) -> Result<BackupReport, String> {
    use corelog::internal::BackupError::{Closed, Incomplete, Io, NoTier, Store};
    let to = &request.destination;
    let expected = expected_in_backup(data, client, cluster);
    let backup = || client.backup_expecting(to, request.options, tier, expected);
    match private_dir::create_and_fill(to, private_dir::mode_for_backup_dir(data), Io, || {
        backup().wait()
    }) {
        Ok(done) => Ok(BackupReport {
            path: done.path,
            partitions: done.partitions,
            linked_bytes: done.linked_bytes,
            copied_bytes: done.copied_bytes,
            downloaded_bytes: done.downloaded_bytes,
            omitted_messages: done.omitted_messages,
            omitted_bytes: done.omitted_bytes,
            is_inside_data_dir: done.is_inside_data_dir,
            needs_take_over: done.needs_take_over,
        }),
        Err(Closed) => Err(interrupted_message(to)),
        Err(error) => Err(match &error {
            Io(IoError { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
                let user = rustix::process::geteuid().as_raw();
                format!("{error}; the backup is written as the broker's user (uid {user})")
            }
            NoTier { .. } => format!(
                "{error}; delete {}, and retry with --tier (a running broker must be restarted \
                 with it), or with --refer-to-bucket",
                to.display()
            ),
            Store(_) => format!(
                "{error}, or with --refer-to-bucket; {} holds an incomplete backup",
                to.display()
            ),
            Incomplete { .. } => error.to_string(),
            _ if to.join(corelog::internal::format::INCOMPLETE_BACKUP_FILE).exists() => {
                format!("{error}; {} holds an incomplete backup", to.display())
            }
            _ => error.to_string(),
        }),
    }
}
