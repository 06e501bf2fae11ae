//! Failed reads. An I/O error is never reported as "no such offset" or "end of log".

use crate::common::*;

/// Opens a log and fills several segments with batches of one message each.
async fn uncached_multi_segment_log(sim: &Sim) -> (Log, LogModel) {
    // Disable caching, so that every poll reads from the disk.
    let limits = SharedLimits {
        cache_bytes: 0,
        open_files: 1,
        loaded_indexes: 1,
        ..SharedLimits::default()
    };
    let log = open_limited(sim.platform(), dense_index_config(), limits).await;
    let model = append_batches(&log, 0..45, &[70_000], Ack::Written).await;
    (log, model)
}

/// Runs every kind of poll with all reads, or all opens, failing from the n-th on. The poll returns
/// either the right bytes or the error.
#[test]
fn a_poll_returns_correct_data_or_the_error_when_any_operation_fails() {
    simulate(1, async |sim| {
        let (log, model) = uncached_multi_segment_log(sim).await;
        let at = |i: usize| model.batches[i].1;
        let near = at(3);
        let far = at(20);
        let queries = [
            (From::First, 0),
            (From::Offset(near.base_offset), 3),
            (From::Offset(far.base_offset), 20),
            (From::Offset(at(44).base_offset), 44),
            (From::Last(40), 5),
            (From::Timestamp(0), 0),
            (From::Timestamp(near.base_timestamp), 3),
            (From::Timestamp(far.base_timestamp - 1), 20),
            (From::Timestamp(at(44).base_timestamp), 44),
        ];
        let mut failed = 0;
        for (code, op) in
            [(errno::EIO, IoOp::Read), (errno::EIO, IoOp::Open), (errno::EMFILE, IoOp::Open)]
        {
            for (from, expected) in queries {
                for nth in 1.. {
                    let fault = Fault::fail(code).of(op).from_nth(nth).for_ever();
                    let (was_hit, result) = with_fault(sim, fault, poll(&log, from, 1, 1)).await;
                    match result {
                        Ok(got) => {
                            assert_eq!(got.message_count, 1, "{from:?}: {op:?} {nth}");
                            let (bytes, appended) = &model.batches[expected];
                            assert_same_batch(&got.batches()[0], bytes, *appended);
                        }
                        Err(PollError::Io(error) | PollError::Unreadable { error, .. }) => {
                            assert!(was_hit && error.op == op, "{from:?}: {error}");
                            assert!(error.source.raw_os_error() == Some(code));
                            failed += 1;
                        }
                        Err(error) => panic!("{from:?}: {op:?} {nth}: {error}"),
                    }
                    if !was_hit {
                        break;
                    }
                }
            }
        }
        assert!(failed > 40, "{failed}");
        model.assert_matches(&log, &mut Rng::new(1)).await;
    });
}

#[test]
fn an_unreadable_disk_still_accepts_appends_and_serves_from_memory() {
    simulate(2, async |sim| {
        let log = open(sim.platform(), LogConfig::default()).await;
        sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Read).for_ever());
        let model = append_batches(&log, 0..20, &[10_000], Ack::Durable).await;
        model.assert_matches(&log, &mut Rng::new(1)).await;
        assert!(log.fault().is_none(), "a failed read harms nothing");
    });
}

/// A flipped bit gives `Corrupt` and a failed read gives `Unreadable`, whether or not the index is
/// readable.
#[test]
fn corruption_and_io_errors_are_reported_as_different_errors() {
    simulate(3, async |sim| {
        let (log, model) = uncached_multi_segment_log(sim).await;
        let Appended { base_offset, .. } = model.batches[5].1;
        let at: u64 = model.batches[..5].iter().map(|(bytes, _)| bytes.len() as u64).sum();
        sim.disk().flip_bit(log_file(0), at + 1000, 3).unwrap();
        for unreadable_index in [false, true] {
            if unreadable_index {
                fail_all(sim, errno::EIO, IoOp::Read, ".index");
                fail_all(sim, errno::EMFILE, IoOp::Open, ".index");
            }
            // Load another segment's index, which evicts this one from the only cache slot.
            poll_one(&log, From::Offset(30)).await;
            let error = poll(&log, From::Offset(base_offset), 1, 1).await.unwrap_err();
            let PollError::Corrupt { segment: 0, position, resume_offset, .. } = error else {
                panic!("{error}")
            };
            assert_eq!(position, at);
            let resume = resume_offset.expect("more follows");
            assert!(resume > base_offset);
            let got = poll_one(&log, From::Offset(resume)).await;
            assert_eq!(got.batches()[0].header().base_offset, resume);
            let fault = fail_all(sim, errno::EIO, IoOp::Read, ".log");
            let error = poll(&log, From::Offset(base_offset), 1, 1).await.unwrap_err();
            assert!(matches!(error, PollError::Unreadable { .. }), "{error}");
            sim.disk().lift(fault);
        }
    });
}
