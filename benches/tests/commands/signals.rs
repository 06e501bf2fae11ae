//! Tests that SIGHUP stops a run cleanly, unless the signal is ignored.

use std::process::Command;

use rustix::process::Signal;

use crate::support::{BenchProcess, empty_test_dir, entry_names};

#[test]
fn sighup_stops_a_run_cleanly_unless_it_is_ignored() {
    for (action, stop) in [("default", Signal::HUP), ("ignore", Signal::INT)] {
        let dir = empty_test_dir(&format!("hangup-{action}"));
        let mut command = Command::new("env");
        command.arg(format!("--{action}-signal=HUP")).arg(env!("CARGO_BIN_EXE_corelog-bench"));
        command.current_dir(&dir);
        let words = "run --total 10M --rounds 1 --rate 100K --batch-messages 1 --durable-samples 0 \
                     --dir here --json out.json";
        let mut run = BenchProcess::spawn(command, &dir, words);
        run.wait_until("it starts a round", || dir.join("here/round-0").exists(), |exists| *exists);
        assert_eq!(run.ignores(Signal::HUP), action == "ignore");
        assert_eq!(run.signal_and_wait(stop), Some(130));
        assert_eq!(entry_names(&dir), ["out.json"]);
    }
}
