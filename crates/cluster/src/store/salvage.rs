//! Puts back the sound batches that the engine's recovery has truncated together with a damaged one.
//!
//! Above the durable mark, recovery moves everything from the first damaged batch on to quarantine. If that
//! happens on every node, no peer can serve the later batches.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use corelog::Ack;
use corelog::format::{BATCH_HEADER_LEN, BatchHeader, next_header};

use super::calls::{failed, retry};
use super::copies::whole_batches;
use super::wal::MIB;
use super::{Store, wal_files};
use crate::entry::{Batch, Life, batch_of};
use crate::events;

/// The end offsets and timestamps of the batches that the checkpoint or an entry names.
type Known = HashSet<(u64, u64)>;

impl Store {
    /// Extends the partition to `end`: with its quarantined batches, and with holes for the others.
    pub(super) async fn salvage(&self, life: Life, end: u64) -> io::Result<()> {
        let stored = self.with_track(life, |track| track.stored);
        if stored < end {
            let (data, known) = (self.dir.parent().unwrap_or(&self.dir), self.known(life));
            for path in wal_files::truncated_tails(data, life.id(), stored)? {
                if let Err(error) = self.append_quarantined(life, &path, &known, end).await {
                    events::salvage_failed(&path, &error);
                }
            }
            self.flush(&[life]).await?;
        }
        self.leave_hole(life, end).await
    }

    fn known(&self, life: Life) -> Known {
        // The entries of such a node may contradict what is committed.
        let is_in_doubt = self.is_staging() || self.is_suspect();
        let state = self.state();
        let track = &state.tracks[&life];
        let trusts_entries = !is_in_doubt || track.stored >= track.committed;
        let batches = state.slots.values().filter_map(|slot| batch_of(&slot.entry));
        let ends = batches.filter(|it| trusts_entries && it.life == life).map(|batch| batch.end);
        ends.chain([track.applied]).map(|it| (it.offset, it.timestamp)).collect()
    }

    async fn append_quarantined(
        &self,
        life: Life,
        path: &Path,
        known: &Known,
        end: u64,
    ) -> io::Result<()> {
        let (tail, log) = (Tail { file: File::open(path)?, life }, self.client.log(life.id()));
        for mut run in tail.proven_runs(known)? {
            while !run.is_empty()
                && let Some((batch, body)) = tail.batch_at(run.start)?
            {
                run.start += u64::from(batch.len);
                if (self.with_track(life, |track| track.stored)..end).contains(&batch.base) {
                    self.leave_hole(life, batch.base).await?;
                    let append = || log.append_stamped(body.clone(), Ack::Appended);
                    retry(append).await.map_err(failed(life))?;
                    self.state().track(life).stored = batch.end.offset;
                }
            }
        }
        Ok(())
    }
}

/// The quarantined end of a segment. Its methods block.
struct Tail {
    file: File,
    life: Life,
}

impl Tail {
    /// The positions of consecutive batches that end with a known one. A quarantine may be of an abandoned
    /// history, but logs that agree on a batch agree on all earlier ones.
    fn proven_runs(&self, known: &Known) -> io::Result<Vec<Range<u64>>> {
        let (mut runs, mut run, mut next_offset) = (Vec::new(), 0..0, None);
        let (mut at, len) = (0, self.file.metadata()?.len());
        while at < len {
            let Some((batch, _)) = self.batch_at(at)? else {
                (at, next_offset) = (self.after_damage(at)?, None);
                continue;
            };
            if next_offset.replace(batch.end.offset) != Some(batch.base) {
                runs.extend(Some(std::mem::replace(&mut run, at..at)).filter(|it| !it.is_empty()));
            }
            at += u64::from(batch.len);
            if known.contains(&(batch.end.offset, batch.end.timestamp)) {
                run.end = at;
            }
        }
        runs.push(run);
        Ok(runs)
    }

    /// Prefers the damaged batch's own length to a search, because a payload may contain batches.
    fn after_damage(&self, at: u64) -> io::Result<u64> {
        if let Some(len) = self.length_at(at)?
            && self.length_at(at + len)?.is_some()
        {
            return Ok(at + len);
        }
        let found = next_header(&self.read(at + 1, MIB)?);
        Ok(at + 1 + found.unwrap_or(MIB - BATCH_HEADER_LEN) as u64)
    }

    fn batch_at(&self, at: u64) -> io::Result<Option<(Batch, Bytes)>> {
        let Some(len) = self.length_at(at)? else { return Ok(None) };
        let sound = whole_batches(self.read(at, len as usize)?).next();
        Ok(sound.map(|(header, body)| (Batch::new(self.life, &header), body)))
    }

    fn length_at(&self, at: u64) -> io::Result<Option<u64>> {
        let header = BatchHeader::parse(&self.read(at, BATCH_HEADER_LEN)?);
        Ok(header.ok().map(|header| header.batch_length))
    }

    /// Pads with zeros, because the copy lacks its trailing ones.
    fn read(&self, at: u64, len: usize) -> io::Result<Bytes> {
        let stored = self.file.metadata()?.len().saturating_sub(at).min(len as u64);
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes[..stored as usize], at)?;
        Ok(bytes.into())
    }
}
