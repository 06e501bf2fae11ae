//! The Python client: runs the scenarios of `python/scenarios.py`, with and without TLS.

use std::process::Command;

use corelog_interop::{Broker, PASSWORD, Transport, over_tcp_and_tls, program};
use iggy::prelude::*;

over_tcp_and_tls!(users_and_permissions, tokens, messages_and_a_group);

fn run(broker: &Broker, scenario: &str, args: &[&str]) {
    let mut command = Command::new(program("CORELOG_PYTHON"));
    // Isolated, so that no variable of the caller turns assertions off.
    command.args(["-I", concat!(env!("CARGO_MANIFEST_DIR"), "/python/scenarios.py"), scenario]);
    command.args(args).env("BROKER_ADDRESS", broker.address()).env("BROKER_PASSWORD", PASSWORD);
    command.env("BROKER_CA", broker.endpoint().ca.clone().unwrap_or_default());
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{scenario}: {}\n{errors}", output.status);
}

async fn users_and_permissions(transport: Transport) {
    let mut broker = Broker::start_over(transport);
    run(&broker, "users_before_a_kill", &[]);
    broker.kill_and_restart();
    run(&broker, "users_after_a_kill", &[]);
}

/// The Python client can log in with a token, but has no methods to manage tokens.
async fn tokens(transport: Transport) {
    let broker = Broker::start_over(transport);
    let root = broker.client().await;
    let create = |name| root.create_personal_access_token(name, IggyExpiry::NeverExpire);
    let (kept, deleted) = (create("kept").await.unwrap(), create("deleted").await.unwrap());
    root.delete_personal_access_token("deleted").await.unwrap();
    run(&broker, "tokens", &[&kept.token, &deleted.token]);
}

async fn messages_and_a_group(transport: Transport) {
    run(&Broker::start_over(transport), "messages_and_a_group", &[]);
}

#[test]
fn an_untrusted_certificate() {
    run(&Broker::start_over(Transport::Tls), "an_untrusted_certificate", &[]);
}
