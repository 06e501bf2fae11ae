//! The programs, privileges and mount namespace that power-cut harnesses need.

use std::fmt;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The environment variable that tells the re-executed program that it already has its own mount
/// namespace.
const IN_MOUNT_NAMESPACE_ENV_VAR: &str = "CORELOG_POWERCUT_APART";

/// A failure of the test environment, which implies nothing about the engine.
#[derive(Debug, thiserror::Error)]
#[error("the test harness could not {action}: {reason}")]
pub struct HarnessError {
    /// The action that was attempted.
    pub action: String,
    /// The error, and the remedy if one is known.
    pub reason: String,
}

impl HarnessError {
    /// Describes an `error` that occurred when the action `verb` was applied to `path`.
    pub fn new(verb: &str, path: &Path, error: &dyn fmt::Display) -> HarnessError {
        HarnessError { action: format!("{verb} {}", path.display()), reason: error.to_string() }
    }
}

/// Runs `command` to completion and returns its standard output.
///
/// # Errors
/// If it cannot be started or fails. The error includes its standard error.
pub fn run_command(command: &mut Command) -> Result<String, HarnessError> {
    let doing = format!("run {command:?}");
    match command.output() {
        Err(error) => Err(HarnessError { action: doing, reason: error.to_string() }),
        Ok(done) if done.status.success() => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
        Ok(done) => {
            let stderr = String::from_utf8_lossy(&done.stderr);
            Err(HarnessError {
                action: doing,
                reason: format!("{}: {}", done.status, stderr.trim()),
            })
        }
    }
}

/// Checks that this machine can simulate power cuts, and has `programs` as well as the programs
/// that are always needed.
///
/// # Errors
/// If a requirement is missing. The error includes the remedy.
pub fn check_power_cut_prerequisites(programs: &[&str]) -> Result<(), HarnessError> {
    let trouble = |what: &str| {
        Err(HarnessError { action: "simulate a power cut".to_owned(), reason: what.to_owned() })
    };
    if !rustix::process::geteuid().is_root() {
        return trouble(
            "mounting file systems and attaching loop devices requires root; in a container it \
             also requires CAP_SYS_ADMIN, /dev/fuse and /dev/loop-control",
        );
    }
    for (device, module) in [("/dev/fuse", "fuse"), ("/dev/loop-control", "loop")] {
        if !Path::new(device).exists() {
            return trouble(&format!("there is no {device}: `modprobe {module}`, or pass it in"));
        }
    }
    for program in ["losetup", "mount", "unshare"].iter().chain(programs) {
        if Command::new(program).arg("-V").output().is_err() {
            return trouble(&format!(
                "there is no {program}: install util-linux, e2fsprogs and xfsprogs"
            ));
        }
    }
    Ok(())
}

/// Re-executes this program in a private mount namespace, unless it has already done so. Its mounts
/// are then invisible to other processes, and disappear when it and its children exit, even after a
/// kill.
///
/// # Errors
/// If the program cannot be re-executed through `unshare`.
pub fn reexec_in_mount_namespace() -> Result<(), HarnessError> {
    if std::env::var_os(IN_MOUNT_NAMESPACE_ENV_VAR).is_some() {
        return Ok(());
    }
    let program = std::env::current_exe();
    let trouble = |error: io::Error| HarnessError {
        action: "start in a private mount namespace".to_owned(),
        reason: error.to_string(),
    };
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--propagation", "private", "--"]).arg(program.map_err(trouble)?);
    Err(trouble(
        unshare.args(std::env::args_os().skip(1)).env(IN_MOUNT_NAMESPACE_ENV_VAR, "1").exec(),
    ))
}
