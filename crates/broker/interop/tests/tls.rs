//! The SDK over TLS: frames that span many TLS records, and clients whose connection must fail.

use corelog_interop::{
    Broker, CertificateFiles, Endpoint, PASSWORD, Transport, USER, connect_without_retries, id,
    over_tcp_and_tls,
};
use iggy::prelude::*;

over_tcp_and_tls!(a_large_batch_comes_back_unchanged);

async fn a_large_batch_comes_back_unchanged(transport: Transport) {
    let broker = Broker::start_with_transport(transport);
    let client = broker.client().await;
    let stream = id("shop");
    let topic = id("orders");
    client.create_stream("shop").await.unwrap();
    let options = TopicCreateOptions { partitions_count: Some(1), ..TopicCreateOptions::default() };
    client.create_topic(&stream, "orders", &options).await.unwrap();
    // 10 MB, of lengths and contents that do not line up with TLS records.
    let payload =
        |number: usize| (0..100_000 + number).map(|at| ((at + number) % 251) as u8).collect();
    let payloads: Vec<Vec<u8>> = (0..100).map(payload).collect();
    let message = |bytes: &Vec<u8>| IggyMessage::builder().payload(bytes.clone().into()).build();
    let mut batch: Vec<_> = payloads.iter().map(|bytes| message(bytes).unwrap()).collect();
    let to = Partitioning::partition_id(0);
    client.send_messages(&stream, &topic, &to, &mut batch).await.unwrap();

    let me = Consumer::new(id("me"));
    let mut next = 0;
    while next < payloads.len() {
        let from = PollingStrategy::offset(next as u64);
        let polled = client.poll_messages(&stream, &topic, Some(0), &me, &from, 100, false).await;
        let polled = polled.unwrap().messages;
        assert!(!polled.is_empty(), "message {next} is missing");
        for message in polled {
            assert!(message.payload == payloads[next], "message {next} differs");
            next += 1;
        }
    }
}

#[tokio::test]
async fn only_a_client_that_trusts_the_certificate_can_connect() {
    let broker = Broker::start_with_transport(Transport::Tls);
    let trusting = broker.endpoint();
    let directory = tempfile::tempdir().unwrap();
    let other_ca = Some(CertificateFiles::generate(directory.path()).ca);
    let plain = Endpoint { ca: None, ..trusting.clone() };
    for (what, builder) in [
        ("another CA", Endpoint { ca: other_ca, ..trusting.clone() }.builder()),
        ("public roots", plain.builder().with_tls_enabled(true)),
        ("another name", trusting.builder().with_tls_domain("other.invalid".to_owned())),
    ] {
        let error = connect_without_retries(builder).await.err();
        assert_eq!(error, Some(IggyError::CannotEstablishConnection), "{what}");
    }
    assert!(plain.login(USER, PASSWORD).await.is_err(), "the port speaks only TLS");

    let by_name = trusting.builder().with_tls_domain("localhost".to_owned());
    connect_without_retries(by_name).await.unwrap().login_user(USER, PASSWORD).await.unwrap();
}
