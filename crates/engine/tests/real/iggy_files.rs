//! The engine opens files that the Iggy server wrote, without converting them.

use std::fs;
use std::path::Path;

use corelog::{Ack, Poll};

use crate::support::*;

/// A partition directory that the Iggy server wrote: 1,548 messages in 20 batches.
const IGGY_PARTITION_DIR: &str = "../format/tests/vectors/iggy-0.11/partition-0";
const LOG_FILE: &str = "00000000000000000000.log";

#[test]
fn a_segment_written_by_iggy_is_served_unchanged_and_accepts_appends() {
    let dir = fresh_dir("adopted");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(IGGY_PARTITION_DIR);
    let target = partition_dir(&dir, PARTITION);
    copy_dir(&source, &target);
    let written = fs::read(source.join(LOG_FILE)).expect("the vector is there");

    let (engine, client) = open_and_adopt_segments(&dir);
    let marks = client.watermarks(PARTITION).wait().expect("it is open");
    assert_eq!((marks.start(), marks.durable(), marks.appended()), (0, 1_548, 1_548));
    assert_eq!(
        poll_to_end(&client, PARTITION, 0, 50_000).concat(),
        written,
        "as the server wrote it"
    );
    let last = polled(&client, PARTITION, Poll::last(1));
    assert_eq!((last.first_offset(), last.next_offset()), (Some(1_547), 1_548));
    let before = last.batches().next().expect("one").expect("a header").header().base_timestamp;

    let appended =
        client.append(PARTITION, tagged_batch(1, 2, 100), Ack::Durable).wait().expect("it fits");
    assert_eq!(appended.base_offset, 1_548);
    assert!(appended.base_timestamp > before);
    engine.close_blocking().expect("nothing is wrong");

    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 2);
    let stored = read_all(&client, PARTITION).concat();
    assert_eq!(stored[..written.len()], written, "still as the server wrote it");
    engine.close_blocking().expect("nothing is wrong");
    assert_eq!(
        fs::read(target.join(LOG_FILE)).expect("it is there"),
        stored,
        "and nothing but batches"
    );
}
