//! Producers, the consumers that follow them, and the ceiling of both.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::{Begin, Outcome, Runner, State, ring_rate, uninterrupted};
use crate::ceiling::{Cadence, Matched, Measured};
use crate::phases::follow::{self, Follow, From};
use crate::phases::moved::Moved;
use crate::phases::plan::Sent;
use crate::phases::produce::{self, Go, Load, SendTimes};
use crate::phases::schedule::Schedule;
use crate::results::EqualSyncs;
use crate::run::NO_APPEND;
use crate::run_error::RunError;
use crate::stats::{mb_per_s, overall_rate};
use crate::subject::{Engine, Opener, Topic};

/// How long after the end of a timed phase what was due in it is still sent.
const LATE: Duration = Duration::from_secs(10);

/// Appends that a producer on a schedule has outstanding at most.
const OPEN_APPENDS: usize = 1024;

/// Bytes of them, of all producers together.
const OPEN_BYTES: usize = 256 << 20;

/// What the appends and those who followed them moved.
struct Appended {
    append: Moved,
    tail: Option<Moved>,
    catch_up: Option<Moved>,
}

/// One run of the raw baseline.
struct Raw {
    written: Measured,
    /// Including the final sync, unless there were reads too.
    synced: Option<Measured>,
    read: Option<Measured>,
}

