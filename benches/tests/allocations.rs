//! Checks that Corelog's append path does not allocate in steady state. Allocations during real
//! appends are attributed to their callers by backtrace. The executors' allocations for their tasks
//! are exempt, and so are glommio's for its timers and requests.

use std::backtrace::Backtrace;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use corelog::machine::Runtime;
use corelog::{Ack, TopicConfig};
use corelog_bench::interrupt::Interrupt;
use corelog_bench::micro::{self, BenchAlloc, Blamed, Failed, OneShard, blame, partition, traced};

#[global_allocator]
static ALLOCATOR: BenchAlloc = BenchAlloc;

/// The number of appends in one measurement window, during which allocations are traced.
const APPENDS_PER_TRACE_WINDOW: u32 = 100;

/// The number of windows that are traced, of which one must have no allocations. A list whose
/// length depends on the device's latency may occasionally grow even after the warm-up, whereas a
/// per-append allocation appears in every window.
const TRACE_WINDOWS: u32 = 12;

/// The source files of timer-driven tasks. On a slow machine these tasks run in every window, so
/// their allocations count only if there is at least one per append.
const PERIODIC_TASK_SOURCE_FILES: [&str; 4] = [
    "src/partition/checkpoint.rs:",
    "src/partition/timed_sync.rs:",
    "src/resources/scheduler/sync_timer.rs:",
    "src/worker/file_checks.rs:",
];

/// One combination of append options, which is tested on its own topic.
struct AppendCase {
    description: &'static str,
    enforce_fsync: bool,
    ack: Ack,
    messages_per_batch: u32,
    appends_on_shard_thread: bool,
    /// The number of appends after which the engine's lists and pools have stopped growing. The
    /// slowest to fill is the cache that keeps tail buffers after they are submitted for writing:
    /// it holds 4,096 single-block buffers.
    warm_up_appends: u32,
}

/// All cases share one engine. A case with `Ack::Written` comes first, because its warm-up fills
/// the engine's cache of tail buffers for the other cases too.
const CASES: [AppendCase; 5] = [
    append_case("one message, written", Ack::Written, 1, 10_000),
    AppendCase {
        enforce_fsync: true,
        ..append_case("one message, durable", Ack::Durable, 1, 10_000)
    },
    append_case("one message, appended", Ack::Appended, 1, 10_000),
    // Each of these batches adds an index entry, and the list of entries reallocates at 1,024. The
    // 1,100 warm-up appends get past that reallocation.
    append_case("a thousand messages, written", Ack::Written, 1_000, 1_100),
    AppendCase {
        appends_on_shard_thread: false,
        ..append_case("from another thread, written", Ack::Written, 1, 10_000)
    },
];

const fn append_case(
    description: &'static str,
    ack: Ack,
    messages: u32,
    warm_up_appends: u32,
) -> AppendCase {
    AppendCase {
        description,
        enforce_fsync: false,
        ack,
        messages_per_batch: messages,
        appends_on_shard_thread: true,
        warm_up_appends,
    }
}

