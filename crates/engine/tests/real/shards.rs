//! Many partitions on many shards, on few CPUs, and with a different shard count after a restart.

use corelog::error::OpenError;
use corelog::{Ack, Client, PartitionId, TopicConfig};

use crate::chosen;
use crate::journal_support::{AckedBatches, first_partitions};
use crate::support::*;

/// Appends three rounds of batches to every partition, with several in flight at once.
fn append_to_all(client: &Client, ids: &[PartitionId], all: &mut AckedBatches) {
    for round in 0..3 {
        let batch = |id: &PartitionId| {
            let tag = u64::from(id.topic) << 32 | u64::from(id.partition) << 8 | round;
            (*id, tagged_batch(tag, 1 + id.partition % 3, 700))
        };
        all.append_at_once(client, ids.iter().map(batch), Ack::Written);
    }
}

#[test]
fn partitions_are_independent_and_any_number_of_shards_opens_them() {
    // In a process of its own, because 16 shards need many descriptors.
    let Some(dir) = rerun_in_child(&[]) else { return };
    let (engine, client) = open_with_topic(&dir, 3, default_partitions(40));
    let more = TopicConfig { partitions: 5, enforce_fsync: true, ..TopicConfig::default() };
    create_topic(&client, more);
    let ids: Vec<_> = (0..40)
        .map(nth_partition)
        .chain((0..5).map(|partition| PartitionId::new(0, 1, partition)))
        .collect();
    let mut all = AckedBatches::default();
    append_to_all(&client, &ids, &mut all);
    all.assert_stored(&client);
    let stats = client.stats().wait().expect("it is open");
    let owned: Vec<_> = stats.shards.iter().map(|shard| shard.partitions.len()).collect();
    assert_eq!(owned.iter().sum::<usize>(), 45);
    assert!(owned.iter().all(|count| *count >= 13), "they spread: {owned:?}");
    engine.close_blocking().expect("nothing is wrong");

    for shards in [1, 2, 5, 16] {
        let (engine, client) = reopen_and_assert_clean_shutdown(&dir, shards);
        assert_eq!((engine.shards(), engine.opened().partitions), (shards, 45));
        all.assert_stored(&client);
        append_to_all(&client, &ids, &mut all);
        all.assert_stored(&client);
        engine.close_blocking().expect("nothing is wrong");
    }
}

/// Eight threads append to eight partitions of one shard, across segment rolls. Each file must hold
/// only its own partition's batches, without gaps.
#[test]
fn concurrently_written_partitions_on_one_shard_keep_their_own_batches() {
    const PARTITIONS: u32 = 8;
    let dir = fresh_dir("eight_under_load");
    let (engine, client) = open_with_topic(&dir, 1, small_partitions(PARTITIONS));
    let append_all = |id: PartitionId| {
        let batch = |tag: u64| {
            let len = 3_000 + tag as usize * 61;
            (id, tagged_batch(u64::from(id.partition) << 32 | tag, 1, len))
        };
        let mut sent = AckedBatches::default();
        for first in (0..600).step_by(20) {
            sent.append_at_once(&client, (first..first + 20).map(batch), Ack::Appended);
        }
        sent.0
    };
    let ids = (0..PARTITIONS).map(nth_partition);
    let all = std::thread::scope(|scope| {
        let threads: Vec<_> = ids.map(|id| scope.spawn(move || append_all(id))).collect();
        AckedBatches(threads.into_iter().flat_map(|it| it.join().expect("no panic")).collect())
    });
    all.assert_stored(&client);
    engine.close_blocking().expect("nothing is wrong");
    for (id, sent) in &all.0 {
        assert!(segment_count(&dir, *id) > 5, "{id}");
        assert_same_batches(*id, sent, &batches_in_closed_segments(&dir, *id));
    }
}

fn own_cpus() -> Vec<usize> {
    let set = rustix::thread::sched_getaffinity(None).expect("it can be read");
    (0..rustix::thread::CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect()
}

/// Runs `test` on a thread that is restricted to one CPU. The threads that it starts inherit the
/// restriction.
fn run_on_one_cpu(test: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let run = || {
            let last = own_cpus().pop().expect("at least one");
            let mut one = rustix::thread::CpuSet::new();
            one.set(last);
            rustix::thread::sched_setaffinity(None, &one).expect("a part of what is allowed");
            test();
        };
        let thread = scope.spawn(run);
        thread.join().expect("no panic");
    });
}

