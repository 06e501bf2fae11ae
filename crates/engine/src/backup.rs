//! Online backups, from [`Client::backup`](crate::Client::backup).
//!
//! ```no_run
//! # fn example(client: &corelog::Client) -> Result<(), corelog::error::BackupError> {
//! let report = client.backup("/srv/backups/monday").wait()?;
//! println!("{} partitions, {} bytes copied", report.partitions, report.copied_bytes);
//! # Ok(())
//! # }
//! ```
//!
//! A backup is a data directory: restore it by opening it, or a copy of it. It holds the catalog,
//! every batch that was durable before the call, the consumer offsets, and any other regular files
//! at the top of the data directory, such as a broker's credentials. Each log is a gap-free prefix.
//! Quarantined files and directories that the catalog does not list are left out, and damage is
//! copied as it is. A replica's backup includes the batches that are not visible yet.
//!
//! Segments that [tiering](crate::tier) has evicted are left out, and counted in
//! [`BackupReport::omitted_messages`].
//! [`Client::backup_self_contained`](crate::Client::backup_self_contained) downloads them. Every backup
//! downloads the uploaded segments whose local files are missing or known to be damaged.
//!
//! Sealed segments are hard links if the destination is on the same file system; everything else is
//! copied. Retention, truncation and repair never modify a linked file, in the engine or in the
//! backup. Links do not protect against a failing disk: for that, use another file system.
//!
//! While a backup runs, deleting or purging partitions fails with `BackupRunning`. So does deleting
//! the segments of a partition that has not been copied yet. Retention and eviction pause for such a
//! partition. [`Client::delete_before`](crate::Client::delete_before) works, but frees its space only
//! afterwards.
//!
//! Replication does not wait for the copying. If it truncates, resets or extends a log, or replaces a
//! damaged file, the backup copies that partition again, in at most four attempts. If it imports a
//! catalog that deletes a partition, or a state machine opens a failed partition again, the backup
//! fails with `Overtaken`.
//!
//! An interrupted backup contains the file `BACKUP-INCOMPLETE`, and the engine refuses to open it.
//! That file also stays if a log has a hole or known damage that the bucket cannot fill, and whose loss
//! was not accepted. The backup then saves everything else, and fails with a [`Shortfall`]. The engine
//! records the damage too.
//! A backup finds missing and shortened files, and unreadable blocks in the files that it copies,
//! but verifies no other batches.

pub use crate::api::backup::Backup;
#[doc(hidden)]
pub use crate::lifecycle::backup::Expected;
pub use crate::lifecycle::backup::{BackupProgress, BackupReport, Shortfall};
