//! Measures the interruptions that result from the released SDK's own timeouts. `--nocapture`
//! prints them.

mod scene;

use std::net::TcpStream;
use std::time::Duration;

use scene::{ClientRoute, FailoverFixture};

#[tokio::test]
async fn clients_block_for_over_30_seconds_on_a_frozen_leader() {
    let fixture = FailoverFixture::new(ClientRoute::Direct).await;
    fixture.freeze_leader();
    assert!(fixture.measure_outages(210, "frozen").await.iter().all(|pause| *pause > 30.0));
}

#[tokio::test]
async fn clients_fail_over_from_a_silent_host_within_a_minute() {
    let fixture = FailoverFixture::new(ClientRoute::Direct).await;
    fixture.freeze_leader();
    // With a full accept queue, the port ignores new connections like a host without power.
    let address = fixture.seed_endpoint.address.parse().unwrap();
    while TcpStream::connect_timeout(&address, Duration::from_millis(200)).is_ok() {}
    fixture.assert_clients_resume_within(60, "silent").await;
}

#[tokio::test]
async fn a_new_client_cannot_connect_if_its_seed_node_is_dead() {
    let mut fixture = FailoverFixture::new(ClientRoute::Direct).await;
    fixture.cluster.nodes[fixture.leader_index].kill();
    fixture.assert_clients_resume_within(8, "killed").await;
    assert!(!fixture.serves_new_client_within(60, "killed").await);
}

#[tokio::test]
async fn clients_pace_their_reconnections_to_a_proxy() {
    let fixture = FailoverFixture::new(ClientRoute::Proxy).await;
    fixture.freeze_leader();
    fixture.assert_clients_resume_within(30, "frozen, with a proxy").await;
}
