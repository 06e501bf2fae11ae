//! A poll's result depends only on its start position, not on earlier polls. This also holds at the
//! end of the log, after reopening, and during segment rolls.

use crate::common::*;

#[test]
fn repeated_polls_return_the_same_bytes_in_any_order() {
    for cache_bytes in [0, 1 << 20, 32 << 20] {
        let sim = Sim::new(1);
        let model = write_closed_log(&sim, small_segment_config(), &[9_000; 300]);
        sim.run(async {
            let limits = SharedLimits { cache_bytes, ..SharedLimits::default() };
            let log = open_limited(sim.platform(), small_segment_config(), limits).await;
            // The pairs of offsets are in the same segment or in different ones, ascending or
            // descending, and adjacent or far apart.
            for (a, b) in [(5, 6), (6, 5), (5, 200), (200, 5), (0, 299), (299, 0), (110, 112)] {
                let mut first: Option<[PollResult; 2]> = None;
                for _ in 0..3 {
                    let mut got = Vec::new();
                    for offset in [a, b] {
                        let one = poll(&log, From::Offset(offset), 2, 1 << 20).await.unwrap();
                        let (bytes, appended) = &model.batches[offset as usize];
                        assert_same_batch(&one.batches()[0], bytes, *appended);
                        let again = poll(&log, From::Offset(offset), 2, 1 << 20).await.unwrap();
                        assert_eq!(one, again, "twice at {offset}");
                        got.push(one);
                    }
                    let got: [PollResult; 2] = got.try_into().unwrap();
                    assert_eq!(first.get_or_insert_with(|| got.clone()), &got, "{a} and {b}");
                }
            }
        });
    }
}

/// A reader that continues where it stopped gets every offset exactly once after reopening, even if
/// the last batch is only in memory. The log ends on and around block and segment boundaries.
#[test]
fn a_reader_gets_every_offset_exactly_once_after_reopening() {
    // Headers take 304 bytes, so these batches end one byte before, on, and one byte after each
    // boundary.
    let edges = [4096_usize, 8192, 1 << 20];
    let lengths = edges.iter().flat_map(|edge| [edge - 305, edge - 304, edge - 303]);
    for (round, length) in lengths.enumerate() {
        for killed in [false, true] {
            for is_concurrent in [false, true] {
                let sim = Sim::new(round as u64);
                let mut model = match killed {
                    true => append_batches_and_kill(&sim, small_segment_config(), &[length]),
                    false => write_closed_log(&sim, small_segment_config(), &[length]),
                };
                sim.run(async {
                    let config = LogConfig {
                        flush_after: Duration::from_secs(60),
                        ..small_segment_config()
                    };
                    let log = open(sim.platform(), config).await;
                    let count = if is_concurrent { 50 } else { 1 };
                    let appending = log.clone();
                    let clock = sim.clock().clone();
                    sim.platform().spawn().spawn(async move {
                        for tag in 0..count {
                            let ack = if tag % 9 == 8 { Ack::Durable } else { Ack::Appended };
                            append_and_flush(&appending, &batch(tag, &[3_000, 10]), ack).await;
                            clock.sleep(Duration::from_micros(tag * 17 % 300)).await;
                        }
                    });
                    let mut next = 0;
                    while next < 1 + 2 * count {
                        let got = poll(&log, From::Offset(next), 3, 1 << 20).await.unwrap();
                        if got.message_count == 0 {
                            assert_eq!(got.next_offset, next, "nothing is jumped over");
                            log.changed().await;
                            continue;
                        }
                        assert_eq!(got.batches()[0].first_offset(), next, "none is left out");
                        next += u64::from(got.message_count);
                        assert_eq!(got.next_offset, next, "and none comes twice");
                    }
                    let is_unwritten = log.watermarks().written() == 1;
                    assert!(killed || is_concurrent || is_unwritten, "in memory only");
                    let first = model.batches.remove(0);
                    let got = poll_one(&log, From::First).await;
                    assert_same_batch(&got.batches()[0], &first.0, first.1);
                });
            }
        }
    }
}

/// Polls at and just before the end of the log, at least a thousand times, while segments roll
/// continuously.
#[test]
fn polls_find_the_end_of_the_log_during_segment_rolls() {
    simulate(3, async |sim| {
        let log = open_uncached(sim.platform(), small_segment_config()).await;
        let first = append_and_flush(&log, &batch(0, &[1 << 20]), Ack::Appended).await;
        assert_eq!(first.base_offset, 0);
        let appending = log.clone();
        let appended = spawn_task(sim, async move {
            append_batches(&appending, 1..120, &[500_000, 500_000], Ack::Written).await;
        });
        let mut rounds = 0;
        let mut rng = Rng::new(3);
        while appended.borrow().is_none() || rounds < 1_000 {
            let end = log.readable_end();
            let got = poll(&log, From::Last(1), 9, 1).await.unwrap();
            assert!(got.message_count > 0 && got.next_offset > end - 1, "{end}");
            let count = rng.between(1, 9) as u32;
            let got = poll_one(&log, From::Last(count)).await;
            let at = got.next_offset - u64::from(got.message_count);
            assert!(at + u64::from(count) >= end || at == 0, "{count} before {end}: {at}");
            let end = log.readable_end();
            let got = poll(&log, From::Offset(end), 9, 1).await.unwrap();
            assert!(got.message_count == 0 || got.next_offset > end);
            assert!(got.message_count > 0 || got.next_offset == end, "the next offset is the end");
            sim.clock().sleep(Duration::from_micros(rng.below(2_000))).await;
            rounds += 1;
        }
        assert!(log.stats().segments > 50);
    });
}

/// The very first append to a partition fails. Later appends must still get the right offsets and
/// be readable.
#[test]
fn a_failed_first_append_does_not_affect_later_appends() {
    for (code, op) in [(errno::ENOSPC, IoOp::Allocate), (errno::EIO, IoOp::Write)] {
        for killed in [false, true] {
            let sim = Sim::new(4);
            let mut model = LogModel::default();
            sim.run(async {
                let log = open(sim.platform(), small_segment_config()).await;
                sim.disk().inject(Fault::fail(code).of(op).on(".log"));
                let failed = append(&log, &batch(1, &[3 << 20]), Ack::Durable);
                let _ = log.flush(Ack::Durable).await;
                let error = failed.get().unwrap().unwrap_err();
                let poisoned = matches!(error, AppendError::Poisoned(_));
                assert_eq!(poisoned, op == IoOp::Write, "{error}");
                let log = match poisoned {
                    true => log.reopen().await.unwrap().0,
                    false => log,
                };
                // The batch must be stored even though nobody waits for its reply.
                drop(append(&log, &batch(2, &[50]), Ack::Durable));
                let appended = model.append(&log, batch(3, &[60]), Ack::Durable).await;
                assert_eq!(appended.base_offset, 1, "after the append whose reply was dropped");
                if !killed {
                    log.close().await.unwrap();
                }
            });
            sim.disk().process_kill(4);
            sim.run(async {
                let (log, report) = try_open(sim.platform(), small_segment_config()).await.unwrap();
                assert_eq!(report.damage, []);
                let got = poll(&log, From::First, 9, 1 << 20).await.unwrap();
                assert_eq!((got.message_count, got.batches()[0].first_offset()), (2, 0));
                model.assert_matches(&log, &mut Rng::new(4)).await;
            });
        }
    }
}
