//! Cuts the power under a broker that has no option. Needs root.

mod crashes;

use corelog_interop::disk::{SimulatedDisk, enter_mount_namespace};
use corelog_interop::test_data_parent_dir;

/// This must remain the only test here, because it executes the whole program again.
#[tokio::test(flavor = "multi_thread")]
async fn the_defaults_lose_nothing_that_was_acknowledged_or_polled_in_a_power_cut() {
    enter_mount_namespace().unwrap();
    let directory = tempfile::tempdir_in(test_data_parent_dir()).unwrap();
    let mount_point = directory.path().join("disk");
    let mut disk = SimulatedDisk::new(&mount_point).unwrap();
    crashes::crash_and_verify(&mount_point, Some(&mut disk)).await;
}
