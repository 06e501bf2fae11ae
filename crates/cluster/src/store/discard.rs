//! The only place that takes batches out of a partition. The caller holds the `disk` lock.
//!
//! A hidden batch may be the last copy of an acknowledged send, so every truncation states its evidence.
//! Without evidence, the batches go to the partition's quarantine, where `salvage` finds them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use corelog::durable;
use corelog::error::ControlError;
use corelog::error::storage::LogError;
use corelog::format::segment_file_name;

use super::Store;
use super::calls::{failed, retry};
use super::copies::Fetched;
use super::state::Track;
use super::wal::Inlined;
use crate::entry::{Batch, End, Level, Life};
use crate::events;
use crate::sync::blocking;

const READ_BYTES: usize = 1 << 20;
const DRAFT: &str = "unproven.tmp";

/// Why batches are truncated.
#[derive(Debug, Clone, Copy)]
pub(super) enum Discard {
    /// The leader has another batch in place of the first one, so none of them is committed.
    Contradicted,
    /// The log ends before them.
    BeyondLog,
    /// The leader has no batches to compare below this offset.
    Unproven(u64),
    /// They have failed the proof at startup, possibly at committed offsets. They may mix two histories,
    /// so their copy gets a name that `salvage` ignores.
    Stale,
}

impl Store {
    /// Drops all batches and continues at `start`, below which everything is committed and deleted.
    pub(super) async fn reset(&self, life: Life, start: u64) -> io::Result<()> {
        let is_decided = self.with_track(life, |track| start <= track.start);
        assert!(is_decided || self.state().level == Level::One, "no start deletes up to {start}");
        retry(|| self.client.log(life.id()).reset_to(start)).await.map_err(failed(life))?;
        self.with_track(life, |it| {
            (it.stored, it.committed, it.unconfirmed_end) = (start, start, 0)
        });
        Ok(())
    }

    /// Truncates every partition to its `end` in the log, but keeps what is committed. A suspect node keeps
    /// the rest too, as unconfirmed.
    pub(super) async fn cut_all(&self, end: impl Fn(&Track) -> u64) -> io::Result<()> {
        self.lower_forks(|track| end(track).max(track.committed)).await?;
        let beyond = |(life, track): (&Life, &Track)| {
            let end = end(track).max(track.committed);
            (track.stored > end).then_some((*life, end))
        };
        let cuts: Vec<_> = self.state().tracks.iter().filter_map(beyond).collect();
        for (life, end) in cuts.into_iter().filter(|(life, _)| self.is_current(*life)) {
            if self.is_suspect() {
                self.with_track(life, |it| {
                    (it.unconfirmed_end, it.stored) = (it.unconfirmed_end.max(it.stored), end)
                });
            } else {
                self.cut(life, end, Discard::BeyondLog).await?;
            }
        }
        Ok(())
    }

    /// Truncates the partition at `end`, which only for stale batches may be below its committed end.
    pub(super) async fn cut(&self, life: Life, mut end: u64, why: Discard) -> io::Result<()> {
        let (committed, held) = self.with_track(life, |it| (it.committed, it.held()));
        let is_stale = matches!(why, Discard::Stale);
        assert!(
            end >= committed || is_stale,
            "{}: committed batches are truncated at {end}",
            life.id()
        );
        if let Discard::Unproven(gap_end) = why {
            self.set_aside(life, end..gap_end, why).await?;
            if held <= end {
                return Ok(());
            }
        } else if is_stale {
            self.set_aside(life, end..held, why).await?;
        }
        let log = self.client.log(life.id());
        loop {
            // A stale tail belongs to an earlier fork.
            if !is_stale {
                self.begin_fork(life, end).await?;
            }
            match (retry(|| log.truncate_to(end)).await, why) {
                (Ok(_), _) => break,
                // A snapshot's batches have replaced those of entries that can no longer be committed.
                (Err(ControlError::Log(LogError::InsideBatch { start, .. })), _)
                    if self.is_staging() =>
                {
                    end = start
                }
                // The partition may know more than the checkpoint does. Tiering evicts only batches that
                // have been visible, which proves that they are committed, also after a restart.
                (
                    Err(ControlError::Log(LogError::Visible { visible, .. })),
                    Discard::Unproven(gap_end),
                ) if visible > end => {
                    end = visible.min(gap_end);
                    self.with_track(life, |track| track.commit(end));
                    if end >= gap_end.min(held) {
                        return self.finish_fork(life).await;
                    }
                }
                (Err(error), _) => return Err(failed(life)(error)),
            }
        }
        self.with_track(life, |track| (track.stored, track.unconfirmed_end) = (end, 0));
        self.finish_fork(life).await
    }

