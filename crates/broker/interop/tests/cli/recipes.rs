//! The grants of `docs/security.md` and the runbook's command for an idle group, with each released client.

use std::time::Duration;

use corelog_interop::{Broker, PASSWORD, id, messages};
use futures_util::StreamExt;
use iggy::prelude::*;

use super::{fails, works, works_as};

/// A broker with two topics, and the user `app` with the documented grant of `role` on the first.
fn with_role(role: &str) -> Broker {
    let manual = include_str!("../../../../../docs/security.md");
    let row = manual.lines().find(|line| line.starts_with(&format!("| {role} |"))).unwrap();
    let (broker, grant) = (Broker::start(), row.split('`').nth(1).unwrap());
    works(&broker, "stream create shop", &[]);
    works(&broker, "topic create shop orders 1 none", &[]);
    works(&broker, "topic create shop bills 1 none", &[]);
    works(&broker, "message send shop orders first second", &[]);
    works(&broker, &format!("user create app {PASSWORD} --stream-permissions {grant}"), &[]);
    denied(&broker, "message send --partition-id 0 shop bills x");
    denied(&broker, "topic purge shop orders");
    broker
}

fn allowed(broker: &Broker, args: &str) {
    works_as(broker, &format!("-u app -p {PASSWORD}"), args, &[]);
}

fn denied(broker: &Broker, args: &str) {
    fails(broker, &format!("-u app -p {PASSWORD} {args}"), "Unauthorized");
}

async fn app(broker: &Broker) -> IggyClient {
    broker.endpoint().login("app", PASSWORD).await.unwrap()
}

#[test]
fn a_write_only_producer_names_its_partition() {
    let broker = with_role("Write-only producer");
    allowed(&broker, "message send --partition-id 0 shop orders x");
    broker.run_python("app_sends", &[]);
    denied(&broker, "message send shop orders x");
    denied(&broker, "message poll --first shop orders 0");
}

#[tokio::test]
async fn a_producer_balances_and_routes_by_key() {
    let broker = with_role("Producer");
    allowed(&broker, "message send shop orders x");
    denied(&broker, "message poll --first shop bills 0");
    let app = app(&broker).await;
    for by in [Partitioning::balanced(), Partitioning::messages_key_u32(7)] {
        app.send_messages(&id("shop"), &id("orders"), &by, &mut messages(&["x"])).await.unwrap();
    }
    let producer = app.producer("shop", "orders").unwrap().build();
    assert!(matches!(producer.init().await, Err(IggyError::Unauthorized)));
}

#[tokio::test]
async fn a_high_level_producer_sends() {
    let broker = with_role("High-level producer");
    let app = app(&broker).await;
    let producer = app.producer("shop", "orders").unwrap().build();
    producer.init().await.unwrap();
    producer.send(messages(&["third"])).await.unwrap();
    works(&broker, "message poll --last shop orders 0", &["third"]);
}

#[test]
fn a_consumer_polls_and_stores_its_offset() {
    let broker = with_role("Consumer");
    allowed(&broker, "message poll --first shop orders 0");
    allowed(&broker, "consumer-offset set me shop orders 0 1");
    denied(&broker, "message poll --first shop bills 0");
}

#[tokio::test]
async fn a_high_level_consumer_continues_where_an_operator_has_moved_its_group() {
    let broker = with_role("High-level consumer");
    denied(&broker, "message send shop orders x");
    broker.run_python("app_consumes", &["first"]);
    allowed(&broker, "consumer-group create shop orders billing");
    works(&broker, "consumer-offset set --kind consumer-group billing shop orders 0 0", &[]);
    let app = app(&broker).await;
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
