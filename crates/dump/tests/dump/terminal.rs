//! Output that appears only on a terminal: progress through a long file, and shortened lines.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Stdio;

use corelog_format::admit;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::support::{ScratchDir, batch, dump, dump_command};

/// Longer than a GiB, so that reading takes long enough to show progress.
const LONG_LOG_BYTES: u64 = 3 << 30;
const PAYLOAD_BYTES: usize = 1 << 20;

/// Writes a sparse log in which each batch has one message of zeros.
fn write_long_sparse_log(scratch: &ScratchDir) -> PathBuf {
    let path = scratch.write_file("00000000000000000000.log", b"");
    let file = File::options().write(true).open(&path).expect("opened");
    let one = batch(0, 0, 1, &[vec![0; PAYLOAD_BYTES]]);
    let mut admitted = admit(&one).expect("our own");
    let len = one.len() as u64;
    for number in 0..LONG_LOG_BYTES / len {
        let header = admitted.stamp(0, number, 1 + number);
        let front = [&header, &one[header.len()..header.len() + 48]].concat();
        file.write_all_at(&front, number * len).expect("written");
    }
    file.set_len(LONG_LOG_BYTES / len * len).expect("sparse");
    path
}

fn open_pty_pair() -> (File, File) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&master).and_then(|()| unlockpt(&master)).expect("unlocked");
    let name = ptsname(&master, Vec::new()).expect("a name");
    let name = name.to_str().expect("UTF-8");
    (master.into(), File::options().read(true).write(true).open(name).expect("opened"))
}

fn read_terminal(mut master: File) -> String {
    let mut shown = Vec::new();
    // Once the other end of the terminal is closed, a read fails with EIO.
    if let Err(error) = master.read_to_end(&mut shown) {
        assert_eq!(error.raw_os_error(), Some(5));
    }
    String::from_utf8(shown).expect("UTF-8")
}

#[test]
fn terminal_rows_are_shortened_and_piped_rows_keep_every_field() {
    let (scratch, _engine) = crate::names::populated_engine(true);
    let on_terminal = |words: &str| {
        let (master, terminal) = open_pty_pair();
        let words = words.split(' ').chain(["--color", "never"]);
        let mut child =
            dump_command().args(words).arg(scratch.path()).stdout(terminal).spawn().unwrap();
        let shown = read_terminal(master);
        assert!(child.wait().unwrap().success());
        shown.replace('\r', "")
    };
    for command in ["show", "show --payload text", "follow --tail 8 --limit 8"] {
        let (brief, piped) =
            (on_terminal(command), crate::names::run_dump_on(&scratch, command).out);
        assert_eq!(brief.lines().filter(|line| line.len() <= 120).count(), 8, "{brief}");
        assert_eq!(piped.matches(" origin ").count(), 8);
        assert_eq!(on_terminal(&format!("{command} --wide")), piped);
    }
}

#[test]
fn progress_is_shown_on_a_terminal_and_then_cleared() {
    let scratch = ScratchDir::new();
    let path = write_long_sparse_log(&scratch);
    let (master, terminal) = open_pty_pair();
    let mut child = dump_command()
        .args(["verify", "--json"])
        .arg(&path)
        .stdout(Stdio::piped())
        .stderr(terminal)
        .spawn()
        .expect("it starts");
    let shown = read_terminal(master);
    let mut out = String::new();
    child.stdout.take().expect("a pipe").read_to_string(&mut out).expect("UTF-8");
    assert!(child.wait().expect("it ends").success());
    let clear = "\r\u{1b}[K";
    assert!(shown.starts_with(clear) && shown.ends_with(clear), "{shown:?}");
    assert!(shown.contains(" % of ") && shown.contains("/s"), "{shown:?}");
    assert!(!out.contains(" % of ") && out.contains("\"verdict\":\"clean\""), "{out:?}");
    // Without a terminal, no progress is shown.
    let output = dump(["verify", path.to_str().expect("UTF-8")]).expect_exit(0);
    assert_eq!(output.err, "");
}
