//! The pauses that the released SDK's own timeouts set. `--nocapture` prints them.

mod scene;

use std::net::TcpStream;
use std::time::Duration;

use scene::{Route, Scene};

#[tokio::test]
async fn clients_wait_for_a_frozen_leader() {
    let scene = Scene::new(Route::Direct).await;
    scene.freeze_leader();
    assert!(scene.pauses(210, "frozen").await.iter().all(|pause| *pause > 30.0));
}

#[tokio::test]
async fn clients_wait_for_a_silent_host() {
    let scene = Scene::new(Route::Direct).await;
    scene.freeze_leader();
    // With a full accept queue, the port ignores new connections like a host without power.
    let address = scene.first.address.parse().unwrap();
    while TcpStream::connect_timeout(&address, Duration::from_millis(200)).is_ok() {}
    scene.resumes_within(60, "silent").await;
}

#[tokio::test]
async fn a_new_client_needs_its_first_address() {
    let mut scene = Scene::new(Route::Direct).await;
    scene.cluster.nodes[scene.leader].kill();
    scene.resumes_within(8, "killed").await;
    assert!(!scene.admits_within(60, "killed").await);
}

#[tokio::test]
async fn clients_pace_their_reconnections_to_a_proxy() {
    let scene = Scene::new(Route::Proxy).await;
    scene.freeze_leader();
    scene.resumes_within(30, "frozen, with a proxy").await;
}
