//! Every command in every lasting condition of a partition: it succeeds, or it fails at once and
//! succeeds after the remedy that it names. Storage's `tier/conditions.rs` forces the others.

use std::fs;
use std::os::unix::fs::symlink;

use corelog_storage::Condition;
use corelog_testkit::wait::until;

use super::procedures::run;
use super::{KEYS, Place, Run, payload, poll};
use crate::launch::program;
use crate::messages::{send, to};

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

/// The commands that fail, and the remedy in their messages. `None` if a broker ends the condition by itself.
fn row(condition: Condition) -> Option<(&'static [Command], &'static str)> {
    use Condition::*;
    Some(match condition {
        Serving => (&[], ""),
        NoStore => (&[PollEvicted, Scrub, Losses, HandOver], "--tier"),
        OffsetsUnread => (&[Ready, Backup, Scrub, Send, HandOver], "consumer_offsets"),
        Diverged => (&[Ready, HandOver], "tier take-over"),
        RestoredBackup | BehindBucket => (&[Ready, Send, HandOver], "tier take-over"),
        JournalLost => (&[Ready, Backup, Losses, Send, HandOver], "corelog-broker losses"),
        DirectoryLost => (&[Ready, Backup, Scrub, Losses, Send, HandOver], "corelog-broker losses"),
        // It does not outlast a restart; `losses.rs` follows its remedy.
        FilesRemoved => return None,
        Reconciling | Starting | Refilling | Stopping | Closed | Poisoned => return None,
    })
}

/// Leaves a stopped directory that opens in `condition`.
fn cause(place: &Place, condition: Condition) {
    let (mut broker, partition) = (place.filled(5), place.path(PARTITION));
    if let Condition::RestoredBackup | Condition::Diverged | Condition::BehindBucket = condition {
        run(place, "data", "--backup older", 0, "backup complete");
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
            fs::rename(place.path(&PARTITION.replace("data", "older")), &partition).unwrap();
            if condition == Condition::Diverged {
                place.start("data", "--tier off").send(5..9);
            }
        }
        Condition::RestoredBackup => {
            fs::remove_dir_all(place.path("data")).unwrap();
            fs::rename(place.path("older"), place.path("data")).unwrap();
        }
        Condition::JournalLost => {
            place.start("data", JOURNAL).http.await_value("corelog_journal_active", 1.0);
            fs::remove_file(place.path("data/journal/0.journal")).unwrap();
        }
        Condition::DirectoryLost => fs::remove_dir_all(&partition).unwrap(),
        _ => {}
    }
}

fn follow(place: &Place, condition: Condition, remedy: &str) {
    match remedy {
        "consumer_offsets" => fs::remove_file(place.path(PARTITION).join(remedy)).unwrap(),
        "tier take-over" if condition == Condition::Diverged => {
            run(place, "data", remedy, 1, "--keep-local");
            run(place, "data", "--take-over --keep-local", 0, "kept the local messages");
        }
        "tier take-over" => run(place, "data", remedy, 0, "next offset 8"),
        "corelog-broker losses" => run(place, "data", "--losses --accept all --yes", 0, "Accepted"),
        _ => {}
    }
}

/// Runs all commands. The protocol has no text, and a scrub only counts, so they name no remedy.
fn check(place: &Place, tier: &str, failing: &[Command], remedy: &str) -> Vec<String> {
    let Run { program: process, mut client, http, .. } =
        place.start("data", &format!("--tier {tier}"));
    let (mut process, mut wrong) = (Some(process), Vec::new());
    let cli = |flags: &str| {
        let launcher = program().dir(&place.dir).args(["--data", "data", "--tier", tier]);
        let exit = launcher.flags("--shards 1").flags(flags).envs(&KEYS).run();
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
            PollEvicted => (client.question(100, &poll(0)).status() == 0, None),
            Send => (send(&mut client, &to(0), &[&payload(0)]).status() == 0, None),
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
            wrong.push(format!("{command:?} succeeded: {has_succeeded}, {text:?}, {log:?}"));
        }
    }
    wrong
}

#[test]
fn every_command_succeeds_or_names_a_remedy_that_works() {
    let mut wrong = Vec::new();
    for &condition in Condition::ALL {
        let (place, Some((failing, remedy))) = (Place::new(), row(condition)) else { continue };
        cause(&place, condition);
        let tier = if condition == Condition::NoStore { "off" } else { &place.url };
        wrong.push((condition, "before", check(&place, tier, failing, remedy)));
        if !failing.is_empty() {
            follow(&place, condition, remedy);
            wrong.push((condition, "after", check(&place, &place.url, &[], "")));
        }
    }
    wrong.retain(|(.., commands)| !commands.is_empty());
    assert!(wrong.is_empty(), "{wrong:#?}");
}
