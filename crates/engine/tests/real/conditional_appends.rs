//! Conditional appends, which are stored only if the log ends at the expected position.

use std::thread;

use corelog::error::AppendError::{Conflict, Replaced};
use corelog::{Ack, Client, Position};
use futures_lite::future::block_on;

use crate::journal_support::journaled_builder;
use crate::support::*;

fn append_position_at(client: &Client, offset: u64) -> Position {
    Position { incarnation: client.catalog().incarnation(PARTITION).unwrap(), offset }
}

#[test]
fn exactly_one_racing_writer_wins_each_offset() {
    for journal in [false, true] {
        let builder = journaled_builder(&fresh_dir(&format!("race_{journal}")), 1);
        let builder = builder.journal(journal).journal_bytes(1 << 20);
        let (_engine, client) = open_and_create_topic(builder, small_segments_config());
        let append_at = |offset| {
            let position = append_position_at(&client, offset);
            client.append_if(PARTITION, position, tagged_batch(0, 2, 9), Ack::Written).wait()
        };
        let wins = |offset: &u64| match append_at(*offset) {
            Err(Conflict { end }) if end > *offset => false,
            result => {
                assert_eq!(result.unwrap().base_offset, *offset);
                true
            }
        };
        let offsets = || (0..200).step_by(2);
        let mut won = thread::scope(|scope| {
            let writers =
                [(); 3].map(|()| scope.spawn(|| offsets().filter(wins).collect::<Vec<_>>()));
            writers.map(|writer| writer.join().unwrap()).concat()
        });
        won.sort_unstable();
        assert_eq!(won, offsets().collect::<Vec<_>>());
        let stats = client.totals().wait().unwrap();
        assert_eq!(stats.shards[0].journal.is_some_and(|it| it.batches > 0), journal);
    }
}

#[test]
fn an_expected_append_position_is_valid_after_a_restart_but_not_a_purge_or_deletion() {
    let dir = fresh_dir("positions");
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let first = append_position_at(&client, 0);
    drop(engine);
    let (engine, client) = reopen_and_assert_clean_shutdown(&dir, 1);
    let append = |position| {
        block_on(engine.run_on_shard(0, move |shard| {
            shard.append_if(PARTITION, position, tagged_batch(0, 1, 9), Ack::Durable)
        }))
        .unwrap()
    };
    assert!(matches!(append(append_position_at(&client, 1)), Err(Conflict { end: 0 })));
    append(first).unwrap();
    assert!(matches!(append(first), Err(Conflict { end: 1 })));
    client.catalog().purge_topic(0, 0).wait().unwrap();
    assert!(matches!(append(first), Err(Replaced)));
    let purged = append_position_at(&client, 0);
    client.catalog().delete_topic(0, 0).wait().unwrap();
    create_topic(&client, small_segments_config());
    assert!(matches!([first, purged].map(append), [Err(Replaced), Err(Replaced)]));
    assert_eq!(append(append_position_at(&client, 0)).unwrap().base_offset, 0);
}
