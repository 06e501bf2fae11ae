//! Polls with a limit on the size of a batch.

use crate::common::*;
use corelog_storage::PollQuery;

#[test]
fn polling_an_oversized_batch_fails_with_its_length_and_commits_no_consumer_offset() {
    for (payload, is_cold) in [(50_000, false), (50_000, true), (40 << 20, true)] {
        let sim = Sim::new(1);
        let long = batch(2, &[payload]);
        sim.run(async {
            let shared = default_shared(&sim);
            let open = || Log::open(shared.clone(), default_location(), LogConfig::default());
            let mut log = open().await.unwrap().0;
            for bytes in [&batch(1, &[10]), &long] {
                append_and_flush(&log, bytes, Ack::Written).await;
            }
            if is_cold {
                log.close().await.unwrap();
                log = open().await.unwrap().0;
            }
            let next = PollQuery {
                commit: Some(consumer(1)),
                ..query(From::Next(consumer(1)), 9, usize::MAX)
            };
            let before = shared.counts().disk_read_bytes;
            assert_eq!(log.poll_within(next, long.len() - 1).await.unwrap().messages, 1);
            assert!(log.poll_memory_within(next, long.len() - 1).is_none());
            let error = log.poll_within(next, long.len() - 1).await.map(drop).unwrap_err();
            assert!(matches!(error, PollError::BatchTooLong(len) if len == long.len()), "{error}");
            assert!(shared.counts().disk_read_bytes - before < 20 << 20);
            assert_eq!(log.poll_within(next, long.len()).await.unwrap().first_offset, Some(1));
        });
    }
}
