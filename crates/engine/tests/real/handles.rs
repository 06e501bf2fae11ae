//! Handles: appends, readers, partitions and named consumers.

use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use corelog::error::{AppendError, ChangeError, TopicError};
use corelog::{
    Ack, Consumer, Engine, HeaderValue, Message, Pending, Reader, ReaderStream, Topic, TopicConfig,
};
use corelog_testkit::wait::until;
use futures_lite::future::{block_on, poll_once};

use crate::support::*;

pub(crate) fn open_orders(name: &str) -> (Engine, Topic) {
    open_orders_with(builder(&fresh_dir(name), 2))
}

pub(crate) fn open_orders_with(builder: corelog::EngineBuilder) -> (Engine, Topic) {
    let engine = builder.open().unwrap();
    let orders = engine.topic("shop", "orders").unwrap();
    (engine, orders)
}

pub(crate) fn create_carts(engine: &Engine, partitions: u32) -> Topic {
    let config = default_partitions(partitions);
    engine.topic_with("shop", "carts", config).wait().unwrap()
}

/// Appends `count` messages as one batch.
pub(crate) fn append_numbers(topic: &Topic, count: u64) {
    topic.append_all((0..count).map(|number| number.to_string())).wait().unwrap();
}

pub(crate) fn offsets(reader: impl Iterator<Item = corelog::Result<corelog::Record>>) -> Vec<u64> {
    reader.map(|record| record.unwrap().offset()).collect()
}

fn is_deleted<T>(result: corelog::Result<T>) -> bool {
    result.is_err_and(|error| matches!(error.downcast_ref(), Some(TopicError::Deleted { .. })))
}

#[test]
fn appends_are_durable_unless_the_handle_has_another_level() {
    fn assert_shareable<T: Clone + Send + Sync + 'static>() {}
    fn assert_send<T: Send + Unpin + 'static>() {}
    let _ = [assert_shareable::<Topic>, assert_shareable::<Consumer>];
    let _ = [assert_send::<Pending<u64>>, assert_send::<Reader>, assert_send::<ReaderStream>];

    let (engine, orders) =
        open_orders_with(builder(&fresh_dir("handle_appends"), 1).sync_interval(None));
    let client = engine.client();
    let durable = || client.watermarks(orders.id().unwrap()).wait().unwrap().durable();
    assert_eq!(orders.append(b"a").wait().unwrap(), 0);
    assert_eq!(block_on(orders.append_all(["b", "c"])).unwrap(), 1..3);
    assert_eq!(durable(), 3);
    orders.with_ack(Ack::Written).append(Message::new(b"d").id(7)).wait().unwrap();
    assert_eq!(durable(), 3);
    orders.flush().wait().unwrap();
    assert_eq!(durable(), 4);
    let read = orders.read(..).map(|it| it.map(|it| (it.payload()[0], it.id())).unwrap());
    assert_eq!(Vec::from_iter(read), [(b'a', 0), (b'b', 0), (b'c', 0), (b'd', 7)]);
}

#[test]
fn a_header_is_found_by_its_key() {
    let (_engine, orders) = open_orders("handle_header_lookup");
    let headers = [("kind", HeaderValue::String("job")), ("try", HeaderValue::Uint8(2))];
    orders.append(Message::new(b"").headers(&headers)).wait().unwrap();
    let record = orders.read(..).next().unwrap().unwrap();
    assert_eq!(["try", "none"].map(|key| record.header(key)), [Some(HeaderValue::Uint8(2)), None]);
}

#[test]
fn a_refused_header_is_named_and_nothing_is_stored() {
    let (_engine, orders) = open_orders("handle_header");
    let headers = [("trace", HeaderValue::String(""))];
    let messages = [Message::new(b"a"), Message::new(b"b").headers(&headers)];
    let error = orders.append_all(messages).wait().unwrap_err();
    assert!(error.to_string().contains("header \"trace\""), "{error}");
    assert_eq!(orders.offsets().wait().unwrap(), 0..0);
}

#[test]
fn a_reader_returns_exactly_its_range_as_of_its_creation() {
    let (_engine, orders) = open_orders("handle_ranges");
    assert_eq!(offsets(orders.read(..)), []);
    append_numbers(&orders, 4);
    append_numbers(&orders, 4);
    let second_batch = orders.read(4..).next().unwrap().unwrap().timestamp();
    let since = |us| orders.read_since(UNIX_EPOCH + Duration::from_micros(us));
    let readers = [
        (orders.read(..), 0..8),
        (orders.read(2..6), 2..6),
        (orders.read(..=2), 0..3),
        (orders.read(6..100), 6..8),
        (orders.read(3..3), 0..0),
        (orders.read(9..), 0..0),
        (orders.read(u64::MAX..), 0..0),
        (orders.read_last(3), 5..8),
        (orders.read_last(99), 0..8),
        (orders.read_last(0), 0..0),
        (since(second_batch), 4..8),
        (since(u64::MAX), 0..0),
    ];
    append_numbers(&orders, 4);
    for (reader, expected) in readers {
        assert_eq!(offsets(reader), Vec::from_iter(expected));
    }
}

