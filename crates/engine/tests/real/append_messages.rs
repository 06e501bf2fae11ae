//! Appends of messages that the engine encodes itself.

use corelog::error::AppendError;
use corelog::internal::BuildError;
use corelog::{Ack, BatchBuilder, HeaderValue, Message};
use futures_lite::future::block_on;

use crate::support::*;

fn messages(count: usize) -> impl Iterator<Item = Message<'static>> {
    (0..count).map(|index| {
        let message = Message::new(&[5; 700][..index * 7]).id(index as u128);
        message.origin_timestamp(900 - index as u64).headers(&[("key", HeaderValue::Bool(true))])
    })
}

#[test]
fn every_append_api_stores_the_same_bytes_as_the_batch_builder() {
    let dir = fresh_dir("append_messages");
    let (engine, client) = open_with_topic(&dir, 2, small_segments_config());
    let mut sent = Vec::new();
    let mut producer = client.producer(PARTITION);
    for count in [1, 2, 100] {
        let on_shard = |index| {
            block_on(engine.run_on_shard(index, move |shard| {
                shard.append_messages(PARTITION, messages(count), Ack::Durable)
            }))
        };
        for result in [
            client.append_messages(PARTITION, messages(count), Ack::Durable).wait(),
            producer.send_messages(messages(count), Ack::Durable).wait().unwrap().wait(),
            on_shard(0).unwrap(),
            on_shard(1).unwrap(),
        ] {
            let bytes = BatchBuilder::build(messages(count)).unwrap().into();
            sent.push(SentBatch { bytes, acknowledgement: result.unwrap() });
        }
    }
    engine.close_blocking().unwrap();
    let (_engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_stored(&client, PARTITION, &sent);
}

#[test]
fn appending_messages_that_cannot_form_a_valid_batch_fails_and_stores_nothing() {
    let (_engine, client) =
        open_with_topic(&fresh_dir("append_no_batch"), 1, small_segments_config());
    let refusal = |messages: &[Message<'_>]| {
        let sent = client.producer(PARTITION).send_messages(messages.to_vec(), Ack::Written).wait();
        match (client.append_messages(PARTITION, messages.to_vec(), Ack::Written).wait(), sent) {
            (Err(AppendError::Build(one)), Err(AppendError::Build(other))) if one == other => one,
            other => panic!("{other:?}"),
        }
    };
    let valid = Message::new(b"valid");
    let late = valid.origin_timestamp(1 << 32);
    let malformed = valid.user_headers_block(&[1]);
    assert_eq!(refusal(&[]), BuildError::Empty);
    assert!(matches!(refusal(&[valid, late]), BuildError::SpanTooLong { .. }));
    assert!(matches!(refusal(&[valid, malformed]), BuildError::UserHeaders(_)));
    let endless = std::iter::repeat(Message::new(&[0; 4096]));
    let result = client.append_messages(PARTITION, endless, Ack::Written).wait();
    assert!(matches!(result, Err(AppendError::Build(BuildError::BatchFull { .. }))));
    assert_eq!(
        client.append_messages(PARTITION, [valid], Ack::Written).wait().unwrap().base_offset,
        0
    );
}

#[test]
fn a_task_that_sends_borrowed_messages_can_move_to_another_thread() {
    let (_engine, client) =
        open_with_topic(&fresh_dir("append_in_task"), 1, small_segments_config());
    let mut producer = client.producer(PARTITION);
    let lines = ["one", "two"].map(String::from);
    let task = async move {
        let messages = lines.iter().map(|line| Message::new(line.as_bytes()));
        producer.send_messages(messages, Ack::Written).await?.await
    };
    assert_eq!(std::thread::spawn(|| block_on(task)).join().unwrap().unwrap().message_count, 2);
}
