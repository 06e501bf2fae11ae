//! Events of the engine as a whole: startup and shutdown, the clock, the catalog and panics.

use std::fmt::Display;
use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use super::disk::saturating_millis;
use super::{EventLogger, emit};

/// The fields of the event `defaults_scaled`: the machine's limits, and the engine's after scaling.
pub(crate) struct ScaledDefaultLimits {
    pub(crate) memory_bytes: usize,
    pub(crate) descriptors: usize,
    pub(crate) shards: usize,
    pub(crate) active_files: usize,
    pub(crate) open_files: usize,
    pub(crate) write_bytes: usize,
    pub(crate) cache_bytes: usize,
}

impl EventLogger {
    pub(crate) fn log_engine_opened(
        &self,
        shards: usize,
        partitions: usize,
        not_clean: usize,
        runtime: impl Display,
        direct_io: bool,
        took: Duration,
    ) {
        let took_ms = saturating_millis(took);
        emit!(self, "engine_opened", "corelog::engine", INFO,
            { shards, partitions, not_clean, runtime = %runtime, direct_io, took_ms, },
            "engine opened");
    }

    /// Logged once per process, however many engines it opens.
    pub(crate) fn log_fallback_from_io_uring(&self, detail: &str) {
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| {
            emit!(self, "runtime_fallback", "corelog::engine", WARN, { detail, },
                "running without io_uring");
        });
    }

    pub(crate) fn log_engine_closed(&self, result: &Result<(), impl Display>, took: Duration) {
        let took_ms = saturating_millis(took);
        match result {
            Ok(()) => {
                emit!(self, "engine_closed", "corelog::engine", INFO,
                    { took_ms, }, "engine closed cleanly");
            }
            Err(error) => {
                emit!(self, "engine_closed_badly", "corelog::engine", ERROR,
                    { took_ms, error = %error, }, "engine closed with errors");
            }
        }
    }

    /// Logs a panic in a task on a shard, whether it is the embedder's task or the engine's.
    pub(crate) fn log_task_panicked(&self, shard: usize, message: &str) {
        emit!(self, "task_panicked", "corelog::panic", ERROR,
            { shard, panic = message, }, "task panicked; the shard is still running");
    }

    pub(crate) fn log_clock_jumped(&self, by_ms: i64) {
        emit!(self, "clock_jumped", "corelog::clock", WARN, { by_ms, },
            "the wall clock jumped; retention ignores a forward jump for 30 s");
    }

    /// Warns if the stored upper bound on timestamps, in the file at `path`, is more than a minute
    /// ahead of the wall clock. A lead of a few seconds is normal after a crash.
    pub(crate) fn log_if_stored_clock_is_ahead(&self, path: &Path, by_us: u64) {
        if by_us > 60_000_000 {
            emit!(self, "clock_record_ahead", "corelog::clock", WARN,
                { path = %path.display(), by_ms = by_us / 1000, },
                "all timestamps start in the future; if the wall clock is right, delete this file");
        }
    }

    pub(crate) fn log_defaults_scaled_down(&self, scaled: &ScaledDefaultLimits) {
        let ScaledDefaultLimits {
            memory_bytes,
            descriptors,
            shards,
            active_files,
            open_files,
            write_bytes,
            cache_bytes,
        } = *scaled;
        emit!(self, "defaults_scaled", "corelog::engine", INFO,
            { memory_bytes, descriptors, shards,
              active_files, open_files, write_bytes, cache_bytes, },
            "defaults were reduced to fit the limits on CPUs, memory, open files or threads");
    }

    pub(crate) fn log_threads_limited(&self, threads: usize, io_threads_per_shard: usize) {
        emit!(self, "threads_limited", "corelog::engine", INFO, { threads, io_threads_per_shard, },
            "I/O threads were reduced to fit RLIMIT_NPROC and the cgroup's pids.max");
    }

    pub(crate) fn log_if_cpus_are_unavailable(&self, requested: &[usize], used: &[usize]) {
        let unavailable: Vec<_> = requested.iter().filter(|cpu| !used.contains(cpu)).collect();
        if !unavailable.is_empty() {
            emit!(self, "cpus_unavailable", "corelog::engine", WARN,
                { unavailable = ?unavailable, used = ?used, },
                "some selected CPUs are not used: they are missing, offline or outside the cpuset");
        }
    }

    pub(crate) fn log_catalog_change_failed(&self, path: &Path, error: &impl Display) {
        emit!(self, "catalog_failed", "corelog::catalog", ERROR,
            { path = %path.display(), error = %error, },
            "catalog change failed; rewriting the catalog file");
    }

    pub(crate) fn log_catalog_rewritten(&self, path: &Path) {
        emit!(self, "catalog_renewed", "corelog::catalog", WARN,
            { path = %path.display(), }, "catalog file rewritten from memory");
    }

    pub(crate) fn log_catalog_rewrite_failed(&self, path: &Path, error: &impl Display) {
        emit!(self, "catalog_not_renewed", "corelog::catalog", ERROR,
            { path = %path.display(), error = %error, },
            "cannot rewrite the catalog file; the next change will retry");
    }
}
