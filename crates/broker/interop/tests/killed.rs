//! Kills a broker that has no option. `system.rs` does the same with power cuts.

mod crashes;

use corelog_interop::test_data_parent_dir;

#[tokio::test(flavor = "multi_thread")]
async fn the_defaults_lose_nothing_that_was_acknowledged_or_polled_in_a_kill() {
    crashes::crash_and_verify(&test_data_parent_dir(), None).await;
}
