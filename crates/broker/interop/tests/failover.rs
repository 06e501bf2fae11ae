//! Released clients leave a leader that has failed. `--nocapture` prints their pauses.

mod scene;

use corelog_testkit::wait::until;
use scene::{Route, Scene};

#[tokio::test]
async fn clients_leave_an_isolated_leader() {
    let scene = Scene::new(Route::Direct).await;
    scene.isolate_leader();
    scene.resumes_within(8, "isolated").await;
    assert!(scene.admits_within(30, "isolated").await);
}

#[tokio::test]
async fn clients_leave_a_removed_leader() {
    let scene = Scene::new(Route::Direct).await;
    let peer = &scene.cluster.nodes[scene.leader].advertised;
    scene.cluster.command(scene.leader, &["remove", peer]).unwrap();
    scene.resumes_within(8, "removed").await;
}

#[tokio::test]
async fn clients_leave_a_leader_that_became_a_follower() {
    let scene = Scene::new(Route::Direct).await;
    scene.isolate_leader();
    let leads = |node: usize| {
        scene.cluster.nodes[node].get("/leader").is_some_and(|it| it.contains(" 200 "))
    };
    let successor = || (0..3).find(|node| *node != scene.leader && leads(*node));
    until("a successor", successor, Option::is_some);
    assert!(!leads(scene.leader));
    scene.isolated.lock().unwrap().take();
    scene.cluster.ready().unwrap();
    scene.resumes_within(8, "deposed").await;
}

#[tokio::test]
async fn a_proxy_moves_clients_off_a_frozen_leader() {
    let scene = Scene::new(Route::ProxyWithoutPacing).await;
    scene.freeze_leader();
    scene.resumes_within(8, "frozen, with a proxy").await;
    assert!(scene.admits_within(8, "frozen, with a proxy").await);
}

#[tokio::test]
async fn a_proxy_hides_a_dead_node() {
    let mut scene = Scene::new(Route::ProxyWithoutPacing).await;
    scene.cluster.nodes[scene.leader].kill();
    scene.resumes_within(8, "killed, with a proxy").await;
    assert!(scene.admits_within(8, "killed, with a proxy").await);
}
