//! Counts the allocations per append in a steady state, on the shard's thread and on the caller's,
//! and finds the code that makes them.
//!
//! The counts are exact. The call sites come from a shorter phase that records a backtrace for
//! every allocation.

use std::collections::BTreeMap;
use std::process::ExitCode;

use bytes::Bytes;
use corelog::{Ack, Limits, TopicConfig};
use corelog_bench::micro::{
    self, Blamed, Failed, OneShard, Options, Row, Run, Sample, Table, blame, counted, partition,
    traced,
};

pub(crate) fn main() -> ExitCode {
    micro::main::<Options>("allocations", env!("CARGO_TARGET_TMPDIR"), measure)
}

/// One append configuration to measure.
#[derive(Clone, Copy)]
struct AppendScenario {
    label: &'static str,
    runs_on_shard: bool,
    messages_per_batch: u32,
    payload_bytes: usize,
    ack: Ack,
    topic_id: u32,
}

/// Topic 1 has `enforce_fsync`; topic 0 does not.
const SCENARIOS: [AppendScenario; 6] = [
    append_scenario("on the shard, 1 x 100 B, appended", true, 1, Ack::Appended, 0),
    append_scenario("on the shard, 1 x 100 B, written", true, 1, Ack::Written, 0),
    append_scenario("on the shard, 1 x 100 B, durable", true, 1, Ack::Durable, 1),
    append_scenario("on the shard, 1,000 x 100 B, written", true, 1000, Ack::Written, 0),
    append_scenario("from another thread, 1 x 100 B, written", false, 1, Ack::Written, 0),
    append_scenario("from another thread, 1,000 x 100 B, written", false, 1000, Ack::Written, 0),
];

const fn append_scenario(
    label: &'static str,
    on_shard: bool,
    messages: u32,
    ack: Ack,
    topic: u32,
) -> AppendScenario {
    AppendScenario {
        label,
        runs_on_shard: on_shard,
        messages_per_batch: messages,
        payload_bytes: 100,
        ack,
        topic_id: topic,
    }
}

/// Call sites with fewer allocations per append than this are not reported, because their
/// allocations come from unrelated work.
const REPORTED_ALLOCATIONS_PER_APPEND_MIN: f64 = 0.1;

/// The number of allocations per call site.
type AllocationsBySite = BTreeMap<Blamed, u64>;

fn measure(run: &Run<'_>, _: &Options) -> Result<Vec<Table>, Failed> {
    let engine = OneShard::open(&run.fresh_dir(0)?, Limits::default(), &run.interrupt)?;
    for (topic, enforce_fsync) in [(0, false), (1, true)] {
        engine.topic(topic, TopicConfig { enforce_fsync, ..TopicConfig::default() })?;
    }
    let (warm_up, steady, traced_appends) = run.pick((2000, 1000, 100), (20, 20, 5));
    let mut table = Table::new("allocations an append, after a warm-up");
    for case in SCENARIOS {
        let batch = micro::batches(case.messages_per_batch, case.payload_bytes)?.remove(0);
        let appends = AppendLoad { run, engine: &engine, scenario: case, batch };
        appends.count_shard_and_caller_allocations(warm_up, false)?;
        let mut add = |label: &str, each: f64| {
            let label = format!("{}: {label}", case.label);
            let goal = if label.ends_with("ours") { "0" } else { "" };
            table
                .row(&label, |row: Row| row.reach(goal))
                .add(Sample { engine: each, ..Sample::default() });
        };
        for _ in run.rounds() {
            let (shard, caller) = appends.count_shard_and_caller_allocations(steady, false)?;
            add("shard's thread", shard as f64 / f64::from(steady));
            if !case.runs_on_shard {
                add("caller's thread", caller as f64 / f64::from(steady));
            }
        }
        let sites = appends.allocations_by_site(traced_appends)?;
        let each = |count: u64| count as f64 / f64::from(traced_appends);
        let ours = sites.iter().filter(|(site, _)| site.is_ours()).map(|(_, n)| n).sum();
        add("shard's thread, ours", each(ours));
        let mut frequent: Vec<_> = sites
            .into_iter()
            .filter(|(_, n)| each(*n) >= REPORTED_ALLOCATIONS_PER_APPEND_MIN)
            .collect();
        frequent.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        for (Blamed { owner, place }, count) in frequent {
            table.note(format!("{}: {:.2} by {owner}, {place}", case.label, each(count)));
        }
    }
    engine.close()?;
    Ok(vec![table])
}

struct AppendLoad<'a> {
    run: &'a Run<'a>,
    engine: &'a OneShard,
    scenario: AppendScenario,
    batch: Bytes,
}

impl AppendLoad<'_> {
    /// Makes `count` appends, one at a time. Returns the number of allocations on the shard's
    /// thread and on the caller's. The shard's count includes allocations for unrelated work.
    fn count_shard_and_caller_allocations(
        &self,
        count: u32,
        trace: bool,
    ) -> Result<(u64, u64), Failed> {
        let AppendScenario { runs_on_shard: on_shard, ack, topic_id: topic, .. } = self.scenario;
        let to = partition(topic, 0);
        let batch = self.batch.clone();
        if on_shard {
            let allocations = self.engine.on_shard(move |shard| async move {
                traced(trace);
                let before = counted();
                for _ in 0..count {
                    shard.append(to, batch.clone(), ack).await?;
                }
                Ok(counted() - before)
            })?;
            return Ok((allocations, 0));
        }
        let at_shard = || {
            self.engine.on_shard(move |_| async move {
                traced(trace);
                Ok(counted())
            })
        };
        let before = at_shard()?;
        let mut caller = 0;
        for _ in 0..count {
            let begun = counted();
            let call = self.engine.client().append(to, batch.clone(), ack);
            caller += counted() - begun;
            self.run.interrupt.awaited(call)??;
        }
        Ok((at_shard()? - before, caller))
    }

    /// Makes `count` traced appends, and attributes the allocations on the shard's thread to call
    /// sites.
    fn allocations_by_site(&self, count: u32) -> Result<AllocationsBySite, Failed> {
        self.count_shard_and_caller_allocations(count, true)?;
        let traces = self.engine.on_shard(|_| async { Ok(traced(false)) })?;
        let mut sites = AllocationsBySite::new();
        for site in traces.iter().filter_map(blame) {
            *sites.entry(site).or_default() += 1;
        }
        Ok(sites)
    }
}