#[test]
fn an_engine_with_one_or_several_shards_works_on_a_single_cpu() {
    run_on_one_cpu(|| {
        let dir = fresh_dir("one_cpu");
        let ids: Vec<_> = first_partitions(4);
        let mut all = AckedBatches::default();
        for (number, shards) in [Some(1), Some(2), None].into_iter().enumerate() {
            let builder = corelog::Engine::builder(&dir).runtime(chosen::runtime_under_test());
            let mut builder = builder.limits(small_limits());
            if let Some(shards) = shards {
                builder = builder.shards(shards);
            }
            let engine = builder.open().expect("one CPU is enough");
            assert_eq!(engine.shards(), shards.unwrap_or(1), "the default is one per CPU");
            assert!(engine.opened().shards.iter().all(|(cpu, _)| cpu.is_none()), "unpinned");
            let client = engine.client();
            if number == 0 {
                let config = default_partitions(4);
                create_topic(&client, config);
            }
            append_to_all(&client, &ids, &mut all);
            all.assert_stored(&client);
            engine.close_blocking().expect("nothing is wrong");
        }
    });
}

/// `isolcpus` keeps the isolated CPUs out of every inherited affinity in the same way.
#[test]
fn selected_cpus_outside_the_inherited_affinity_are_used() {
    let dir = fresh_dir("outside_affinity");
    let first = own_cpus()[0];
    run_on_one_cpu(|| {
        let inherited = own_cpus();
        for pinning in [corelog::Pinning::Auto, corelog::Pinning::Never] {
            let engine = builder(&dir, 1).pinning(pinning).cpus([first, 1_000]).open().unwrap();
            let of_shard = engine.run_on_shard(0, move |_| async move { own_cpus() });
            assert_eq!(futures_lite::future::block_on(of_shard).unwrap(), [first]);
            let is_pinned = pinning == corelog::Pinning::Auto && inherited != [first];
            assert_eq!(engine.opened().shards[0].0, is_pinned.then_some(first));
        }
        assert_eq!(own_cpus(), inherited, "the caller stays where it is");
    });
}

#[test]
fn invalid_cpu_and_shard_settings_are_refused_before_anything_is_created() {
    let dir = fresh_dir("impossible_shards");
    let mut limits = small_limits();
    limits.mailbox_requests = 0;
    let refusals = [
        (builder(&dir, 0).open().map(drop), "shards = 0"),
        (builder(&dir, 1_000_000).open().map(drop), "shards = 1000000"),
        (builder(&dir, 1).cpus([1_000]).open().map(drop), "cpus = 1000"),
        (builder(&dir, 1).limits(limits).open().map(drop), "mailbox_requests = 0"),
    ];
    for (refused, names) in refusals {
        let error = refused.expect_err(names);
        assert!(matches!(error, OpenError::Limit(_)), "{error}");
        assert!(error.to_string().contains(names), "{error}");
    }
    assert!(!dir.exists());
}

#[test]
fn shards_are_pinned_where_each_can_have_a_cpu_of_its_own() {
    let dir = fresh_dir("pinned");
    let cpus = own_cpus();
    let engine = builder(&dir, 1).pin(true).cpus(cpus.clone()).open().expect("it opens");
    let want = (cpus.len() > 1).then(|| cpus[0]);
    assert_eq!(engine.opened().shards[0].0, want);
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn by_default_shards_are_pinned_only_if_there_is_one_per_cpu_or_cpus_are_specified() {
    let dir = fresh_dir("pinned_by_default");
    let all = own_cpus();
    let of_first_shard = |builder: corelog::EngineBuilder| {
        let engine = builder.open().unwrap();
        futures_lite::future::block_on(engine.run_on_shard(0, |_| async { own_cpus() })).unwrap()
    };
    let default = |shards| {
        corelog::Engine::builder(&dir)
            .runtime(crate::chosen::runtime_under_test())
            .limits(small_limits())
            .shards(shards)
    };
    let last = [all[all.len() - 1]];
    assert_eq!(of_first_shard(default(1)), all);
    assert_eq!(of_first_shard(default(1).spin(std::time::Duration::from_micros(10))), all);
    assert_eq!(of_first_shard(default(all.len())), all[..1]);
    assert_eq!(of_first_shard(default(1).pinning(corelog::Pinning::Always)), all[..1]);
    assert_eq!(of_first_shard(default(1).cpus(last)), last);
    assert_eq!(of_first_shard(default(2).cpus(last)), last);
}

#[test]
fn the_default_in_flight_limit_of_a_client_grows_with_the_shard_count() {
    let limits =
        corelog::Limits { mailbox_requests: 1 << 14, polls_in_flight: 1 << 14, ..small_limits() };
    let builder = builder(&fresh_dir("client_default"), 2).limits(limits);
    let (engine, client) = open_and_create_topic(builder, TopicConfig::default());
    let _blocked = [0, 1].map(|shard| block_shard(&engine, shard));
    let poll = corelog::Poll::first;
    let calls: Vec<_> = (0..9000).map(|_| client.poll(PARTITION, poll())).collect();
    assert_eq!(calls.iter().filter(|call| call.refusal().is_none()).count(), 2 * 4096);
}
