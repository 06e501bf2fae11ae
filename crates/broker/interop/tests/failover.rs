//! Tests that released clients fail over from a failed leader. `--nocapture` prints the length of
//! each outage.

mod scene;

use corelog_testkit::wait::until;
use scene::{ClientRoute, FailoverFixture};

#[tokio::test]
async fn clients_fail_over_when_the_leader_is_isolated() {
    let fixture = FailoverFixture::new(ClientRoute::Direct).await;
    fixture.isolate_leader();
    fixture.assert_clients_resume_within(8, "isolated").await;
    assert!(fixture.serves_new_client_within(30, "isolated").await);
}

#[tokio::test]
async fn clients_fail_over_when_the_leader_is_removed_from_the_cluster() {
    let fixture = FailoverFixture::new(ClientRoute::Direct).await;
    let peer = &fixture.cluster.nodes[fixture.leader_index].advertised_peer_address;
    fixture.cluster.run_admin_command(fixture.leader_index, &["remove", peer]).unwrap();
    fixture.assert_clients_resume_within(8, "removed").await;
}

#[tokio::test]
async fn clients_fail_over_when_the_leader_becomes_a_follower() {
    let fixture = FailoverFixture::new(ClientRoute::Direct).await;
    fixture.isolate_leader();
    let leads = |node: usize| {
        fixture.cluster.nodes[node].http_get("/leader").is_some_and(|it| it.contains(" 200 "))
    };
    let successor = || (0..3).find(|node| *node != fixture.leader_index && leads(*node));
    until("a successor", successor, Option::is_some);
    assert!(!leads(fixture.leader_index));
    fixture.isolated.lock().unwrap().take();
    fixture.cluster.await_ready_leader().unwrap();
    fixture.assert_clients_resume_within(8, "deposed").await;
}

#[tokio::test]
async fn a_proxy_moves_clients_off_a_frozen_leader() {
    let fixture = FailoverFixture::new(ClientRoute::ProxyWithoutReconnectDelay).await;
    fixture.freeze_leader();
    fixture.assert_clients_resume_within(8, "frozen, with a proxy").await;
    assert!(fixture.serves_new_client_within(8, "frozen, with a proxy").await);
}

#[tokio::test]
async fn a_proxy_moves_clients_off_a_killed_leader() {
    let mut fixture = FailoverFixture::new(ClientRoute::ProxyWithoutReconnectDelay).await;
    fixture.cluster.nodes[fixture.leader_index].kill();
    fixture.assert_clients_resume_within(8, "killed, with a proxy").await;
    assert!(fixture.serves_new_client_within(8, "killed, with a proxy").await);
}
