//! Opening one directory with each runtime in turn, and choosing a runtime when io_uring is denied.

use corelog::machine::Runtime;
use corelog::{Ack, PartitionId};

use crate::support::*;

/// Each runtime serves the other runtimes' data byte for byte, appends to it and closes it. The
/// engine reports which runtime it uses.
#[test]
fn all_runtimes_can_open_the_same_directory_in_turn() {
    let dir = fresh_dir("both_runtimes");
    let ids: Vec<_> = (0..4).map(|partition| PartitionId::new(0, 0, partition)).collect();
    let mut sent: Vec<Vec<SentBatch>> = vec![Vec::new(); ids.len()];
    let turns = [Runtime::Glommio, Runtime::Ring, Runtime::Glommio, Runtime::Epoll, Runtime::Ring];
    for (turn, runtime) in (0..).zip(turns) {
        let engine = builder(&dir, 2).runtime(runtime).open().expect("whoever had it closed it");
        assert_eq!(engine.opened().runtime, runtime);
        assert!(engine.opened().not_clean.is_empty(), "{:?}", engine.opened());
        let client = engine.client();
        assert_eq!(client.stats().wait().expect("it is open").runtime, runtime);
        if turn == 0 {
            // Small segments, so that every runtime rolls some.
            create_topic(&client, small_partitions(ids.len() as u32));
        }
        for (id, sent) in ids.iter().zip(&mut sent) {
            assert_same_batches(*id, sent, &poll_to_end(&client, *id, 0, 300_000));
            for number in 0..30 {
                // Batch sizes range from less than one block to many blocks.
                let bytes =
                    tagged_batch(turn * 1_000 + number, 1 + number as u32 % 5, 100 << (number % 9));
                let ack = [Ack::Appended, Ack::Written, Ack::Durable][number as usize % 3];
                sent.push(send_batch(&client, *id, bytes, ack));
            }
            // This reads both from the tail buffer and from files.
            assert_same_batches(*id, sent, &poll_to_end(&client, *id, 0, 300_000));
        }
        engine.close_blocking().expect("nothing is wrong");
    }
}

#[test]
fn if_io_uring_is_denied_only_automatic_runtime_selection_falls_back_to_epoll() {
    for errno in [libc::EPERM, libc::ENOSYS] {
        let dir = fresh_dir(&format!("denied_{errno}"));
        corelog_testkit::without_io_uring(errno, || {
            for runtime in Runtime::ALL {
                let error = builder(&dir, 1).runtime(runtime).open().map(drop).unwrap_err();
                assert!(error.to_string().contains("select the epoll runtime"), "{error}");
            }
            let engine = builder(&dir, 1).runtime(Runtime::best_available()).open().unwrap();
            assert_eq!(engine.opened().runtime, Runtime::Epoll);
            assert!(Runtime::Epoll.fallback_notice().unwrap().contains("allow io_uring_setup"));
            assert_eq!(Runtime::Ring.fallback_notice(), None);
            engine.close_blocking().unwrap();
        });
    }
}

#[test]
fn shard_code_that_uses_glommio_is_told_to_name_that_runtime() {
    let dir = fresh_dir("runtimes_default");
    let engine = corelog::Engine::builder(dir).shards(1).open().unwrap();
    assert_eq!(engine.opened().runtime, Runtime::Ring);
    let job = engine.run_on_shard(0, |_| glommio::spawn_local(async {}));
    let error = futures_lite::future::block_on(job).unwrap_err().to_string();
    assert!(error.contains("runtime(Runtime::Glommio)"), "{error}");
}
