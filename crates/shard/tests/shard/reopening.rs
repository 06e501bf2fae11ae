//! Tests of in-place recovery after a fault: other partitions are unaffected, and no request is
//! lost.

use std::time::Duration;

use crate::common::*;
use corelog_io::sim::{Fault, FaultId, Sim, errno};
use corelog_io::{Clock, IoOp};
use corelog_shard::{AppendError, Client, ClientLimits, ControlError, Shards, Unavailable};
use corelog_storage::Ack;

/// Opens two partitions that hold the messages `0` and `1`, and poisons the first with a write
/// error.
async fn setup_with_one_poisoned_partition(sim: &Sim) -> (Shards, Client) {
    let shards = start_with_partitions(sim, 1, 2).await;
    let client = shards.client(&ClientLimits::default());
    for partition in 0..2 {
        client.append(id(partition), batch([0, 1]), Ack::Durable).await.unwrap();
    }
    sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Write).on("/2-0/").on(".log"));
    append_and_expect_poisoned(&client).await;
    (shards, client)
}

async fn append_and_expect_poisoned(client: &Client) {
    let refused = client.append(id(0), batch([2]), Ack::Written).await;
    let Err(AppendError::Storage(corelog_storage::AppendError::Poisoned(_))) = refused else {
        panic!("{refused:?}")
    };
}

fn stall_writes(sim: &Sim) -> FaultId {
    sim.disk().inject(Fault::stall().of(IoOp::Write).on("/2-0/"))
}

#[test]
fn a_reopened_partition_accepts_appends_and_does_not_delay_others() {
    let sim = Sim::new(1);
    sim.run(async {
        let (shards, client) = setup_with_one_poisoned_partition(&sim).await;
        // Slow down recovery. Requests that arrive meanwhile must wait for it, in order.
        let slow = Fault::delay(Duration::from_secs(5)).of(IoOp::Read).on("/2-0/").for_ever();
        let slow = sim.disk().inject(slow);
        let before = sim.clock().elapsed();
        let reopening = shards.reopen(id(0));
        sim.clock().sleep(Duration::from_secs(1)).await;
        let waiting: Vec<_> =
            (10..13).map(|n| client.append(id(0), batch([n]), Ack::Durable)).collect();
        let poll = client.poll(id(0), query_from(0));
        client.append(id(1), batch([2]), Ack::Durable).await.unwrap();
        assert_eq!(stored(&client, id(1)).await, [0, 1, 2]);
        assert!(
            sim.clock().elapsed() - before < Duration::from_secs(2),
            "partition 1 is not delayed"
        );
        let report = reopening.await.unwrap();
        sim.disk().lift(slow);
        assert_eq!(report.damage, []);
        let end = poll.await.unwrap().next_offset();
        assert!(end >= 2, "what was written is served");
        for (call, n) in waiting.into_iter().zip(0..) {
            assert_eq!(call.await.unwrap().base_offset, appended_end_offset(&client).await - 3 + n);
        }
        close_shards(&shards).await;
        assert_eq!(sim.disk().open_files(), 0);
    });
}

async fn appended_end_offset(client: &Client) -> u64 {
    client.watermarks(id(0)).await.unwrap().appended()
}

#[test]
fn a_poisoned_partition_serves_polls_while_its_reopen_waits_for_pending_io() {
    run_with_partitions(2, 1, 1, async |sim, shards, client| {
        client.append(id(0), batch([0, 1]), Ack::Durable).await.unwrap();
        let stall = stall_writes(sim);
        let stuck = client.append(id(0), batch([2]), Ack::Written);
        sim.clock().sleep(Duration::from_millis(1)).await;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Allocate).on("/2-0/"));
        // The batch exceeds the preallocated space, so it triggers the failing allocation.
        let big: Vec<_> = (3..40_000).collect();
        let big = client.append(id(0), batch(big), Ack::Written);
        assert!(big.await.is_err() && stuck.await.is_err());
        let reopening = shards.reopen(id(0));
        sim.clock().sleep(Duration::from_secs(60)).await;
        assert_eq!(stored(&client, id(0)).await, [0, 1]);
        assert!(client.append(id(0), batch([5]), Ack::Appended).await.is_err());
        for refused in [shards.reopen(id(0)).await.err(), shards.close(id(0)).await.err()] {
            assert!(matches!(refused, Some(ControlError::InUse(_))), "{refused:?}");
        }
        sim.disk().lift(stall);
        reopening.await.unwrap();
        client.append(id(0), batch([6]), Ack::Durable).await.unwrap();
        sim.disk().lift_all();
        close_shards(&shards).await;
    });
}