#[test]
fn a_reader_spans_many_polls_and_can_follow_after_its_end() {
    let (_engine, orders) = open_orders("handle_long_read");
    (0..5).for_each(|_| _ = orders.append_all(vec![vec![7; 100_000]; 7]).wait().unwrap());
    let mut reader = orders.read(1..);
    append_numbers(&orders, 2);
    assert_eq!(offsets(&mut reader), Vec::from_iter(1..35));
    assert_eq!(offsets(reader.follow().take(2)), [35, 36]);
}

#[test]
fn a_following_reader_waits_and_only_an_endless_one_ends_with_the_engine() {
    let (engine, orders) = open_orders("handle_follow");
    append_numbers(&orders, 2);
    let mut patient = orders.read_last(0).follow_for(Duration::from_millis(1));
    assert!(patient.next().is_none());
    let ranged = orders.read(3..5).follow();
    let endless = orders.read_last(0).follow();
    let unfinished = orders.read(6..9).follow();
    let unread = orders.read(..);
    let ranged = thread::spawn(move || offsets(ranged));
    append_numbers(&orders, 4);
    assert_eq!(ranged.join().unwrap(), [3, 4]);
    assert_eq!(offsets(patient), [2, 3, 4, 5]);
    let mut endless = endless.into_stream();
    (2..6).for_each(|at| assert_eq!(block_on(endless.next()).unwrap().unwrap().offset(), at));

    engine.close_blocking().unwrap();
    assert!(block_on(endless.next()).is_none());
    for reader in [unfinished, unread, orders.read(..)] {
        assert!(matches!(Vec::from_iter(reader)[..], [Err(_)]));
    }
    let error = orders.append("late").wait().unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(AppendError::Closed)), "{error}");
}

#[test]
fn a_handle_never_reaches_a_later_topic_with_the_same_name_and_ids() {
    let (engine, old) = open_orders("handle_deleted");
    append_numbers(&old, 3);
    let consumer = old.consumer("billing").wait().unwrap();
    let reader = old.read(..);
    old.delete().wait().unwrap();
    let new = engine.topic("shop", "orders").unwrap();
    assert_eq!(new.id().unwrap(), old.id().unwrap());
    append_numbers(&new, 5);
    let new_consumer = new.consumer("billing").wait().unwrap();

    assert!(is_deleted(old.append("stray").wait()) && is_deleted(old.flush().wait()));
    assert!(is_deleted(old.trim(2).wait()) && is_deleted(old.offsets().wait()));
    assert!(is_deleted(old.size().wait()) && is_deleted(old.partition(0)));
    assert!(is_deleted(old.set_max_bytes(1 << 20).wait()) && is_deleted(old.delete().wait()));
    assert!(is_deleted(old.consumer("billing").wait()) && is_deleted(old.consumers()));
    assert!(is_deleted(consumer.commit(1).wait()) && is_deleted(consumer.delete().wait()));
    for mut reader in [reader, old.read(..), consumer.read()] {
        assert!(is_deleted(reader.next().unwrap()) && reader.next().is_none());
    }
    assert_eq!(offsets(new_consumer.read()), [0, 1, 2, 3, 4]);
}

#[test]
fn a_handle_made_while_its_name_is_being_deleted_belongs_to_the_new_topic() {
    let (engine, mut orders) = open_orders("handle_recreated");
    for _ in 0..5 {
        let deleted = orders.delete();
        orders = engine.topic("shop", "orders").unwrap();
        assert_eq!(orders.append("first").wait().unwrap(), 0);
        deleted.wait().unwrap();
    }
}

#[test]
fn a_failed_reader_with_a_timeout_repeats_its_error_once_per_wait() {
    let (engine, orders) = open_orders("handle_failed_reader");
    let [mut brief, patient] =
        [Duration::from_millis(1), Duration::MAX].map(|it| orders.read(..).follow_for(it));
    assert!(brief.next().is_none());
    drop(engine);
    assert!(matches!(Vec::from_iter(&mut brief)[..], [Err(_)]));
    for _ in 0..2 {
        let [Err(error)] = &Vec::from_iter(&mut brief)[..] else { panic!("it looks idle") };
        let Some(TopicError::ReaderFailed { cause }) = error.downcast_ref() else {
            panic!("{error}")
        };
        assert!(cause.contains("closed"), "{cause}");
    }
    let mut patient = patient.into_stream();
    assert!(block_on(patient.next()).unwrap().is_err() && block_on(patient.next()).is_none());
    assert!(block_on(poll_once(patient.next())).is_none(), "it waits instead of spinning");
}

