//! A wall clock for each node, through the preloaded library `clock.c`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use corelog_interop::disk::run_command;

pub const YEAR_SECONDS: i64 = 365 * 86_400;

pub struct ShiftableClock {
    shift_file: File,
    /// The environment variables that make a process use this clock.
    pub env: Vec<(&'static str, String)>,
}

/// Compiles the library into `directory`.
pub fn compile_preload_library(directory: &Path) -> Result<PathBuf, String> {
    let source = directory.join("clock.c");
    let library = directory.join("clock.so");
    fs::write(&source, include_str!("clock.c")).unwrap();
    run_command(
        Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl"),
    )?;
    Ok(library)
}

impl ShiftableClock {
    /// Creates a clock without a shift. The shift is stored in the file at `path`.
    pub fn new(library: &Path, path: &Path) -> ShiftableClock {
        let env = [("LD_PRELOAD", library), ("FAULTS_CLOCK", path)];
        let env = env.map(|(name, path)| (name, path.display().to_string())).to_vec();
        let clock = ShiftableClock { shift_file: File::create(path).unwrap(), env };
        clock.set_shift(0);
        clock
    }

    /// Sets the clock's offset from the machine's clock.
    pub fn set_shift(&self, seconds: i64) {
        self.shift_file.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_sees_the_shifted_time() {
        let directory = tempfile::tempdir().unwrap();
        let clock = ShiftableClock::new(
            &compile_preload_library(directory.path()).unwrap(),
            &directory.path().join("shift"),
        );
        let [before, after] = [0, YEAR_SECONDS].map(|seconds| {
            clock.set_shift(seconds);
            let date = run_command(Command::new("date").arg("+%s").envs(clock.env.clone()));
            date.unwrap().parse::<i64>().unwrap()
        });
        assert!((YEAR_SECONDS..YEAR_SECONDS + 3600).contains(&(after - before)));
    }
}
