//! Output that appears only on a terminal: the progress line, and shortened lines.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use corelog_testkit::terminal::{ERASE_LINE, Terminal};

use crate::engine::populated_engine;
use crate::support::{ScratchDir, Segment, command_on, try_run};

#[test]
fn terminal_rows_are_shortened_and_piped_rows_keep_every_field() {
    let (scratch, _engine) = populated_engine(true);
    let on_terminal = |words: &str| {
        let terminal = Terminal::open();
        let status = command_on(&format!("{words} --color never"), &scratch)
            .stdout(terminal.device())
            .status();
        assert!(status.unwrap().success());
        terminal.finish().replace('\r', "")
    };
    for command in ["show", "show --payload text", "follow --tail 8 --limit 8"] {
        let brief = on_terminal(command);
        let piped = try_run(command, &scratch).out;
        assert_eq!(brief.lines().filter(|line| line.len() <= 120).count(), 8, "{brief}");
        assert_eq!(piped.matches(if command == "show" { " sum " } else { " id " }).count(), 8);
        assert_eq!(on_terminal(&format!("{command} --wide")), piped);
    }
}

/// Writes a partition with two segments of 1 MB.
fn partition_of_two_segments() -> ScratchDir {
    let scratch = ScratchDir::new();
    for first_offset in [0, 4] {
        let mut segment = Segment::new(0, first_offset, &[]);
        (0..4).for_each(|_| segment.push_batch(0, &[vec![7; 250_000]]));
        segment.write(&scratch, "0");
    }
    scratch
}

fn spawn(words: &str, path: &Path, out: impl Into<Stdio>, err: impl Into<Stdio>) -> Child {
    let mut command = command_on(words, path);
    command
        .env("TERM", "xterm")
        .stdin(Stdio::piped())
        .stdout(out)
        .stderr(err)
        .spawn()
        .expect("it starts")
}

#[test]
fn progress_covers_all_files_of_a_command_and_is_cleared() {
    let scratch = partition_of_two_segments();
    let terminal = Terminal::open();
    let fifo = scratch.join("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let words = format!("extract --output {}", fifo.display());
    let mut child = spawn(&words, &scratch.join("0"), Stdio::null(), terminal.device());
    // The command waits within the fifth batch until the rest is read.
    let mut output = File::open(&fifo).unwrap();
    output.read_exact(&mut vec![0; 1_100_000]).unwrap();
    terminal.await_text(|text| text.contains("extract: 1.25 MB of 2.00 MB (62%), "));
    output.read_to_end(&mut Vec::new()).unwrap();
    assert!(child.wait().unwrap().success());
    let shown = terminal.finish();
    assert!(!shown.rsplit(ERASE_LINE).next().unwrap().contains("elapsed"), "{shown:?}");
}

#[test]
fn progress_gives_way_to_results_and_stays_out_of_pipes() {
    let scratch = partition_of_two_segments();
    let stdin = Path::new("-");
    let partition = scratch.join("0");
    let terminal = Terminal::open();
    let beside_pipe = Terminal::open();
    // The reader of this one's output may be a pager, which then owns the terminal.
    let mut writing = spawn("extract", &partition, Stdio::piped(), beside_pipe.device());
    writing.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let piped = spawn("verify", stdin, Stdio::piped(), Stdio::piped());
    let on_terminal = spawn("verify", stdin, terminal.device(), terminal.device());
    terminal.await_text(|text| text.matches("verify: 00:00:").count() > 1);

    let [piped, _] = [piped, on_terminal].map(|mut child| {
        child.stdin.take().unwrap().write_all(&Segment::new(0, 0, &[1]).bytes).unwrap();
        child.wait_with_output().unwrap()
    });
    assert!(piped.status.success() && piped.stderr.is_empty(), "{piped:?}");
    let shown = terminal.finish().replace("\r\n", "\n");
    assert_eq!(shown.rsplit(ERASE_LINE).next().unwrap().as_bytes(), piped.stdout, "{shown:?}");

    beside_pipe.await_text(|text| !text.rsplit(ERASE_LINE).next().unwrap().contains("elapsed"));
    assert!(writing.wait_with_output().unwrap().status.success());
}
