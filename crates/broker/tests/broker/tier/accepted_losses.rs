//! Tests how the library and the `losses` command report messages that a repair has removed.

use std::fs;

use corelog::consumers::OnGap;
use corelog::internal::{LossState, survey_losses};
use corelog::repair::find_losses;
use corelog::{Engine, Poll};
use tempfile::TempDir;

use crate::launch::{ExpectExit, launcher_without_args, temp_dir};

/// Returns a data directory with the offsets 0 to 5, of which the inspector has removed 2 and 3.
fn repaired_directory() -> TempDir {
    let dir = temp_dir();
    let engine = Engine::open(dir.path()).unwrap();
    let topic = engine.topic("shop", "orders").unwrap();
    for batch in [["a", "b"], ["c", "flipped"], ["e", "f"]] {
        topic.append_all(batch).wait().unwrap();
    }
    drop(engine);
    let partition = dir.path().join("streams/0/topics/0/partitions/0");
    let segment = partition.join(corelog_format::segment_file_name(0));
    let mut bytes = fs::read(&segment).unwrap();
    let position = bytes.windows(7).position(|it| it == b"flipped").unwrap();
    bytes[position] ^= 1;
    fs::write(segment, bytes).unwrap();
    corelog_dump::repair(&partition, true).unwrap();
    dir
}

#[test]
fn the_losses_command_names_what_a_repair_removed_and_succeeds() {
    let dir = repaired_directory();
    for command in ["losses", "losses --full", "losses --accept all --yes"] {
        let exit = launcher_without_args().flags(command).arg("--data").arg(dir.path());
        let output = exit.expect_exit(0, "").combined_output();
        for expected in ["0/0/0:2-3", "2 to 3 (2 in all)", "No unresolved loss"] {
            assert!(output.contains(expected), "{command}: {output}");
        }
    }
}

#[test]
fn a_survey_names_an_accepted_loss_until_its_offsets_are_deleted() {
    let dir = repaired_directory();
    let engine = Engine::open(dir.path()).unwrap();
    let topic = engine.topic("shop", "orders").unwrap();
    for (start, expected) in [(0, &["0/0/0:2-3"][..]), (3, &["0/0/0:3-3"]), (4, &[])] {
        topic.trim(start).wait().unwrap();
        let losses = survey_losses(&engine.client(), false, None).unwrap();
        assert_eq!(Vec::from_iter(losses.iter().map(|it| it.id.to_string())), expected);
        assert!(losses.iter().all(|it| it.state == LossState::Skipped), "{losses:?}");
        assert_eq!(find_losses(&engine.client(), true).unwrap(), []);
    }
}

#[test]
fn a_poll_that_may_not_skip_a_hole_says_that_messages_are_missing() {
    let dir = repaired_directory();
    let engine = Engine::builder(dir.path()).shards(1).on_gap(OnGap::Fail).open().unwrap();
    let id = engine.topic("shop", "orders").unwrap().id().unwrap();
    let error = engine.client().poll(id, Poll::offset(2)).wait().unwrap_err();
    let text = error.to_string();
    assert!(text.contains("messages are missing") && text.contains("offset 4"), "{text}");
}
