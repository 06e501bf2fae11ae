//! A hangup stops a run cleanly, unless it is ignored.

use std::process::Command;

use rustix::process::Signal;

use crate::support::{Running, dir, names};

#[test]
fn a_hangup_leaves_no_files_and_respects_nohup() {
    for (action, stop) in [("default", Signal::HUP), ("ignore", Signal::INT)] {
        let dir = dir(&format!("hangup-{action}"));
        let mut command = Command::new("env");
        command.arg(format!("--{action}-signal=HUP")).arg(env!("CARGO_BIN_EXE_corelog-bench"));
        command.current_dir(&dir);
        let words = "run --total 10M --rounds 1 --rate 100K --batch-messages 1 --durable-samples 0 \
                     --dir here --json out.json";
        let mut run = Running::spawn(command, &dir, words);
        run.until("it starts a round", || dir.join("here/round-0").exists(), |exists| *exists);
        assert_eq!(run.ignores(Signal::HUP), action == "ignore");
        assert_eq!(run.signal(stop), Some(130));
        assert_eq!(names(&dir), ["out.json"]);
    }
}
