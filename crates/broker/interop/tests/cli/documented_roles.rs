//! Tests the grants in `docs/security.md` and the runbook's command for an idle group, with each
//! released client.

use std::time::Duration;

use corelog_interop::{Broker, PASSWORD, id, messages};
use futures_util::StreamExt;
use iggy::prelude::*;

use super::{assert_fails, assert_ok, assert_ok_as};

/// A broker with two topics, and the user `app` with the documented grant of `role` on the first.
fn broker_with_role(role: &str) -> Broker {
    let manual = include_str!("../../../../../docs/security.md");
    let row = manual.lines().find(|line| line.starts_with(&format!("| {role} |"))).unwrap();
    let broker = Broker::start();
    let grant = row.split('`').nth(1).unwrap();
    assert_ok(&broker, "stream create shop", &[]);
    assert_ok(&broker, "topic create shop orders 1 none", &[]);
    assert_ok(&broker, "topic create shop bills 1 none", &[]);
    assert_ok(&broker, "message send shop orders first second", &[]);
    assert_ok(&broker, &format!("user create app {PASSWORD} --stream-permissions {grant}"), &[]);
    assert_denied(&broker, "message send --partition-id 0 shop bills x");
    assert_denied(&broker, "topic purge shop orders");
    broker
}

fn assert_allowed(broker: &Broker, args: &str) {
    assert_ok_as(broker, &format!("-u app -p {PASSWORD}"), args, &[]);
}

fn assert_denied(broker: &Broker, args: &str) {
    assert_fails(broker, &format!("-u app -p {PASSWORD} {args}"), "Unauthorized");
}

async fn log_in_as_app(broker: &Broker) -> IggyClient {
    broker.endpoint().login("app", PASSWORD).await.unwrap()
}

#[test]
fn a_write_only_producer_must_name_its_partition() {
    let broker = broker_with_role("Write-only producer");
    assert_allowed(&broker, "message send --partition-id 0 shop orders x");
    broker.run_python("app_sends", &[]);
    assert_denied(&broker, "message send shop orders x");
    assert_denied(&broker, "message poll --first shop orders 0");
}

#[tokio::test]
async fn the_producer_role_may_send_with_balanced_and_keyed_partitioning() {
    let broker = broker_with_role("Producer");
    assert_allowed(&broker, "message send shop orders x");
    assert_denied(&broker, "message poll --first shop bills 0");
    let app = log_in_as_app(&broker).await;
    for by in [Partitioning::balanced(), Partitioning::messages_key_u32(7)] {
        app.send_messages(&id("shop"), &id("orders"), &by, &mut messages(&["x"])).await.unwrap();
    }
    let producer = app.producer("shop", "orders").unwrap().build();
    assert!(matches!(producer.init().await, Err(IggyError::Unauthorized)));
}

#[tokio::test]
async fn the_documented_grant_lets_a_high_level_producer_send() {
    let broker = broker_with_role("High-level producer");
    let app = log_in_as_app(&broker).await;
    let producer = app.producer("shop", "orders").unwrap().build();
    producer.init().await.unwrap();
    producer.send(messages(&["third"])).await.unwrap();
    assert_ok(&broker, "message poll --last shop orders 0", &["third"]);
}

#[test]
fn the_consumer_role_may_poll_its_topic_and_store_its_offset() {
    let broker = broker_with_role("Consumer");
    assert_allowed(&broker, "message poll --first shop orders 0");
    assert_allowed(&broker, "consumer-offset set me shop orders 0 1");
    assert_denied(&broker, "message poll --first shop bills 0");
}

#[tokio::test]
async fn a_high_level_consumer_resumes_at_the_group_offset_that_an_operator_set() {
    let broker = broker_with_role("High-level consumer");
    assert_denied(&broker, "message send shop orders x");
    broker.run_python("app_consumes", &["first"]);
    assert_allowed(&broker, "consumer-group create shop orders billing");
    assert_ok(&broker, "consumer-offset set --kind consumer-group billing shop orders 0 0", &[]);
    let app = log_in_as_app(&broker).await;
    for (builder, expected) in [
        (app.consumer("me", "shop", "orders", 0), "first"),
        (app.consumer_group("billing", "shop", "orders"), "second"),
    ] {
        let mut consumer = builder.unwrap().build();
        consumer.init().await.unwrap();
        let next = tokio::time::timeout(Duration::from_secs(30), consumer.next()).await;
        assert_eq!(next.unwrap().unwrap().unwrap().message.payload, expected);
        consumer.shutdown().await.unwrap();
    }
}