#[test]
fn reopening_a_healthy_or_unknown_partition_is_refused() {
    run_with_partitions(3, 1, 1, async |_sim, shards, client| {
        assert!(matches!(shards.reopen(id(0)).await, Err(ControlError::NotPoisoned(_))));
        client.append(id(0), batch([1]), Ack::Durable).await.unwrap();
        let unknown = shards.reopen(id(9)).await;
        let Err(ControlError::Unavailable(Unavailable::UnknownPartition(_))) = unknown else {
            panic!("{unknown:?}")
        };
        close_shards(&shards).await;
    });
}

#[test]
fn a_failed_recovery_is_reported_until_an_open_succeeds() {
    let sim = Sim::new(4);
    sim.run(async {
        let (shards, client) = setup_with_one_poisoned_partition(&sim).await;
        let fault = sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::List).for_ever());
        for _ in 0..2 {
            let failed = shards.reopen(id(0)).await;
            let Err(ControlError::Unavailable(Unavailable::PartitionFailed(why))) = failed else {
                panic!("{failed:?}")
            };
            assert!(why.to_string().contains("cannot list directory /2-0"), "{why}");
        }
        assert!(matches!(
            client.poll(id(0), query_from(0)).await,
            Err(corelog_shard::PollError::PartitionFailed(_))
        ));
        sim.disk().lift(fault);
        open(&shards, id(0)).await.unwrap();
        assert_eq!(stored(&client, id(0)).await[..2], [0, 1]);
        close_shards(&shards).await;
    });
}

/// I/O that hangs delays only its own request and the end of the shutdown. The other partitions are
/// still closed cleanly.
#[test]
fn hung_io_does_not_keep_other_partitions_from_closing() {
    run_with_partitions(5, 1, 12, async |sim, shards, client| {
        for partition in 0..12 {
            client.append(id(partition), batch([7]), Ack::Written).await.unwrap();
        }
        let write = stall_writes(sim);
        let stuck = client.append(id(0), batch([8]), Ack::Written);
        let stalled_open = sim.disk().inject(Fault::stall().of(IoOp::Open).on("/2-99/"));
        let opening = open(&shards, id(99));
        sim.clock().sleep(Duration::from_millis(1)).await;
        let end = shards.close_all(0);
        sim.clock().sleep(Duration::from_secs(10)).await;
        let is_truncated = |partition: u32| {
            let path = location_of(id(partition)).dir.join(format!("{:020}.log", 0));
            !sim.disk().contents(path).unwrap().len().is_multiple_of(4096)
        };
        assert!((1..12).all(is_truncated), "all others are closed cleanly");
        assert!(!is_truncated(0));
        sim.disk().lift(write);
        sim.disk().lift(stalled_open);
        stuck.await.unwrap();
        let _ = opening.await;
        let report = end.await.unwrap();
        assert_eq!((report.closed, report.failed.len()), (13, 0), "{report:?}");
        assert_eq!(sim.disk().open_files(), 0);
    });
}

#[test]
fn statistics_show_the_fault_until_a_recovery_attempt_succeeds() {
    let sim = Sim::new(1);
    sim.run(async {
        let (shards, _client) = setup_with_one_poisoned_partition(&sim).await;
        let faults = async || {
            let stats = shards.stats(0).await.unwrap();
            let listed = stats.partitions.iter().filter(|(_, it)| it.poisoned).count();
            (listed, stats.poisoned, stats.failed.len())
        };
        sim.disk().inject(Fault::delay(Duration::from_secs(5)).of(IoOp::List).for_ever());
        sim.disk().inject(Fault::fail(errno::EMFILE).of(IoOp::Open).on("/2-0/").for_ever());
        let reopening = shards.reopen(id(0));
        sim.clock().sleep(Duration::from_secs(1)).await;
        assert_eq!(faults().await, (1, 1, 0));
        reopening.await.unwrap_err();
        let opening = shards.open(id(0), location_of(id(0)), Default::default());
        assert_eq!(faults().await, (0, 0, 1));
        sim.disk().lift_all();
        opening.await.unwrap();
        assert_eq!(faults().await, (0, 0, 0));
    });
}
