//! The command-line client, driven through the commands of the README and through most others.

mod recipes;

use std::process::Command;

use corelog_interop::{Broker, PASSWORD, Transport, USER, program};

/// Runs the client against `broker` and returns what it printed. It sees none of the caller's
/// contexts, credentials or keyring.
fn run(broker: &Broker, args: &str) -> Result<String, String> {
    let home = tempfile::tempdir().unwrap();
    let output = Command::new(program("CORELOG_IGGY_CLI"))
        .env_clear()
        .env("HOME", home.path())
        .env("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={}/none", home.path().display()))
        .args(["--tcp-server-address", broker.address()])
        .args(args.split(' '))
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// As [`run`], logged in as root.
fn iggy(broker: &Broker, args: &str) -> Result<String, String> {
    run(broker, &format!("-u {USER} -p {PASSWORD} {args}"))
}

/// A command that fails and prints `expected`; `args` include the credentials.
fn fails(broker: &Broker, args: &str, expected: &str) {
    let text = run(broker, args).expect_err(args);
    assert!(text.contains(expected), "{args}: no {expected:?} in {text}");
}

/// A command of root that works and prints `expected`, in this order.
fn works(broker: &Broker, args: &str, expected: &[&str]) {
    works_as(broker, &format!("-u {USER} -p {PASSWORD}"), args, expected);
}

fn works_as(broker: &Broker, credentials: &str, args: &str, expected: &[&str]) {
    let text = run(broker, &format!("{credentials} {args}"));
    let text = text.unwrap_or_else(|text| panic!("{args}: {text}"));
    let mut rest = &text[..];
    for part in expected {
        let at = rest.find(part).unwrap_or_else(|| panic!("{args}: no {part:?} in {text}"));
        rest = &rest[at + part.len()..];
    }
}

#[test]
fn the_commands_of_the_readme() {
    let broker = Broker::start();
    works(&broker, "stream create shop", &["created"]);
    works(&broker, "topic create shop orders 1 none", &["created"]);
    works(&broker, "message send --partition-id 0 shop orders hello world", &["Sent messages"]);
    works(
        &broker,
        "message poll shop orders 0 --offset 0 --message-count 10",
        &["Polled 2 messages", "hello", "world"],
    );
}

#[test]
fn streams_topics_partitions_and_options() {
    let broker = Broker::start();
    works(&broker, "ping -c 2", &["sequence id: 2"]);
    works(&broker, "stream create shop", &[]);
    works(&broker, "topic create shop orders 2 gzip 1day", &["created"]);
    works(&broker, "topic create shop bills 1 none --set segment_size=1MiB", &["created"]);
    works(&broker, "topic list shop", &["orders", "gzip", "bills", "none"]);
    works(&broker, "topic update shop orders sales none", &["updated"]);
    works(&broker, "topic get shop sales", &["sales", "none"]);
    works(&broker, "partition create shop sales 3", &["Created 3 partitions"]);
    works(&broker, "partition delete shop sales 1", &["Deleted 1 partition"]);
    works(&broker, "topic get shop sales", &["Partitions count", "4"]);
    works(&broker, "stream get shop", &["shop"]);
    works(&broker, "stream update shop store", &["updated"]);
    works(&broker, "stream list", &["store"]);
    works(&broker, "options topic", &["compression_algorithm", "preallocate_segments"]);
    works(&broker, "topic purge store sales", &["purged"]);
    works(&broker, "topic delete store bills", &["deleted"]);
    works(&broker, "stream purge store", &["purged"]);
    works(&broker, "stream delete store", &["deleted"]);
    assert!(iggy(&broker, "stream delete store").is_err());
}

