//! One partition's log: appends, segment rolls, every poll strategy, closing and reopening.

use corelog::{Ack, Client, Poll, TopicConfig};
use corelog_format::{
    INDEX_ENTRY_LEN, IndexEntry, UnverifiedBatch, index_file_name, segment_file_name,
};

use crate::support::*;

/// Appends 60 batches of 1 to 5 messages and 3 KB to 150 KB each, which fill at least three
/// segments of 1 MiB.
fn append_batches_of_varied_sizes(client: &Client) -> Vec<SentBatch> {
    (0..60)
        .map(|tag| {
            let bytes = tagged_batch(tag, 1 + tag as u32 % 5, 3_000 + tag as usize * 450);
            let ack = [Ack::Appended, Ack::Written, Ack::Durable][tag as usize % 3];
            send_batch(client, PARTITION, bytes, ack)
        })
        .collect()
}

fn first_polled_offset(client: &Client, poll: Poll) -> Option<u64> {
    polled(client, PARTITION, poll).first_offset()
}

/// Checks every kind of poll start position against the batches that were sent.
fn assert_poll_strategies(client: &Client, sent: &[SentBatch]) {
    let end = client.watermarks(PARTITION).wait().expect("it is open").appended();
    let last = sent.last().expect("there is one").acknowledgement;
    assert_eq!(end, last.base_offset + u64::from(last.message_count));
    assert_eq!(first_polled_offset(client, Poll::first()), Some(0));
    assert_eq!(first_polled_offset(client, Poll::last(1)), Some(end - 1));
    assert_eq!(first_polled_offset(client, Poll::last(7)), Some(end - 7));
    assert_eq!(first_polled_offset(client, Poll::last(u32::MAX)), Some(0));
    assert_eq!(first_polled_offset(client, Poll::offset(end)), None);
    assert_eq!(first_polled_offset(client, Poll::offset(u64::MAX)), None);
    for (this, next) in sent.iter().zip(sent.iter().skip(1)) {
        let this = this.acknowledgement;
        let next = next.acknowledgement;
        assert!(this.base_timestamp < next.base_timestamp, "time strictly increases");
        let at = first_polled_offset(client, Poll::timestamp(this.base_timestamp));
        assert_eq!(at, Some(this.base_offset), "the batch of exactly that time");
        let after = first_polled_offset(client, Poll::timestamp(this.base_timestamp + 1));
        assert_eq!(after, Some(next.base_offset), "the first one at or after it");
    }
    assert_eq!(first_polled_offset(client, Poll::timestamp(0)), Some(0));
    assert_eq!(first_polled_offset(client, Poll::timestamp(last.base_timestamp + 1)), None);
    // A poll that starts inside a batch returns a new header and only the requested frames.
    let whole =
        sent.iter().find(|sent| sent.acknowledgement.message_count == 5).expect("there is one");
    let middle = Poll::offset(whole.acknowledgement.base_offset + 2).max_messages(2);
    let records = polled(client, PARTITION, middle);
    assert_eq!(records.messages(), 2);
    assert_eq!(records.next_offset(), whole.acknowledgement.base_offset + 4);
    let sliced = &verified_batches(&records)[0];
    let sliced =
        UnverifiedBatch::new(sliced).and_then(UnverifiedBatch::verify).expect("it is whole");
    let whole =
        UnverifiedBatch::new(&whole.bytes).and_then(UnverifiedBatch::verify).expect("it was sent");
    let frames: Vec<_> = whole.frames().skip(2).take(2).map(|frame| frame.bytes()).collect();
    assert_eq!(sliced.frames().map(|frame| frame.bytes()).collect::<Vec<_>>(), frames);
}

#[test]
fn every_poll_strategy_works_before_and_after_a_restart() {
    let dir = fresh_dir("log");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let mut sent = append_batches_of_varied_sizes(&client);
    assert_poll_strategies(&client, &sent);
    assert_same_batches(PARTITION, &sent, &poll_to_end(&client, PARTITION, 0, 200_000));
    client.flush(PARTITION, Ack::Durable).wait().expect("the disk works");
    let marks = client.watermarks(PARTITION).wait().expect("it is open");
    assert_eq!(marks.durable(), marks.appended());
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_poll_strategies(&client, &sent);
    assert_stored(&client, PARTITION, &sent);
    sent.push(append_one_more_batch(&client, &sent));
    assert_same_batches(PARTITION, &sent, &poll_to_end(&client, PARTITION, 0, 1));
    engine.close_blocking().expect("nothing is wrong");
}

