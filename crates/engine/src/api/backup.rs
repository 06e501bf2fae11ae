//! Starts a backup on a thread of its own.

use std::future::{Future, IntoFuture};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::thread;

use corelog_io::{IoError, IoOp};
use corelog_shard::{ClientLimits, ShardThread};

use crate::api::client::Client;
use crate::lifecycle::backup::{
    BackupError, BackupOptions, BackupProgress, BackupReport, BackupSettings, Expected,
    FoundDamage, back_up,
};
use crate::lifecycle::tier::settings::Tier;

type BackupResult = Result<BackupReport, BackupError>;

/// A running backup: `.await` it on any runtime, or call [`Backup::wait`] on a thread that may block.
/// Dropping it discards the result; the backup continues.
#[must_use = "the result reports whether the backup is complete"]
pub struct Backup {
    result_receiver: Result<oneshot::Receiver<BackupResult>, BackupError>,
}

impl Client {
    /// Writes a consistent copy of the data directory to `path`, which must be new or empty, while
    /// appends and polls continue. See [`backup`](crate::backup) for what it contains.
    pub fn backup(&self, path: impl AsRef<Path>) -> Backup {
        self.backup_with(path, BackupOptions::default())
    }

    /// Like [`Client::backup`], with `options`.
    pub fn backup_with(&self, path: impl AsRef<Path>, options: BackupOptions) -> Backup {
        let tier = self.control.tier.as_ref();
        self.backup_expecting(path.as_ref(), options, tier, Expected::default())
    }

    /// Returns how far the running backup has come, or `None` if there is none.
    pub fn backup_progress(&self) -> Option<BackupProgress> {
        self.control.backup_lock.progress()
    }

    /// For a replication layer: starts a backup, and also checks it against `expected`.
    #[doc(hidden)]
    pub fn backup_expecting(
        &self,
        path: &Path,
        options: BackupOptions,
        tier: Option<&Tier>,
        expected: Expected,
    ) -> Backup {
        let settings = BackupSettings { options, tier: tier.map(Tier::with_retries), expected };
        let control = Arc::clone(&self.control);
        let path = path.to_owned();
        let Some(running) = control.backup_lock.try_acquire() else {
            return Backup { result_receiver: Err(BackupError::Running) };
        };
        let (done, outcome) = oneshot::channel();
        let destination = path.clone();
        let spawned = thread::Builder::new().name("corelog-backup".to_owned()).spawn(move || {
            let client = control.shards.client(&ClientLimits::default());
            let reconciler = &control.reconciler;
            let jobs = control.catalog.jobs();
            let mut damage = FoundDamage::default();
            let result =
                back_up(reconciler, &destination, &client, &jobs, &settings, &running, &mut damage);
            drop(running);
            damage.record(&client, || jobs.is_closed());
            drop((jobs, settings, client, control));
            let _ = done.send(result);
        });
        let failed =
            |source| IoError::new(IoOp::Open, path, corelog_io::explain_spawn_error(source)).into();
        Backup { result_receiver: spawned.map(|_| outcome).map_err(failed) }
    }
}

impl Backup {
    /// Blocks until the backup completes.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn wait(self) -> BackupResult {
        let outcome = self.result_receiver?;
        if ShardThread::is_current() {
            return Err(BackupError::OnShard);
        }
        outcome.recv().unwrap_or(Err(BackupError::Closed))
    }
}

impl IntoFuture for Backup {
    type Output = BackupResult;
    type IntoFuture = Pin<Box<dyn Future<Output = BackupResult> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.result_receiver?.await.unwrap_or(Err(BackupError::Closed)) })
    }
}
