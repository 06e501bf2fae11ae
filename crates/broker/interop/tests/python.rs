//! The Python client: runs the scenarios of `python/scenarios.py`, with and without TLS.

use corelog_interop::{Broker, Transport, over_tcp_and_tls};
use iggy::prelude::*;

over_tcp_and_tls!(
    users_and_permissions_survive_a_kill,
    only_an_existing_token_logs_in,
    messages_can_be_sent_and_consumed_in_a_group
);

async fn users_and_permissions_survive_a_kill(transport: Transport) {
    let mut broker = Broker::start_with_transport(transport);
    broker.run_python("users_before_a_kill", &[]);
    broker.kill_and_restart();
    broker.run_python("users_after_a_kill", &[]);
}

/// The Python client can log in with a token, but has no methods to manage tokens.
async fn only_an_existing_token_logs_in(transport: Transport) {
    let broker = Broker::start_with_transport(transport);
    let root = broker.client().await;
    let create = |name| root.create_personal_access_token(name, IggyExpiry::NeverExpire);
    let kept = create("kept").await.unwrap();
    let deleted = create("deleted").await.unwrap();
    root.delete_personal_access_token("deleted").await.unwrap();
    broker.run_python("tokens", &[&kept.token, &deleted.token]);
}

async fn messages_can_be_sent_and_consumed_in_a_group(transport: Transport) {
    Broker::start_with_transport(transport).run_python("messages_and_a_group", &[]);
}

#[test]
fn the_python_client_rejects_an_untrusted_certificate() {
    Broker::start_with_transport(Transport::Tls).run_python("an_untrusted_certificate", &[]);
}
