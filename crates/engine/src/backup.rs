//! Online backups, from [`Client::backup`](crate::Client::backup).
//!
//! ```no_run
//! # fn example(client: &corelog::Client) -> Result<(), corelog::internal::BackupError> {
//! let report = client.backup("/srv/backups/monday").wait()?;
//! println!("{} partitions, {} bytes copied", report.partitions, report.copied_bytes);
//! # Ok(())
//! # }
//! ```
//!
//! A backup is a data directory: restore it by opening it, or a copy of it. It shows the catalog, the
//! logs and the consumer offsets at one instant during the backup, as a crash could have left them,
//! with every batch that was durable before the call. It also holds any other regular files at the top
//! of the data directory, such as a broker's credentials. Quarantined files and directories that the
//! catalog does not list are left out. A replica's backup includes the batches that are not visible
//! yet.
//!
//! A backup depends on neither the engine's files nor its bucket, unless [`BackupOptions`] allow that.
//! It copies the segments, and downloads those that [tiering](crate::tier) has evicted, and the
//! uploaded ones whose local files are missing or damaged. It is refused before it copies anything if
//! the destination has too little space.
//!
//! While a backup runs, deleting or purging partitions fails with `BackupRunning`. So does deleting
//! the segments of a partition that has not been copied yet. Retention and eviction pause for such a
//! partition. [`Client::delete_before`](crate::Client::delete_before) works, but frees its space only
//! afterwards.
//!
//! Replication does not wait for the copying. If it truncates, resets or extends a log, or replaces a
//! damaged file before that log is copied, the backup starts again, in at most four attempts. If it
//! imports a catalog that deletes a partition, or a state machine opens a failed partition again, the
//! backup fails with `Overtaken`.
//!
//! An interrupted backup contains the file `BACKUP-INCOMPLETE`, and the engine refuses to open it.
//! Every batch is verified. That file also stays if a log has a hole or damage that the bucket cannot
//! fill, and whose loss was not accepted. The backup then saves everything else, and fails with a
//! [`Shortfall`](crate::internal::Shortfall). The engine records the damage too.

pub use crate::lifecycle::backup::BackupOptions;
