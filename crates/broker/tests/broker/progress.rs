//! Tests that long commands show their progress on a terminal, and nowhere else.

use std::path::Path;

use corelog_format::index_file_name;
use corelog_testkit::broker::{Launcher, Process};
use corelog_testkit::fifo::BlockingFile;
use corelog_testkit::terminal::{ERASE_LINE, Terminal};
use corelog_testkit::wait::until;
use rustix::termios::{Action, tcflow};

use crate::launch::{ExpectExit, broker_launcher, launcher_without_args, log_in, temp_dir};

/// Sends 3 MB to a new topic.
fn fill(broker: &Process, segment_size: &str) {
    let mut client = log_in(broker);
    client.create_test_topic(1, &[("durability", "persisted"), ("segment_size", segment_size)]);
    for _ in 0..6 {
        client.send_ok(0, &[&"x".repeat(500_000)]);
    }
}

fn command(name: &str, data: &Path) -> Launcher {
    launcher_without_args().args([name, "--data"]).arg(data).env("TERM", "xterm")
}

fn spawn_on(terminal: &Terminal, command: Launcher) -> Process {
    command.with_shell_setup(&format!("exec >{} 2>&1", terminal.path().display())).spawn()
}

/// Returns what follows the last progress line.
fn lasting_text(terminal: Terminal) -> String {
    let shown = terminal.finish();
    let rest = shown.rsplit(ERASE_LINE).next().unwrap();
    // After it has erased a note, the cursor moves up.
    rest.strip_prefix("\u{1b}[").map_or(rest, |rest| rest.split_once('A').unwrap().1).to_owned()
}

#[test]
fn a_scrub_shows_its_progress_within_a_segment_and_advice_that_lifts_its_limit() {
    let dir = temp_dir();
    let launcher = broker_launcher(&dir).flags("--scrub-bytes-per-second 64KiB");
    let broker = launcher.start();
    fill(&broker, "8MiB");
    let terminal = Terminal::open();
    let on_terminal = spawn_on(&terminal, command("scrub", dir.path()));
    terminal.await_text(|text| {
        let mut amounts = text.split("scrub: ").filter_map(|line| line.split_once(" of 3.00 MB ("));
        amounts.any(|(done, _)| !["0 B", "3.00 MB"].contains(&done))
    });
    let drawn_before = terminal.await_text(|_| true).matches(" elapsed").count();
    let in_pipe = command("scrub", dir.path()).spawn();
    let shown = terminal.await_text(|text| text.matches(" elapsed").count() > drawn_before + 4);
    assert!(shown.contains("limits scrubs to 65.5 kB/s"), "{shown:?}");
    let advice = shown.split_once(" and run this").unwrap().0;
    let advised_flags = &advice[advice.rfind("--").unwrap()..];

    broker.terminate();
    let stopped = "corelog-broker: the broker stopped; the scrub resumes when it starts";
    let log = in_pipe.wait().log;
    assert!(log.starts_with("corelog-broker: ") && log.lines().count() == 1, "{log:?}");
    assert_eq!(on_terminal.wait().status.code(), Some(1));
    assert_eq!(lasting_text(terminal), format!("{stopped}\r\n"));

    let _broker = launcher.flags(advised_flags).start();
    command("scrub", dir.path()).expect_exit(0, "scrub complete");
}

#[test]
fn a_backup_shows_how_much_the_broker_has_saved() {
    let dir = temp_dir();
    let data = dir.path().join("data");
    let broker = broker_launcher(&data).start();
    fill(&broker, "1MiB");
    let index = data.join("streams/0/topics/0/partitions/0").join(index_file_name(0));
    until("the index", || index.exists(), |exists| *exists);
    // The backup stops after the first segment.
    let stall = BlockingFile::replace(&index);
    let terminal = Terminal::open();
    let backup = spawn_on(&terminal, command("backup", &data).arg(dir.path().join("backup")));
    terminal.await_text(|text| text.contains("backup: 1.50 MB of 3.00 MB (50%)"));
    drop(stall);
    backup.wait().assert_success();
    assert!(lasting_text(terminal).starts_with("backup complete: "));
}

#[test]
fn a_broker_stops_although_its_terminal_is_stalled() {
    let dir = temp_dir();
    let terminal = Terminal::open();
    let redirect = format!("exec 2>{}", terminal.path().display());
    let broker = broker_launcher(&dir).env("TERM", "xterm").with_shell_setup(&redirect).start();
    tcflow(terminal.device(), Action::OOff).unwrap();
    broker.terminate();
}
