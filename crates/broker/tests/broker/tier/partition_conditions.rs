//! Runs every command in every persistent `Condition` of a partition. A command must either
//! succeed, or fail at once and succeed after the remedy that its error recommends. The storage
//! crate's `tier/conditions.rs` tests the transient conditions.

use std::fs;
use std::os::unix::fs::symlink;

use corelog_storage::Condition;
use corelog_testkit::wait::until;

use super::{AWS_KEYS, RunningBroker, TierFixture, poll_body_from, quarter_segment_payload};
use crate::launch::launcher_without_args;

const PARTITION_DIR: &str = "data/streams/0/topics/0/partitions/0";
const JOURNAL_FLAGS: &str = "--journal --journal-bytes 1MiB";

#[derive(Debug, Clone, Copy, PartialEq)]
enum CommandUnderTest {
    ProbeReadiness,
    PollEvicted,
    Backup,
    Scrub,
    ListLosses,
    Send,
    HandOverBucket,
}
use CommandUnderTest::*;

const COMMANDS: [CommandUnderTest; 7] =
    [ProbeReadiness, PollEvicted, Backup, Scrub, ListLosses, Send, HandOverBucket];

/// Returns the commands that fail in `condition`, and the remedy that their messages name. Returns
/// `None` if the condition is transient.
fn failing_commands_and_remedy(
    condition: Condition,
) -> Option<(&'static [CommandUnderTest], &'static str)> {
    use Condition::*;
    Some(match condition {
        Serving => (&[], ""),
        NoStore => (&[PollEvicted, Backup, Scrub, ListLosses, HandOverBucket], "--tier"),
        OffsetsUnread => {
            (&[ProbeReadiness, Backup, Scrub, Send, HandOverBucket], "consumer_offsets")
        }
        Diverged => (&[ProbeReadiness, HandOverBucket], "tier take-over"),
        RestoredBackup | BehindBucket => {
            (&[ProbeReadiness, Send, HandOverBucket], "tier take-over")
        }
        JournalLost => {
            (&[ProbeReadiness, Backup, ListLosses, Send, HandOverBucket], "corelog-broker losses")
        }
        DirectoryLost => (
            &[ProbeReadiness, Backup, Scrub, ListLosses, Send, HandOverBucket],
            "corelog-broker losses",
        ),
        // This condition does not survive a restart. `losses.rs` tests its remedy.
        FilesRemoved => return None,
        // `ownership_transfer.rs` tests this condition.
        Fenced => return None,
        Reconciling | Starting | Refilling | Stopping | Closed | Poisoned => return None,
    })
}

/// Prepares a data directory whose partition opens in `condition`. No broker is left running.
fn put_partition_in_condition(fixture: &TierFixture, condition: Condition) {
    let mut broker = fixture.start_with_evicted_messages(5);
    let partition = fixture.path(PARTITION_DIR);
    if let Condition::RestoredBackup | Condition::Diverged | Condition::BehindBucket = condition {
        fixture.run("backup --refer-to-bucket older", 0, "backup complete");
        broker.send_messages(5..9);
        broker.await_tier_metric("evicted_segments_total", 2);
    }
    broker.process.terminate();
    match condition {
        Condition::OffsetsUnread => {
            symlink("consumer_offsets", partition.join("consumer_offsets")).unwrap();
        }
        Condition::Diverged | Condition::BehindBucket => {
            fs::remove_dir_all(&partition).unwrap();
            fs::rename(fixture.path(&PARTITION_DIR.replace("data", "older")), &partition).unwrap();
            if condition == Condition::Diverged {
                fixture.start_broker("data", "--tier off").send_messages(5..9);
            }
        }
        Condition::RestoredBackup => {
            fs::remove_dir_all(fixture.path("data")).unwrap();
            fs::rename(fixture.path("older"), fixture.path("data")).unwrap();
        }
        Condition::JournalLost => {
            fixture
                .start_broker("data", JOURNAL_FLAGS)
                .http
                .await_metric_value("corelog_journal_active", 1.0);
            fs::remove_file(fixture.path("data/journal/0.journal")).unwrap();
        }
        Condition::DirectoryLost => fs::remove_dir_all(&partition).unwrap(),
        _ => {}
    }
}

