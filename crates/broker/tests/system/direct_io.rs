//! Tests the broker on in-memory file systems, which may lack O_DIRECT.

use crate::launch::{broker_launcher, temp_dir};

#[test]
fn the_error_for_missing_o_direct_names_the_direct_io_flag() {
    let dir = temp_dir();
    let launcher = broker_launcher("ram/data")
        .working_dir(&dir)
        .with_shell_setup("mkdir ram && mount -t ramfs none ram");
    let text = launcher.with_wrapper_command(&["unshare", "-m"]).run_to_exit().log;
    assert!(text.contains("pass --direct-io preferred") && !text.contains("DirectIo::"), "{text}");
}

#[test]
fn tmpfs_causes_a_warning() {
    let dir = temp_dir();
    let launcher = broker_launcher("ram/data")
        .working_dir(&dir)
        .with_shell_setup("mkdir ram && mount -t tmpfs none ram");
    let log = launcher
        .flags("--direct-io preferred")
        .with_wrapper_command(&["unshare", "-m"])
        .start()
        .terminate();
    assert!(log.contains("data_on_tmpfs"), "{log}");
}