/// A directory that is removed on drop.
struct TempDir(PathBuf);

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Makes `count` appends, each after the previous one is acknowledged. If `trace` is set,
/// allocations on the shard's thread are traced.
fn append(
    engine: &OneShard,
    interrupt: &Interrupt,
    (topic, case): (u32, &AppendCase),
    count: u32,
    trace: bool,
) -> Result<(), Failed> {
    let to = partition(topic, 0);
    let ack = case.ack;
    let batch = micro::batches(case.messages_per_batch, 100)?.remove(0);
    if case.appends_on_shard_thread {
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

/// Makes `count` appends, and returns the backtraces of the allocations on the shard's thread.
fn trace_appends(
    engine: &OneShard,
    interrupt: &Interrupt,
    case: (u32, &AppendCase),
    count: u32,
) -> Result<Vec<Backtrace>, Failed> {
    append(engine, interrupt, case, count, true)?;
    engine.on_shard(|_| async { Ok(traced(false)) })
}

/// Returns the number of allocations per Corelog call site in a window of `count` appends.
fn count_corelog_allocations(traces: &[Backtrace], count: u32) -> BTreeMap<Blamed, u32> {
    let (periodic, rest): (Vec<_>, Vec<_>) = traces.iter().partition(|trace| {
        let frames = trace.to_string();
        PERIODIC_TASK_SOURCE_FILES.iter().any(|file| frames.contains(*file))
    });
    let mut ours = count_by_call_site(&periodic);
    ours.retain(|_, allocations| *allocations >= count);
    ours.extend(count_by_call_site(&rest));
    ours
}

/// Counts these allocations per call site in Corelog's code.
fn count_by_call_site(traces: &[&Backtrace]) -> BTreeMap<Blamed, u32> {
    let mut ours = BTreeMap::new();
    for call_site in traces.iter().copied().filter_map(blame) {
        // Ignore allocations for requests to the threads that make blocking file system calls.
        // Those requests preallocate log space in large steps, and are not made for each append.
        let is_file_request = call_site.place.starts_with("fs/file_threads.rs:");
        if call_site.is_ours() && !is_file_request {
            *ours.entry(call_site).or_default() += 1;
        }
    }
    ours
}

#[test]
fn appends_in_steady_state_do_not_allocate_in_corelog_code() -> Result<(), Failed> {
    [Runtime::Ring, Runtime::Glommio].into_iter().try_for_each(assert_no_allocations)
}

fn assert_no_allocations(runtime: Runtime) -> Result<(), Failed> {
    let name = format!("allocations-{}", std::process::id());
    let dir = TempDir(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name));
    let interrupt = Interrupt::on_signals()?;
    let engine = OneShard::open_with(micro::engine(&dir.0).runtime(runtime), &interrupt)?;
    let mut wrong = Vec::new();
    for case in (0..).zip(&CASES) {
        let (topic, AppendCase { description, enforce_fsync, warm_up_appends, .. }) = case;
        // A roll allocates, and so does refilling the cache after it. A young log would roll in every window.
        let segment_bytes = 512 << 20;
        let config =
            TopicConfig { enforce_fsync: *enforce_fsync, segment_bytes, ..TopicConfig::default() };
        engine.topic(topic, config)?;
        append(&engine, &interrupt, case, *warm_up_appends, false)?;
        // Resolving backtraces takes seconds, so it follows the last window. After a pause the engine
        // is not in steady state: its journal has been drained, and its idle threads have ended.
        let windows = (0..TRACE_WINDOWS)
            .map(|_| trace_appends(&engine, &interrupt, case, APPENDS_PER_TRACE_WINDOW))
            .collect::<Result<Vec<_>, _>>()?;
        // With no appends, this counts only the allocations for submitting a task to the shard. It
        // also proves that attributing allocations to call sites works.
        let overhead = count_corelog_allocations(&trace_appends(&engine, &interrupt, case, 0)?, 0);
        assert!(!overhead.is_empty(), "{description}: no call site was identified");
        let mut found = BTreeMap::new();
        for traces in &windows {
            found = count_corelog_allocations(traces, APPENDS_PER_TRACE_WINDOW);
            found.retain(|call_site, count| *count > overhead.get(call_site).copied().unwrap_or(0));
            // The ring executor boxes an operation where glommio spawns a task for it.
            found.retain(|call_site, _| {
                runtime != Runtime::Ring || !call_site.place.starts_with("executor/tasks.rs:")
            });
            if found.is_empty() {
                break;
            }
        }
        for (Blamed { owner, place }, count) in found {
            wrong.push(format!(
                "{description}: {count} in {APPENDS_PER_TRACE_WINDOW} by {owner}, {place}"
            ));
        }
    }
    engine.close()?;
    assert!(wrong.is_empty(), "{runtime:?}: {wrong:#?}");
    Ok(())
}
