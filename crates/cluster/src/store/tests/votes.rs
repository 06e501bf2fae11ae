//! Tests of storing a vote on a slow disk.

use std::time::Instant;

use openraft::storage::RaftLogStorage;

use super::harness::TestNode;
use crate::entry::Vote;

#[tokio::test]
async fn the_time_to_store_a_vote_is_measured() {
    let mut node = TestNode::bootstrapped().await;
    let store = node.store.clone();
    let vote = Vote::new(9, 1);
    store.wait_until_all_flushed().await;
    let busy = store.write_lock.lock().await;
    let delay = async {
        let began = Instant::now();
        tokio::task::yield_now().await;
        let held = began.elapsed();
        drop(busy);
        held
    };
    let (saved, held) = tokio::join!(node.store.save_vote(&vote), delay);
    saved.unwrap();
    assert!(store.state().vote_save_time > held, "the wait for the disk counts");
}
