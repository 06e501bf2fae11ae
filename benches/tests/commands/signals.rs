//! A hangup stops a run cleanly, unless it is ignored.

use std::process::Command;

use rustix::process::Signal;

use crate::support::{Running, dir, names};

#[test]
fn a_hangup_leaves_no_files_and_respects_nohup() {
    for (action, total, code) in [("default", "10M", 130), ("ignore", "100K", 0)] {
        let dir = dir(&format!("hangup-{action}"));
        let mut command = Command::new("env");
        command.arg(format!("--{action}-signal=HUP")).arg(env!("CARGO_BIN_EXE_corelog-bench"));
        command.current_dir(&dir);
        let words = format!(
            "run --total {total} --rounds 1 --rate 100K --batch-messages 1 --durable-samples 0 \
             --dir here --json out.json"
        );
        let mut run = Running::spawn(command, &dir, &words);
        run.until("it starts a round", || dir.join("here/round-0").exists());
        assert_eq!(run.signal(Signal::HUP), Some(code));
        assert_eq!(names(&dir), ["out.json"]);
    }
}