impl<O: Opener> Runner<'_, O> {
    /// Producers, the consumers that follow them, and the ceiling of both.
    pub(super) fn append(
        &self,
        state: &mut State<O::Engine>,
        outcome: &mut Outcome,
    ) -> Result<(), RunError> {
        let settings = self.settings;
        if settings.catch_up > 0 {
            // What is caught up with comes from the disk: written before, and the engine reopened.
            self.open(state)?;
            // With --duration the plan is as large as the disk, so the time must end the backlog too.
            let load = Load { schedule: None, warm_up: Duration::ZERO, ..self.load() };
            let stage = self.stage(state.number, &self.content);
            let engine = state.engine.as_ref().expect("opened above");
            produce::run(engine, stage, load, &Go::new(&load), None, &mut state.sent)?;
            self.close(state)?;
            self.interrupt.check()?;
        }
        self.open(state)?;
        let shape = settings.shape;
        let (wrote, matched, appended) = self.between(
            state.number,
            Matched::write,
            || {
                uninterrupted(match settings.catch_up {
                    0 => self
                        .ceiling
                        .write_and_sync(self.ceiling_bytes, shape)
                        .map(|(written, synced)| Raw { written, synced: Some(synced), read: None }),
                    _ => self
                        .ceiling
                        .mixed_once(self.ceiling_bytes, shape)
                        .map(|(written, read)| Raw { written, synced: None, read: Some(read) }),
                })
            },
            || {
                let State { number, engine, sent, .. } = state;
                let engine = engine.as_ref().expect("opened before");
                let measured = self.measured(Some(engine), |begin| {
                    self.produce_and_follow(engine, *number, sent, begin)
                })?;
                let doing = "syncing".to_owned();
                engine
                    .sync(settings.partitions)
                    .map_err(|source| RunError::Engine { doing, source })?;
                Ok((measured, Instant::now()))
            },
        )?;
        let ((Appended { append, tail, catch_up }, used), synced_at) = appended;
        if let Some(raw) = wrote.first() {
            outcome.granted = Some(raw.written.granted);
        }
        let rates = |of: fn(&Raw) -> Option<Measured>| -> Vec<f64> {
            wrote.iter().filter_map(of).map(|one| mb_per_s(one.bytes, one.elapsed)).collect()
        };
        let written = ring_rate("append", &rates(|raw| Some(raw.written)), &mut outcome.notes);
        let read = ring_rate("catch_up", &rates(|raw| raw.read), &mut outcome.notes);
        let synced = overall_rate(&rates(|raw| raw.synced)).map(|raw| {
            (mb_per_s(append.bytes, append.elapsed().max(synced_at - append.start())), raw)
        });
        let equal_syncs = match (synced, used.engine_syncs) {
            (Some((_, raw)), Some(syncs)) => self.sync_as_often(syncs, append.bytes, raw)?,
            _ => None,
        };
        let round = state.number + 1;
        if settings.duration.is_some() && append.exhausted_plan {
            outcome.notes.push(format!(
                "In round {round}, producers stopped early so as not to fill the disk. Free \
                 some space or use another --dir."
            ));
        }
        if append.service.count() == 0 && !self.interrupt.is_raised() {
            let length = if settings.duration.is_some() { "--duration" } else { "--total" };
            outcome.notes.push(format!("In round {round}, {NO_APPEND}. Raise {length}."));
        }
        // The matched writes had the disk to themselves, unlike appends during a catch-up.
        let matched = matched.filter(|_| settings.catch_up == 0);
        if let Some(round) = self.add(outcome, "append", (append, used.clone()), written) {
            (round.matched, round.synced, round.equal_syncs) = (matched, synced, equal_syncs);
        }
        for (name, moved, ceiling) in [("tail", tail, written), ("catch_up", catch_up, read)] {
            if let Some(moved) = moved {
                self.add(outcome, name, (moved, used.clone()), ceiling);
            }
        }
        Ok(())
    }

    /// Repeats the raw baseline with as many syncs per byte as the engine made. If that is none,
    /// the result is `synced_once`, the MB/s that it has already reached with only a final sync.
    fn sync_as_often(
        &self,
        syncs: u64,
        engine_bytes: u64,
        synced_once: f64,
    ) -> Result<Option<EqualSyncs>, RunError> {
        let (settings, ceiling_bytes) = (self.settings, self.ceiling_bytes);
        if engine_bytes == 0 || settings.preset.is_series() || self.interrupt.is_raised() {
            return Ok(None);
        }
        let engine_syncs = (!settings.log.enforce_fsync).then_some(syncs);
        let cadence = match engine_syncs {
            Some(syncs) => Cadence {
                syncs: (syncs as f64 * ceiling_bytes as f64 / engine_bytes as f64).round() as u64,
                // A partition has one sync in flight at a time.
                concurrent: u64::from(settings.partitions).div_ceil(settings.shape.rings as u64),
            },
            None => Cadence { syncs: u64::MAX, concurrent: u64::MAX },
        };
        let result = |ceiling_mb_per_s, ceiling_syncs, ceiling_bytes| EqualSyncs {
            ceiling_mb_per_s,
            ceiling_syncs,
            ceiling_bytes,
            engine_syncs,
            engine_bytes,
            capped: ceiling_syncs < cadence.syncs,
        };
        if cadence.syncs == 0 {
            return Ok(Some(result(synced_once, 0, ceiling_bytes)));
        }
        self.ceiling.remove_files(settings.shape.rings)?;
        self.place.settle()?;
        let raw =
            uninterrupted(self.ceiling.write_syncing(ceiling_bytes, settings.shape, cadence))?;
        Ok(raw.map(|(raw, syncs)| result(mb_per_s(raw.bytes, raw.elapsed), syncs, raw.bytes)))
    }

    fn produce_and_follow(
        &self,
        engine: &O::Engine,
        round: u32,
        sent: &mut Sent,
        begin: Begin<'_>,
    ) -> Result<Appended, RunError> {
        let stage = self.stage(round, &self.content);
        let load = Load { on_begin: Some(begin), ..self.load() };
        let (go, times, is_over) = (Go::new(&load), SendTimes::default(), AtomicBool::new(false));
        let before = sent.clone();
        let follow = |from, consumers| Follow {
            from,
            consumers,
            partitions: self.settings.partitions,
            before: &before,
            go: &go,
            times: &times,
            is_over: &is_over,
        };
        let (tail, catch_up) = (self.settings.tail, self.settings.catch_up);
        thread::scope(|scope| {
            let followers = [(From::End, tail), (From::Start, catch_up)].map(|(from, count)| {
                let follow = follow(from, count);
                (count > 0).then(|| scope.spawn(move || follow::run(engine, stage, follow)))
            });
            let noted = (tail > 0).then_some(&times);
            let append = produce::run(engine, stage, load, &go, noted, sent);
            is_over.store(true, Ordering::Release);
            let [tail, catch_up] = followers.map(|one| match one {
                Some(thread) => thread.join().expect("a consumer panicked"),
                None => Ok(None),
            });
            let (append, mut tail) = (append?, tail?);
            if let Some(tail) = &mut tail {
                tail.extend_to(append.start() + append.elapsed());
            }
            Ok(Appended { append, tail, catch_up: catch_up? })
        })
    }

    fn load(&self) -> Load<'_> {
        let settings = self.settings;
        let schedule = |per_s| Schedule {
            per_s,
            arrivals: settings.arrivals,
            burst: settings.burst,
            seed: settings.seed,
            late: LATE,
        };
        Load {
            topic: Topic::Written,
            first_partition: 0,
            plan: &self.plan,
            in_flight: self.in_flight(),
            schedule: self.batches_per_s.map(schedule),
            time: settings.duration.map(|time| settings.warm_up + time),
            warm_up: settings.warm_up,
            on_begin: None,
            on_answer: None,
        }
    }

    /// Appends that a producer may have outstanding. On a schedule as many as memory allows: the
    /// schedule decides, not the answers.
    pub(super) fn in_flight(&self) -> usize {
        let given = usize::from(self.settings.in_flight);
        if self.batches_per_s.is_none() {
            return given;
        }
        let each = OPEN_BYTES / usize::from(self.settings.producers);
        (each / self.content.batch_len_max().max(1)).clamp(given, OPEN_APPENDS.max(given))
    }
}
