//! In steady state our own append path allocates nothing: counted over real appends, by whose code
//! asked. What glommio allocates for its timers, requests and tasks is outside of the promise.

use std::backtrace::Backtrace;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use corelog::{Ack, Limits, TopicConfig};
use corelog_bench::interrupt::Interrupt;
use corelog_bench::micro::{self, BenchAlloc, Blamed, Failed, OneShard, blame, partition, traced};

#[global_allocator]
static ALLOCATOR: BenchAlloc = BenchAlloc;

/// Appends whose allocations are looked into.
const APPENDS_PER_WINDOW: u32 = 100;

/// So many times so many appends are looked at until they allocate nothing. A list whose length
/// hangs on how fast the device answers may grow once more after any warm-up; what allocates for an
/// append does it every time.
const WINDOWS_MAX: u32 = 12;

/// The files of tasks that run on a timer, so that on a slow machine every window has them. Their
/// allocations count only if there is one per append.
const PERIODIC_TASK_FILES: [&str; 4] = [
    "src/partition/checkpoint.rs:",
    "src/partition/timed_sync.rs:",
    "src/resources/scheduler/sync_timer.rs:",
    "src/worker/file_checks.rs:",
];

/// A way to append, on a topic of its own.
struct Case {
    description: &'static str,
    enforce_fsync: bool,
    ack: Ack,
    messages: u32,
    on_shard: bool,
    /// Until every list and pool has the size that it keeps. Most of it is the cache of dispatched
    /// tail buffers, which holds 4,096 of one block.
    warm_up_appends: u32,
}

/// Those that are written come first, as they fill the cache for all.
const CASES: [Case; 5] = [
    case("one message, written", Ack::Written, 1, 10_000),
    case("one message, appended", Ack::Appended, 1, 10_000),
    Case { enforce_fsync: true, ..case("one message, durable", Ack::Durable, 1, 10_000) },
    // Each has an entry in the index, whose list doubles at 1,024.
    case("a thousand messages, written", Ack::Written, 1_000, 1_100),
    Case { on_shard: false, ..case("from another thread, written", Ack::Written, 1, 10_000) },
];

const fn case(description: &'static str, ack: Ack, messages: u32, warm_up_appends: u32) -> Case {
    Case { description, enforce_fsync: false, ack, messages, on_shard: true, warm_up_appends }
}

/// A directory that goes with the test.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// `count` appends, one behind the other's answer; traced on the shard's thread, or not.
fn append(
    engine: &OneShard,
    interrupt: &Interrupt,
    (topic, case): (u32, &Case),
    count: u32,
    trace: bool,
) -> Result<(), Failed> {
    let (to, ack) = (partition(topic, 0), case.ack);
    let batch = micro::batches(case.messages, 100)?.remove(0);
    if case.on_shard {
        return engine.on_shard(move |shard| async move {
            traced(trace);
            for _ in 0..count {
                shard.append(to, batch.clone(), ack).await?;
            }
            Ok(())
        });
    }
    engine.on_shard(move |_| async move {
        traced(trace);
        Ok(())
    })?;
    for _ in 0..count {
        interrupt.awaited(engine.client().append(to, batch.clone(), ack))??;
    }
    Ok(())
}

/// Who of ours allocated on the shard's thread while so many appends were made, and how often.
fn count_own_allocations(
    engine: &OneShard,
    interrupt: &Interrupt,
    case: (u32, &Case),
    count: u32,
) -> Result<BTreeMap<Blamed, u32>, Failed> {
    append(engine, interrupt, case, count, true)?;
    let traces = engine.on_shard(|_| async { Ok(traced(false)) })?;
    let (periodic, rest): (Vec<_>, Vec<_>) = traces.iter().partition(|trace| {
        let frames = trace.to_string();
        PERIODIC_TASK_FILES.iter().any(|file| frames.contains(*file))
    });
    let mut ours = count_by_call_site(&periodic);
    ours.retain(|_, allocations| *allocations >= count);
    ours.extend(count_by_call_site(&rest));
    Ok(ours)
}

/// How many of these allocations each line of our code made.
fn count_by_call_site(traces: &[&Backtrace]) -> BTreeMap<Blamed, u32> {
    let mut ours = BTreeMap::new();
    for call_site in traces.iter().copied().filter_map(blame) {
        // Space for 64 MiB of log at a time is asked of the file threads, off the append's path.
        if call_site.is_ours() && !call_site.place.starts_with("fs/file_threads.rs:") {
            *ours.entry(call_site).or_default() += 1;
        }
    }
    ours
}

#[test]
fn appends_in_steady_state_do_not_allocate_in_corelog_code() -> Result<(), Failed> {
    let name = format!("allocations-{}", std::process::id());
    let dir = TempDir(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name));
    let interrupt = Interrupt::on_signals()?;
    let engine = OneShard::open(&dir.0, Limits::default(), &interrupt)?;
    let mut wrong = Vec::new();
    for case in (0..).zip(&CASES) {
        let (topic, Case { description, enforce_fsync, warm_up_appends, .. }) = case;
        let config = TopicConfig { enforce_fsync: *enforce_fsync, ..TopicConfig::default() };
        engine.topic(topic, config)?;
        append(&engine, &interrupt, case, *warm_up_appends, false)?;
        // What it costs to bring code to the shard, which shows that authors are found.
        let overhead = count_own_allocations(&engine, &interrupt, case, 0)?;
        assert!(!overhead.is_empty(), "{description}: nobody is blamed");
        let mut found = BTreeMap::new();
        for _ in 0..WINDOWS_MAX {
            found = count_own_allocations(&engine, &interrupt, case, APPENDS_PER_WINDOW)?;
            found.retain(|call_site, count| *count > overhead.get(call_site).copied().unwrap_or(0));
            if found.is_empty() {
                break;
            }
        }
        for (Blamed { owner, place }, count) in found {
            wrong.push(format!(
                "{description}: {count} in {APPENDS_PER_WINDOW} by {owner}, {place}"
            ));
        }
    }
    engine.close()?;
    assert!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}
