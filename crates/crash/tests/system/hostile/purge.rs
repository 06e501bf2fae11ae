//! A purge that fails must return an error, and the purged data must not reappear.

use std::time::Duration;

use corelog::consumers::ConsumerKey;
use corelog::{Ack, Client, PartitionId, Poll};
use corelog_crash::batch_generator::{BatchGenerator, BatchKey};
use corelog_crash::hostile::{FaultResponse, Op, Rule};

use super::support::{builder, create_topics, untriggered_fault_rules};
use crate::mounted_disk::mount_disk;

/// A purge fails if its directory operations fail. The old messages and stored offsets must stay
/// invisible from then on, also after a restart.
#[test]
fn a_failed_purge_returns_an_error_and_old_data_does_not_reappear() {
    for op in [Op::SyncDir, Op::Rename, Op::MakeDir] {
        let mounted = mount_disk();
        let _watch =
            mounted.disk.start_watchdog(Duration::from_secs(100), format!("a purge, {op:?} fails"));
        let engine = builder(&mounted.mount_point).open().expect("a healthy disk");
        let client = engine.client();
        create_topics(&client);
        let id = PartitionId::new(0, 0, 0);
        let consumer = ConsumerKey::group(7);
        let generator = BatchGenerator::new(7);
        let append = |client: &Client, nth| {
            let batch = generator.batch(id, BatchKey::new(0, 0, nth));
            client.append(id, batch, Ack::Durable).wait()
        };
        let offsets: Vec<_> =
            (0..20).map(|nth| append(&client, nth).expect("it fits").base_offset).collect();
        let offset = offsets[19];
        client.store_offset(id, consumer, offset, Ack::Durable).wait().expect("it is there");
        mounted.disk.inject_faults(&[Rule::for_any_file(op, FaultResponse::Errno(libc::EIO))]);
        let failed = client.catalog().purge_topic(0, 0).wait();
        let text = failed.expect_err("a directory operation fails").to_string();
        assert!(
            text.contains("Input/output error") && text.contains("partition 0"),
            "{op:?}: {text}"
        );
        let assert_purged = |client: &Client, what: &str| {
            let stored = client.offset(id, consumer).wait();
            assert!(!matches!(stored, Ok(Some(_))), "{op:?}, {what}: {stored:?}");
            let served = client.poll(id, Poll::next(consumer)).wait();
            assert!(served.is_err() || served.is_ok_and(|got| got.is_empty()), "{op:?}, {what}");
        };
        assert_purged(&client, "in trouble");
        assert_eq!(untriggered_fault_rules(&mounted.disk), []);
        mounted.disk.clear_faults();
        assert_purged(&client, "behind it");
        engine.close_blocking().expect("the engine closes cleanly");
        for round in 0..2 {
            let engine = builder(&mounted.mount_point).open().expect("a healthy disk");
            let client = engine.client();
            if round == 0 {
                assert_purged(&client, "opened again");
                assert_eq!(append(&client, 90).expect("it is open").base_offset, 0, "{op:?}");
            }
            let served = client.poll(id, Poll::next(consumer)).wait().expect("it is open");
            assert_eq!(served.first_offset(), Some(0), "{op:?}: no message is skipped");
            engine.close_blocking().expect("nothing is wrong");
        }
    }
}