#[test]
fn a_topic_with_several_partitions_needs_a_selection() {
    let (engine, _) = open_orders("handle_partitions");
    let config = TopicConfig { partitions: 3, enforce_fsync: true, ..TopicConfig::default() };
    engine.topic_with("shop", "carts", config).wait().unwrap();
    let carts = engine.topic("shop", "carts").unwrap();
    for error in [carts.append("x").wait().err(), carts.get(0).wait().err()] {
        assert!(error.unwrap().to_string().contains("has 3 partitions; select one"));
    }
    assert!(carts.partition(3).unwrap_err().to_string().contains("no partition 3"));
    let empty = default_partitions(0);
    let error = engine.topic_with("shop", "empty", empty).wait().unwrap().append("x").wait();
    assert!(error.unwrap_err().to_string().contains("no partition 0: it has 0"));
    for key in ["anna", "ben", "cy", "di", "ed"] {
        let key_for_broker = corelog::internal::format::MessagesKey::new(key.as_bytes()).unwrap();
        let partitioning = corelog::internal::format::Partitioning::MessagesKey(key_for_broker);
        let expected = engine.client().catalog().route("shop", "carts", &partitioning).unwrap();
        carts.partition_for(key).unwrap().append(key).wait().unwrap();
        let last = carts.partition(expected.partition).unwrap().read_last(1).next().unwrap();
        assert_eq!(last.unwrap().payload(), key.as_bytes());
    }
    let size = |number| carts.partition(number).unwrap().size().wait().unwrap();
    assert_eq!(carts.size().wait().unwrap(), (0..3).map(size).sum::<u64>());
    let other = TopicConfig { verify_reads: false, ..TopicConfig::default() };
    let error = engine.topic_with("shop", "carts", other).wait().unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(ChangeError::Option(_))), "{error}");
}

#[test]
fn consumers_whose_names_have_the_same_hash_keep_their_own_positions_across_a_restart() {
    let dir = fresh_dir("handle_consumers");
    let names = ["device-41588", "device-193075"];
    let [first, second] =
        names.map(|name| corelog::internal::format::checksum::xxh32(name.as_bytes()));
    assert_eq!(first, second);
    {
        let engine = Engine::open(&dir).unwrap();
        let orders = engine.topic("shop", "orders").unwrap();
        append_numbers(&orders, 1000);
        let [first, same] = [names[0]; 2].map(|name| orders.consumer(name));
        first.wait().unwrap().commit(997).wait().unwrap();
        assert_eq!(same.wait().unwrap().position().wait().unwrap(), 998);
    }
    let engine = Engine::open(&dir).unwrap();
    let orders = engine.topic("shop", "orders").unwrap();
    let [first, second] = names.map(|name| orders.consumer(name).wait().unwrap());
    assert_eq!((offsets(first.read()), second.read().count()), (vec![998, 999], 1000));
    assert_eq!(Vec::from_iter(orders.consumers().unwrap().iter().map(Consumer::name)), names);
    first.delete().wait().unwrap();
    assert_eq!(orders.consumer(names[0]).wait().unwrap().position().wait().unwrap(), 0);
    let errors = [first.commit(5).wait().err(), first.position().wait().err()];
    for error in errors.into_iter().chain([first.read().next().unwrap().err()]) {
        assert!(matches!(error.unwrap().downcast_ref(), Some(TopicError::ConsumerDeleted { .. })));
    }
}

#[test]
fn a_consumers_reader_starts_at_the_position_when_it_was_created() {
    let (_engine, orders) = open_orders("handle_consumer_start");
    append_numbers(&orders, 4);
    let worker = orders.consumer("worker").wait().unwrap();
    let committed = worker.commit(1);
    let before_commit = worker.read();
    let before_deletion = worker.read();
    committed.wait().unwrap();
    worker.commit(3).wait().unwrap();
    assert_eq!(offsets(before_commit), [2, 3]);
    worker.delete().wait().unwrap();
    assert_eq!(offsets(before_deletion), [2, 3]);
}

#[test]
fn the_simple_open_has_one_shard_and_does_not_restart_a_lost_partition() {
    let dir = fresh_dir("handle_open");
    let engine = Engine::open(&dir).unwrap();
    assert_eq!(engine.shards(), 1);
    assert_eq!(engine.opened().runtime, corelog::machine::Runtime::best_available());
    let orders = engine.topic("shop", "orders").unwrap();
    append_numbers(&orders, 3);
    engine.close_blocking().unwrap();
    std::fs::remove_dir_all(partition_dir(&dir, orders.id().unwrap())).unwrap();
    let engine = Engine::open(&dir).unwrap();
    let orders = engine.topic("shop", "orders").unwrap();
    orders.append("reissued").wait().unwrap_err();
    orders.delete().wait().unwrap();
    assert_eq!(engine.topic("shop", "orders").unwrap().append("new").wait().unwrap(), 0);
}

#[test]
fn on_a_shard_handles_can_be_awaited_but_do_not_block() {
    let (engine, orders) = open_orders("handle_on_shard");
    let handle = orders.clone();
    let task = engine.run_on_shard(0, move |_| async move {
        let offset = handle.append("awaited").await.unwrap();
        (offset, handle.read(..).next().unwrap().is_err(), handle.append("queued").wait().is_err())
    });
    assert_eq!(block_on(task).unwrap(), (0, true, true));
    until("the append continues", || orders.offsets().wait().unwrap(), |all| *all == (0..2));
}
