//! Runs every command in every persistent `Condition` of a partition. A command must either
//! succeed, or fail at once and succeed after the remedy that its error recommends. The storage
//! crate's `tier/conditions.rs` tests the transient conditions.

use std::fs;
use std::os::unix::fs::symlink;

use corelog_storage::Condition;
use corelog_testkit::wait::until;

use super::ownership_transfer::run;
use super::{AWS_KEYS, RunningBroker, TierFixture, payload, poll_body_from};
use crate::launch::program;
use crate::messages::{send, to_partition};

const PARTITION: &str = "data/streams/0/topics/0/partitions/0";
const JOURNAL: &str = "--journal --journal-bytes 1MiB";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Command {
    Ready,
    PollEvicted,
    Backup,
    Scrub,
    Losses,
    Send,
    HandOver,
}
use Command::*;

const COMMANDS: [Command; 7] = [Ready, PollEvicted, Backup, Scrub, Losses, Send, HandOver];

/// Returns the commands that fail in `condition`, and the remedy that their messages name. Returns
/// `None` if the condition is transient.
fn expected_failures(condition: Condition) -> Option<(&'static [Command], &'static str)> {
    use Condition::*;
    Some(match condition {
        Serving => (&[], ""),
        NoStore => (&[PollEvicted, Scrub, Losses, HandOver], "--tier"),
        OffsetsUnread => (&[Ready, Backup, Scrub, Send, HandOver], "consumer_offsets"),
        Diverged => (&[Ready, HandOver], "tier take-over"),
        RestoredBackup | BehindBucket => (&[Ready, Send, HandOver], "tier take-over"),
        JournalLost => (&[Ready, Backup, Losses, Send, HandOver], "corelog-broker losses"),
        DirectoryLost => (&[Ready, Backup, Scrub, Losses, Send, HandOver], "corelog-broker losses"),
        // This condition does not survive a restart. `losses.rs` tests its remedy.
        FilesRemoved => return None,
        Reconciling | Starting | Refilling | Stopping | Closed | Poisoned => return None,
    })
}

/// Prepares a data directory whose partition opens in `condition`. No broker is left running.
fn induce_condition(fixture: &TierFixture, condition: Condition) {
    let (mut broker, partition) = (fixture.start_filled(5), fixture.path(PARTITION));
    if let Condition::RestoredBackup | Condition::Diverged | Condition::BehindBucket = condition {
        run(fixture, "data", "--backup older", 0, "backup complete");
        broker.send(5..9);
        broker.await_value("evicted_segments_total", 2);
    }
    broker.program.terminate();
    match condition {
        Condition::OffsetsUnread => {
            symlink("consumer_offsets", partition.join("consumer_offsets")).unwrap();
        }
        Condition::Diverged | Condition::BehindBucket => {
            fs::remove_dir_all(&partition).unwrap();
            fs::rename(fixture.path(&PARTITION.replace("data", "older")), &partition).unwrap();
            if condition == Condition::Diverged {
                fixture.start("data", "--tier off").send(5..9);
            }
        }
        Condition::RestoredBackup => {
            fs::remove_dir_all(fixture.path("data")).unwrap();
            fs::rename(fixture.path("older"), fixture.path("data")).unwrap();
        }
        Condition::JournalLost => {
            fixture.start("data", JOURNAL).http.await_value("corelog_journal_active", 1.0);
            fs::remove_file(fixture.path("data/journal/0.journal")).unwrap();
        }
        Condition::DirectoryLost => fs::remove_dir_all(&partition).unwrap(),
        _ => {}
    }
}

fn apply_remedy(fixture: &TierFixture, condition: Condition, remedy: &str) {
    match remedy {
        "consumer_offsets" => fs::remove_file(fixture.path(PARTITION).join(remedy)).unwrap(),
        "tier take-over" if condition == Condition::Diverged => {
            run(fixture, "data", remedy, 1, "--keep-local");
            run(fixture, "data", "--take-over --keep-local", 0, "kept the local messages");
        }
        "tier take-over" => run(fixture, "data", remedy, 0, "next offset 8"),
        "corelog-broker losses" => {
            run(fixture, "data", "--losses --accept all --yes", 0, "Accepted")
        }
        _ => {}
    }
}

/// Runs all commands and returns the unexpected results. Polls, sends and scrubs need not name the
/// remedy, because protocol replies have no text and a scrub only prints counts.
fn check_commands(
    fixture: &TierFixture,
    tier: &str,
    failing: &[Command],
    remedy: &str,
) -> Vec<String> {
    let RunningBroker { program: process, mut client, http, .. } =
        fixture.start("data", &format!("--tier {tier}"));
    let (mut process, mut unexpected) = (Some(process), Vec::new());
    let cli = |flags: &str| {
        let launcher = program().dir(&fixture.dir).args(["--data", "data", "--tier", tier]);
        let exit = launcher.flags("--shards 1").flags(flags).envs(&AWS_KEYS).run();
        (exit.status.success(), Some(exit.text()))
    };
    for command in COMMANDS {
        let must_fail = failing.contains(&command);
        let (has_succeeded, text) = match command {
            Ready => {
                let starting = Condition::Starting.to_string();
                let is_settled =
                    |it: &(u16, String)| (it.0 == 503) == must_fail && !it.1.contains(&starting);
                let (status, text) = until("readiness", || http.get("/ready"), is_settled);
                (status == 200, Some(text))
            }
            PollEvicted => (client.query(100, &poll_body_from(0)).status() == 0, None),
            Send => (send(&mut client, &to_partition(0), &[&payload(0)]).status() == 0, None),
            Backup => cli(&format!("--backup backup-{}", failing.len())),
            Scrub if must_fail => (cli("--scrub").0, None),
            Scrub => cli("--scrub"),
            Losses => cli("--losses"),
            HandOver => {
                drop(process.take());
                cli("--hand-over")
            }
        };
        let remedy = if (command, remedy) == (Losses, "corelog-broker losses") {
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
fn every_command_succeeds_or_names_a_remedy_that_works() {
    let mut unexpected = Vec::new();
    for &condition in Condition::ALL {
        let (fixture, Some((failing, remedy))) = (TierFixture::new(), expected_failures(condition))
        else {
            continue;
        };
        induce_condition(&fixture, condition);
        let tier = if condition == Condition::NoStore { "off" } else { &fixture.url };
        unexpected.push((condition, "before", check_commands(&fixture, tier, failing, remedy)));
        if !failing.is_empty() {
            apply_remedy(&fixture, condition, remedy);
            unexpected.push((condition, "after", check_commands(&fixture, &fixture.url, &[], "")));
        }
    }
    unexpected.retain(|(.., commands)| !commands.is_empty());
    assert!(unexpected.is_empty(), "{unexpected:#?}");
}