    /// Copies the partition's batches from the start of `gap` on to its quarantine, durably. The small batches
    /// in `gap` follow, because a snapshot purges the entry log. Deleted offsets are left out.
    async fn set_aside(&self, life: Life, gap: Range<u64>, why: Discard) -> io::Result<()> {
        let (mut next, held) = self.with_track(life, |it| (gap.start.max(it.start), it.held()));
        let inline = self.state().inline_batches(life, next.max(held)..gap.end);
        if next >= held && inline.is_empty() {
            return Ok(());
        }
        self.flush(&[life]).await?;
        // Evicted batches are committed, and stay in the bucket.
        let bounds = retry(|| self.client.log(life.id()).bounds()).await.map_err(failed(life))?;
        next = next.max(bounds.local_start);
        let mut copy = Draft { dir: self.quarantine.lock().await.dir(life.id()), span: None };
        while next < held {
            match self.read_local(life, next, READ_BYTES).await? {
                Fetched::Batches(batches) => {
                    for (header, body) in batches {
                        let batch = Batch::new(life, &header);
                        copy.append(&batch, body).await?;
                        next = batch.end.offset;
                    }
                }
                Fetched::Deleted(resume) | Fetched::Missing(resume) => next = resume.max(next + 1),
            }
        }
        let mut inlined = Inlined::default();
        for (batch, at) in inline {
            copy.append(&batch, inlined.get(&self.wal, at, batch.len as usize).await?).await?;
        }
        copy.finish(why).await
    }
}

/// A file in the quarantine `dir` that is being written.
struct Draft {
    dir: PathBuf,
    /// The first offset and the end of its batches.
    span: Option<(u64, End)>,
}

impl Draft {
    async fn append(&mut self, batch: &Batch, body: Bytes) -> io::Result<()> {
        let (dir, path, is_new) = (self.dir.clone(), self.dir.join(DRAFT), self.span.is_none());
        self.span = Some((self.span.map_or(batch.base, |(first, _)| first), batch.end));
        let write = move || {
            if is_new {
                durable::create_dir(&dir, 0o755)?;
                File::create(&path)?;
            }
            let written = File::options().append(true).open(&path)?.write_all(&body);
            // An incomplete copy must not keep the disk full.
            written.inspect_err(|_| drop(fs::remove_file(&path)))
        };
        let failed = |why| format!("cannot set batches aside in {}: {why}", self.dir.display());
        blocking(write).await.map_err(|why| io::Error::other(failed(why)))
    }

    /// The name identifies the batches, so a repetition replaces only its own copy.
    async fn finish(self, why: Discard) -> io::Result<()> {
        let Some((first, End { offset, timestamp })) = self.span else { return Ok(()) };
        let name = match why {
            Discard::Stale => format!("{first:020}.stale-{offset}-{timestamp}"),
            _ => format!("{}.unproven-{offset}-{timestamp}", segment_file_name(first)),
        };
        let (draft, path) = (self.dir.join(DRAFT), self.dir.join(name));
        let install = move || Ok(durable::install(&draft, &path).map(|()| path)?);
        events::batches_set_aside(&blocking(install).await?);
        Ok(())
    }
}
