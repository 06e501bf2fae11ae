//! Checks that long polls that time out or are cancelled leak nothing. This test has its own
//! process, because it measures resident memory.

use std::time::Duration;

use crate::common::*;
use corelog_io::Clock;
use corelog_storage::PollQuery;
use corelog_testkit::process::isolate_test_and_check_is_child;

const POLLS_PER_ROUND: u32 = 500;
const ROUNDS: u32 = 800;

/// Resident memory of this process, KiB.
fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches("kB").trim().parse().unwrap()
}

#[test]
fn expired_and_cancelled_long_polls_leak_no_memory_or_tasks() {
    if !isolate_test_and_check_is_child(
        "waits_churn::expired_and_cancelled_long_polls_leak_no_memory_or_tasks",
    ) {
        return;
    }
    run_with_partitions(1, 1, 10, async |sim, shards, client| {
        let mut baseline_kib = 0;
        for round in 0..ROUNDS {
            let max_wait = match round % 2 {
                0 => Duration::from_millis(1),
                _ => Duration::from_secs(3600),
            };
            let query = PollQuery { max_wait, ..query_from(0) };
            let calls: Vec<_> =
                (0..POLLS_PER_ROUND).map(|n| client.poll(id(n % 10), query)).collect();
            if round % 2 == 0 {
                for call in calls {
                    assert!(call.await.unwrap().is_empty(), "the poll timed out");
                }
            } else {
                // Alternate between cancelling polls that are already waiting and polls that have
                // not reached their partition.
                if round % 4 == 1 {
                    sim.clock().sleep(Duration::from_millis(2)).await;
                }
                drop(calls);
                sim.clock().sleep(Duration::from_millis(2)).await;
            }
            if round == ROUNDS / 4 {
                baseline_kib = resident_kib();
            }
        }
        let stats = shards.stats(0).await.unwrap();
        assert_eq!((stats.polls_in_flight, stats.tasks, client.in_flight()), (0, 0, (0, 0)));
        let grown = resident_kib().saturating_sub(baseline_kib);
        // A leak of 16 bytes per poll would amount to 4.6 MiB.
        assert!(
            grown < 3 << 10,
            "{grown} KiB more after {} polls",
            POLLS_PER_ROUND * ROUNDS / 4 * 3
        );
        close_shards(&shards).await;
    });
}
