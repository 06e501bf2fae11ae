//! Child processes of a test.

use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};

/// A process that goes with the test, however that ends.
pub(crate) struct Program(pub(crate) Child);

impl Drop for Program {
    fn drop(&mut self) {
        // It has ended already where all went well.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Asks the program to end.
pub(crate) fn signal(process: &Program, signal: Signal) {
    kill_process(Pid::from_child(&process.0), signal).unwrap();
}