fn apply_remedy(fixture: &TierFixture, condition: Condition, remedy: &str) {
    match remedy {
        "consumer_offsets" => fs::remove_file(fixture.path(PARTITION_DIR).join(remedy)).unwrap(),
        "tier take-over" if condition == Condition::Diverged => {
            fixture.run(remedy, 1, "--keep-local");
            fixture.run("tier take-over --keep-local", 0, "kept the local messages");
        }
        "tier take-over" => _ = fixture.run(remedy, 0, "next offset 8"),
        "corelog-broker losses" => {
            fixture.run("losses --accept all --yes", 0, "Accepted");
        }
        _ => {}
    }
}

/// Runs all commands and returns the unexpected results. Polls, sends and scrubs need not name the
/// remedy, because protocol replies have no text and a scrub only prints counts.
fn run_commands_and_collect_unexpected_results(
    fixture: &TierFixture,
    tier: &str,
    failing: &[CommandUnderTest],
    remedy: &str,
) -> Vec<String> {
    let RunningBroker { process, mut client, http, .. } =
        fixture.start_broker("data", &format!("--tier {tier}"));
    let mut process = Some(process);
    let mut unexpected = Vec::new();
    let cli = |flags: &str| {
        let launcher = launcher_without_args()
            .working_dir(&fixture.dir)
            .envs(&[("CORELOG_TIER", tier), ("CORELOG_SHARDS", "1")]);
        let exit = launcher.flags("--data data").flags(flags).envs(&AWS_KEYS).run_to_exit();
        (exit.status.success(), Some(exit.combined_output()))
    };
    for command in COMMANDS {
        let must_fail = failing.contains(&command);
        let (has_succeeded, text) = match command {
            ProbeReadiness => {
                let starting = Condition::Starting.to_string();
                let is_settled =
                    |it: &(u16, String)| (it.0 == 503) == must_fail && !it.1.contains(&starting);
                let (status, text) = until("readiness", || http.get("/ready"), is_settled);
                (status == 200, Some(text))
            }
            PollEvicted => (client.query(100, &poll_body_from(0)).status() == 0, None),
            Send => (client.send_to(0, &[&quarter_segment_payload(0)]).status() == 0, None),
            Backup => cli(&format!("backup backup-{}", failing.len())),
            Scrub if must_fail => (cli("scrub").0, None),
            Scrub => cli("scrub"),
            ListLosses => cli("losses"),
            HandOverBucket => {
                drop(process.take());
                cli("tier hand-over")
            }
        };
        let remedy = if (command, remedy) == (ListLosses, "corelog-broker losses") {
            "--accept all"
        } else {
            remedy
        };
        let lacks_remedy = |text: &String| !text.contains(remedy) || text.contains("no progress");
        if has_succeeded == must_fail || (must_fail && text.as_ref().is_some_and(lacks_remedy)) {
            let log = process.as_ref().map(|it| it.log());
            unexpected.push(format!("{command:?} succeeded: {has_succeeded}, {text:?}, {log:?}"));
        }
    }
    unexpected
}

#[test]
fn in_each_persistent_partition_state_commands_succeed_or_name_a_remedy_that_works() {
    let mut unexpected = Vec::new();
    for &condition in Condition::ALL {
        let (fixture, Some((failing, remedy))) =
            (TierFixture::new(), failing_commands_and_remedy(condition))
        else {
            continue;
        };
        put_partition_in_condition(&fixture, condition);
        let tier = if condition == Condition::NoStore { "off" } else { &fixture.bucket_url };
        unexpected.push((
            condition,
            "before",
            run_commands_and_collect_unexpected_results(&fixture, tier, failing, remedy),
        ));
        if !failing.is_empty() {
            apply_remedy(&fixture, condition, remedy);
            unexpected.push((
                condition,
                "after",
                run_commands_and_collect_unexpected_results(&fixture, &fixture.bucket_url, &[], ""),
            ));
        }
    }
    unexpected.retain(|(.., commands)| !commands.is_empty());
    assert!(unexpected.is_empty(), "{unexpected:#?}");
}
