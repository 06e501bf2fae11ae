//! Runs the backup command as root and as an unrelated user, on another user's data directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use corelog_testkit::broker::Launcher;
use corelog_testkit::small_disk::run_command;

use crate::launch::BROKER_EXECUTABLE;
use crate::test_broker::TestBroker;

const DATA_OWNER_UID: u32 = 54_321;
const OTHER_USER_UID: u32 = 54_322;

#[test]
fn a_backup_as_root_leaves_no_root_owned_files_and_other_users_are_refused() {
    // Other users may have no access to the build directory.
    let broker = TestBroker::start_in(&std::env::temp_dir(), |config| {
        config.direct_io = corelog::machine::DirectIo::Preferred;
    });
    let dir = broker.directory();
    fs::set_permissions(dir, Permissions::from_mode(0o777)).unwrap();
    run_command(Command::new("cp").arg(BROKER_EXECUTABLE).arg(dir));
    let back_up = |user: u32, data: &str, to: &str| {
        let launcher = Launcher::new(dir.join("corelog-broker")).working_dir(dir).run_as_uid(user);
        let exit =
            launcher.args(["--direct-io", "preferred", "--data", data, "backup", to]).run_to_exit();
        (exit.status.success(), exit.log)
    };
    let mut client = broker.log_in_with_topic(1, &[]);
    client.send_ok(0, &["x"]);
    for mode in [0o600, 0o666] {
        fs::set_permissions(dir.join("data/control.sock"), Permissions::from_mode(mode)).unwrap();
        let (is_done, error) = back_up(OTHER_USER_UID, "data", "refused");
        assert!(!is_done && error.contains("the broker's user"), "{error}");
    }
    assert!(back_up(0, "data", "stopped").0);
    run_command(
        Command::new("chown")
            .arg("-R")
            .arg(format!("{DATA_OWNER_UID}:{DATA_OWNER_UID}"))
            .arg(dir.join("stopped")),
    );
    let (is_done, error) = back_up(OTHER_USER_UID, "stopped", "refused");
    assert!(!is_done && error.contains("the broker's user"), "{error}");
    assert!(!dir.join("refused").exists());
    let (is_done, error) = back_up(0, "stopped", "copy");
    assert!(is_done, "{error}");
    let mut find = Command::new("find");
    assert_eq!(run_command(find.args(["stopped", "copy", "-user", "0"]).current_dir(dir)), "");
}
