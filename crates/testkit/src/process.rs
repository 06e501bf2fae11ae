//! Tests that need a process of their own.

use std::env;
use std::process::Command;

/// Set in the process that [`isolate_test_and_check_is_child`] starts.
const IS_CHILD_ENV: &str = "CORELOG_TEST_ALONE";

/// Runs the test with the full path `test_name` alone in a child process. Returns true in the
/// child, which should then run the test's body. Returns false in the parent, once the child has
/// passed.
///
/// # Panics
/// If the test fails or does not exist.
pub fn isolate_test_and_check_is_child(test_name: &str) -> bool {
    if env::var_os(IS_CHILD_ENV).is_some() {
        return true;
    }
    let child = Command::new(env::current_exe().expect("the test binary has a path"))
        .args([test_name, "--exact", "--nocapture"])
        .env(IS_CHILD_ENV, "1")
        .output()
        .expect("the test binary starts");
    let out = String::from_utf8_lossy(&child.stdout);
    let err = String::from_utf8_lossy(&child.stderr);
    assert!(child.status.success() && out.contains(" 1 passed"), "{out}{err}");
    false
}
