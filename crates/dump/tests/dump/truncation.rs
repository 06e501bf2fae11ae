//! A truncation deletes messages that a journal or, until it is complete, a segment still holds.

use crate::support::{try_run, unpack_fixture};

#[test]
fn truncated_messages_are_not_shown_as_part_of_the_log() {
    let scratch = unpack_fixture("engine", "format-9");
    let show = |name| try_run("show", &scratch.join(name));
    let replayed = show("killed").expect_exit(0).out;
    let from_journal = Vec::from_iter(replayed.lines().filter(|it| it.starts_with("journal")));
    assert!(from_journal[0].contains("offsets 7..9") && from_journal.len() == 2, "{replayed}");
    let refusal = show("interrupted").expect_exit(2).err;
    assert!(refusal.contains("the truncation to offset 4 is incomplete"), "{refusal}");
}