fn append_one_more_batch(client: &Client, before: &[SentBatch]) -> SentBatch {
    let last = before.last().expect("there is one").acknowledgement;
    let sent = send_batch(client, PARTITION, tagged_batch(1_000, 2, 10), Ack::Written);
    let appended = sent.acknowledgement;
    assert_eq!(appended.base_offset, last.base_offset + u64::from(last.message_count));
    assert!(appended.base_timestamp > last.base_timestamp);
    sent
}

/// The files look like the Iggy server's: names of 20 digits, only contiguous batches, and 24-byte
/// index entries that point to the starts of batches.
#[test]
fn segment_and_index_files_have_iggys_format_after_a_clean_close() {
    let dir = fresh_dir("format_rules");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let sent = append_batches_of_varied_sizes(&client);
    engine.close_blocking().expect("nothing is wrong");
    let dir = partition_dir(&dir, PARTITION);
    let logs = file_names(&dir, ".log");
    assert!(logs.len() >= 3, "{logs:?}");
    let mut number = 0;
    let mut entries = 0;
    for log in &logs {
        let first = sent[number].acknowledgement.base_offset;
        assert_eq!(*log, segment_file_name(first));
        let bytes = std::fs::read(dir.join(log)).expect("it can be read");
        let mut rest = &bytes[..];
        let mut starts = Vec::new();
        while !rest.is_empty() {
            let position = (bytes.len() - rest.len()) as u64;
            let (batch, remainder) = UnverifiedBatch::split_first(rest).expect("batches only");
            let batch = batch.verify().expect("whole batches only");
            let base_offset = batch.header().base_offset;
            let base_timestamp = batch.header().base_timestamp;
            assert_eq!(base_offset, sent[number].acknowledgement.base_offset);
            starts.push(IndexEntry { base_offset, base_timestamp, position });
            (rest, number) = (remainder, number + 1);
        }
        let index = std::fs::read(dir.join(index_file_name(first))).expect("it can be read");
        assert_eq!(index.len() % INDEX_ENTRY_LEN, 0, "{log}");
        let (index, _) = index.as_chunks::<INDEX_ENTRY_LEN>();
        for entry in index.iter().map(IndexEntry::decode) {
            assert!(starts.contains(&entry), "{log}: {entry:?} is no batch's start");
            entries += 1;
        }
    }
    assert_eq!(number, sent.len(), "every batch is in a file, once");
    assert!(entries > logs.len(), "{entries} entries");
}

#[test]
fn a_topic_that_enforces_fsync_acknowledges_only_durable_appends() {
    let dir = fresh_dir("enforce_fsync");
    let config = TopicConfig { enforce_fsync: true, ..small_segments_config() };
    let (engine, client) = open_with_topic(&dir, 1, config);
    for tag in 0..40 {
        let bytes = tagged_batch(tag, 3, 12_000);
        let appended = client.append(PARTITION, bytes, Ack::Appended).wait().expect("it fits");
        let marks = client.watermarks(PARTITION).wait().expect("it is open");
        let end = appended.base_offset + u64::from(appended.message_count);
        assert!(marks.durable() >= end, "{marks:?}");
        assert_eq!(first_polled_offset(&client, Poll::offset(end)), None, "polls end at durable");
    }
    engine.close_blocking().expect("nothing is wrong");
}

#[test]
fn the_largest_batch_is_read_back_before_and_after_a_restart() {
    let dir = fresh_dir("largest");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let frame = (64 << 20) - 256 - 48;
    let largest = tagged_batch(1, 1, frame);
    assert_eq!(largest.len(), 64 << 20);
    let mut sent = vec![send_batch(&client, PARTITION, largest, Ack::Written)];
    sent.push(append_one_more_batch(&client, &sent));
    assert_stored(&client, PARTITION, &sent);
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    assert_stored(&client, PARTITION, &sent);
    engine.close_blocking().expect("nothing is wrong");
}
