//! A shard queues its reads and limits how many are in flight.

use std::cell::Cell;
use std::rc::Rc;

use crate::common::*;

/// Opens `count` logs with `batches` batches of 100 KB each, none of them cached.
async fn create_uncached_logs(
    sim: &Sim,
    count: u64,
    batches: u64,
) -> (Shared<SimPlatform>, Vec<Log>) {
    let shared = default_shared(sim);
    let bytes = batch(1, &[1000; 100]);
    let logs =
        super::open_uncached_logs(&shared, count, &LogConfig::default(), &bytes, batches).await;
    (shared, logs)
}

/// Spawns a task per log that reads it to its end in polls of 2 MiB. Returns a counter of the tasks
/// that have finished.
fn spawn_readers(sim: &Sim, logs: &[Log]) -> Rc<Cell<usize>> {
    let finished = Rc::new(Cell::new(0));
    for log in logs {
        let log = log.clone();
        let finished = Rc::clone(&finished);
        sim.platform().spawn().spawn(async move {
            let mut next = 0;
            while next < log.readable_end() {
                let polled = log.poll(query(From::Offset(next), u32::MAX, 2 << 20)).await;
                next = polled.unwrap().next_offset;
            }
            finished.update(|count| count + 1);
        });
    }
    finished
}

#[test]
fn many_readers_with_large_polls_get_large_reads() {
    simulate(1, async |sim| {
        let (shared, logs) = create_uncached_logs(sim, 64, 60).await;
        let finished = spawn_readers(sim, &logs);
        sim.clock().sleep(Duration::from_secs(60)).await;
        assert_eq!(finished.get(), 64);
        let counts = shared.counts();
        assert!(counts.disk_read_bytes <= counts.polled_bytes * 5 / 4, "{counts:?}");
        assert!(counts.disk_read_bytes / counts.disk_reads >= 400_000, "{counts:?}");
    });
}

#[test]
fn while_reads_queue_a_large_poll_needs_about_one_read() {
    let sim = Sim::new(1);
    sim.disk().set_delay_us(200..=200);
    sim.run(async {
        let (shared, logs) = create_uncached_logs(&sim, 32, 76).await;
        let finished = spawn_readers(&sim, &logs);
        sim.clock().sleep(Duration::from_secs(60)).await;
        assert_eq!(finished.get(), 32);
        let counts = shared.counts();
        let polls = 32 * 4;
        assert!(counts.disk_read_bytes <= counts.polled_bytes * 11 / 10, "{counts:?}");
        assert!(counts.disk_reads <= polls * 3 / 2, "{counts:?}");
    });
}

#[test]
fn reads_that_hang_do_not_block_other_partitions() {
    simulate(2, async |sim| {
        let (_, logs) = create_uncached_logs(sim, 2, 100).await;
        let hang = Fault::stall().of(IoOp::Read).on("/0/00000000000000000000.log").for_ever();
        let hang = sim.disk().inject(hang);
        let log = logs[0].clone();
        let stuck = spawn_task(sim, async move {
            log.poll(query(From::First, u32::MAX, 8 << 20)).await.is_ok()
        });
        sim.clock().sleep(Duration::from_millis(10)).await;
        let finished = spawn_readers(sim, &logs[1..]);
        sim.clock().sleep(Duration::from_secs(5)).await;
        assert_eq!((finished.get(), stuck.take()), (1, None));
        sim.disk().lift(hang);
        sim.clock().sleep(Duration::from_secs(5)).await;
        assert_eq!(stuck.take(), Some(true));
    });
}

#[test]
fn reads_in_flight_are_limited_and_the_limit_is_lower_during_a_write() {
    let started = |is_writing: bool| {
        simulate(3, async |sim| {
            let (_, logs) = create_uncached_logs(sim, 16, 20).await;
            sim.clock().sleep(Duration::from_secs(1)).await;
            let slow = |op| Fault::delay(Duration::from_secs(1)).of(op).on(".log").for_ever();
            sim.disk().inject(slow(IoOp::Read));
            sim.disk().inject(slow(IoOp::Write));
            if is_writing {
                append(&logs[0], &batch(2, &[100]), Ack::Written);
                sim.clock().sleep(Duration::from_millis(100)).await;
            }
            let before = sim.disk().count(IoOp::Read);
            spawn_readers(sim, &logs[1..]);
            sim.clock().sleep(Duration::from_millis(40)).await;
            sim.disk().count(IoOp::Read) - before
        })
    };
    let idle = started(false);
    let writing = started(true);
    assert!((4..=8).contains(&idle) && (1..=2).contains(&writing), "{idle}, {writing}");
}
