//! Tests the broker on in-memory file systems, which may lack O_DIRECT.

use crate::launch::{broker_launcher, temp_dir};

#[test]
fn missing_o_direct_is_an_error_that_names_the_flag_only_if_it_is_required() {
    let dir = temp_dir();
    let launcher = broker_launcher("ram/data")
        .working_dir(&dir)
        .with_shell_setup("mkdir -p ram && mount -t ramfs none ram");
    let launcher = launcher.with_wrapper_command(&["unshare", "-m"]);
    let log = launcher.start().terminate();
    assert!(log.contains("direct_io=false"), "{log}");
    let text = launcher.flags("--direct-io required").run_to_exit().log;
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