#[test]
fn messages_offsets_groups_and_the_broker_itself() {
    let broker = Broker::start();
    works(&broker, "stream create shop", &[]);
    works(&broker, "topic create shop orders 3 none", &[]);
    works(&broker, "message send --message-key key1 shop orders keyed", &["Sent"]);
    works(&broker, "message poll shop orders 1 --first --message-count 1", &["keyed"]);
    works(&broker, "message send shop orders balanced", &["Sent"]);
    works(&broker, "message flush shop orders 1 --fsync", &["Flushed"]);
    works(&broker, "consumer-offset set 1 shop orders 1 0", &["set to 0"]);
    works(&broker, "consumer-offset get 1 shop orders 1", &["Stored offset", "0"]);
    works(&broker, "consumer-group create shop orders g", &["created"]);
    works(&broker, "consumer-group list shop orders", &["g"]);
    works(&broker, "consumer-group get shop orders g", &["g"]);
    works(&broker, "consumer-group delete shop orders g", &["deleted"]);
    works(&broker, "stats", &["Iggy Server PID"]);
    works(&broker, "me", &["TCP"]);
    works(&broker, "client list", &["TCP"]);
    works(&broker, "cluster metadata", &["leader", "healthy"]);
}

#[test]
fn users_and_their_permissions() {
    const SEND: &str = "message send --partition-id 0 shop orders hello";
    const POLL: &str = "message poll shop orders 0 --first --message-count 1";
    let mut broker = Broker::start();
    works(&broker, "stream create shop", &[]);
    works(&broker, "topic create shop orders 1 none", &[]);
    works(&broker, "user create ada first -s 0#0:s_msg", &["ada", "created"]);
    works(&broker, "user list", &["iggy", "ada"]);
    works(&broker, "user get ada", &["ada", "active", "Send Messages", "true"]);
    works_as(&broker, "-u ada -p first", SEND, &["Sent"]);
    fails(&broker, &format!("-u ada -p first {POLL}"), "Unauthorized");

    works(&broker, "user permissions ada -g p_msg", &["updated"]);
    works(&broker, "user name ada grace", &["updated"]);
    works_as(&broker, "-u grace -p first", "user password grace first second", &["changed"]);
    broker.kill_and_restart();
    works_as(&broker, "-u grace -p second", POLL, &["hello"]);
    fails(&broker, &format!("-u grace -p second {SEND}"), "Unauthorized");
    fails(&broker, &format!("-u grace -p first {POLL}"), "Invalid credentials");

    works(&broker, "user status grace inactive", &["updated"]);
    works(&broker, "user list", &["inactive", "grace"]);
    fails(&broker, &format!("-u grace -p second {POLL}"), "Invalid credentials");
    works(&broker, "user delete grace", &["deleted"]);
    assert!(!iggy(&broker, "user list").unwrap().contains("grace"));
}

#[test]
fn tokens() {
    let broker = Broker::start();
    let created = iggy(&broker, "pat create deploy 1day").unwrap();
    let token = created.split_whitespace().find(|word| word.len() == 68).expect(&created);
    works_as(&broker, &format!("-t {token}"), "pat list", &["deploy"]);
    // The client deletes the token at the broker, then fails because it finds no keyring.
    fails(&broker, &format!("-u {USER} -p {PASSWORD} pat delete deploy"), "No default store");
    fails(&broker, &format!("-t {token} pat list"), "Invalid personal access token");
}

/// `login` keeps its token in a desktop keyring, and has no other store. Its requests come first.
#[test]
fn login_without_a_keyring_fails_only_after_its_requests() {
    let broker = Broker::start();
    // The second one replaces the token of the first.
    for _ in 0..2 {
        fails(&broker, &format!("-u {USER} -p {PASSWORD} login"), "CommandError(Platform failure");
        works(&broker, "pat list", &["iggy-cli-session"]);
    }
}

/// The client trusts only its built-in public roots, so no test can take it past the handshake.
#[test]
fn tls_gets_as_far_as_the_unknown_issuer() {
    let broker = Broker::start_over(Transport::Tls);
    let log = tempfile::NamedTempFile::new().unwrap();
    let options = "--tcp-tls-enabled --tcp-reconnection-max-retries 0";
    iggy(&broker, &format!("{options} --debug {} stream list", log.path().display())).unwrap_err();
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("UnknownIssuer"), "{log}");
}
