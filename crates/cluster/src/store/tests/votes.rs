//! Votes on a slow disk.

use std::time::{Duration, Instant};

use openraft::storage::RaftLogStorage;

use super::rig::Rig;
use crate::entry::Vote;
use crate::health::slow_disk;
use crate::timing::Timing;

#[tokio::test]
async fn a_vote_that_is_stored_too_late_for_an_election_is_explained() {
    let mut node = Rig::founder().await;
    let (store, vote) = (node.store.clone(), Vote::new(9, 1));
    store.all_flushed().await;
    let busy = store.disk.lock().await;
    let delay = async {
        let began = Instant::now();
        tokio::task::yield_now().await;
        let held = began.elapsed();
        drop(busy);
        held
    };
    let (saved, held) = tokio::join!(node.store.save_vote(&vote), delay);
    saved.unwrap();
    assert!(store.state().vote_time > held, "the wait for the disk counts");

    store.state().vote_time = Duration::from_millis(600);
    let why = slow_disk(&store, Timing::DEFAULT).unwrap();
    let advised = why.split("timeout to ").nth(1).unwrap().strip_suffix("s on every node");
    let advised = Timing(Duration::from_secs(advised.unwrap().parse().unwrap()));
    assert_eq!(slow_disk(&store, advised), None, "{why}");
}
