//! Runs the code of three examples, except for their `main`, and checks the results.
//! `replication.rs` runs the mirror example, and `example_broker.rs` the broker.

use std::fs;

use corelog::Ack;

use crate::support::*;

macro_rules! example {
    ($name:ident, $path:literal) => {
        #[path = $path]
        #[expect(dead_code, reason = "its main is that of a program of its own")]
        mod $name;
    };
}

example!(embed_shards, "../../examples/embed_shards.rs");
example!(recover, "../../examples/recover.rs");
example!(tail, "../../examples/tail.rs");

#[test]
fn the_shards_example_reads_back_all_messages() {
    let messages = embed_shards::run_example(&fresh_dir("example_shards")).expect("it runs");
    assert_eq!(messages, 4 * 50);
}

/// The example runs twice on one directory. The second reader continues where the first stopped.
#[test]
fn the_tail_example_resumes_from_its_stored_offset() {
    let dir = fresh_dir("example_tail");
    let lines: Vec<_> = (0..20).map(|number| format!("order {number}")).collect();
    for _ in 0..2 {
        assert_eq!(tail::run_example(&dir).expect("it runs"), lines);
    }
}

/// One partition is damaged in the middle, and another cannot be opened. Both are reported, and all
/// other messages are read.
#[test]
fn the_recover_example_reports_damage_and_reads_the_rest() {
    let dir = fresh_dir("example_recover");
    let (engine, client) = open_with_topic(&dir, 1, small_partitions(3));
    (0..3).for_each(|it| append_each(&client, nth_partition(it), 0..10, 5_000, Ack::Written));
    engine.close_blocking().expect("nothing is wrong");
    overwrite(&segment_path(&dir, nth_partition(1), 0), 20_000, &[0xEE; 64]);
    let manifest = partition_dir(&dir, nth_partition(2)).join("manifest");
    fs::remove_file(&manifest).expect("it is there");
    fs::create_dir(&manifest).expect("it can be made");
    let found = recover::recover_and_read_all(&dir).expect("it runs");
    let damaged_partitions: Vec<_> =
        found.damage_errors.iter().map(|(id, _)| id.partition).collect();
    assert_eq!((found.messages, damaged_partitions), (10 + 9, vec![1, 2]), "{found:?}");
    // Reading changed nothing, so a second run has the same result.
    drop(builder(&dir, 1).open().expect("it opens"));
    assert_eq!(recover::recover_and_read_all(&dir).expect("it runs").messages, 10 + 9);
}
