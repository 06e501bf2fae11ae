//! Runs the command-line client with the README's commands and with most of its other commands.

mod documented_roles;

use std::process::Command;

use corelog_interop::{Broker, PASSWORD, Transport, USER, program_path_from_env};

/// Runs the client against `broker` and returns what it printed. It sees none of the caller's
/// contexts, credentials or keyring.
fn run_cli(broker: &Broker, args: &str) -> Result<String, String> {
    let home = tempfile::tempdir().unwrap();
    let output = Command::new(program_path_from_env("CORELOG_IGGY_CLI"))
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

/// Like [`run_cli`], logged in as root.
fn run_cli_as_root(broker: &Broker, args: &str) -> Result<String, String> {
    run_cli(broker, &format!("-u {USER} -p {PASSWORD} {args}"))
}

/// Asserts that a command fails and prints `expected`. `args` include the credentials.
fn assert_fails(broker: &Broker, args: &str, expected: &str) {
    let text = run_cli(broker, args).expect_err(args);
    assert!(text.contains(expected), "{args}: no {expected:?} in {text}");
}

/// Asserts that a command succeeds as root and prints the `expected` strings in order.
fn assert_ok(broker: &Broker, args: &str, expected: &[&str]) {
    assert_ok_as(broker, &format!("-u {USER} -p {PASSWORD}"), args, expected);
}

fn assert_ok_as(broker: &Broker, credentials: &str, args: &str, expected: &[&str]) {
    let text = run_cli(broker, &format!("{credentials} {args}"));
    let text = text.unwrap_or_else(|text| panic!("{args}: {text}"));
    let mut rest = &text[..];
    for part in expected {
        let at = rest.find(part).unwrap_or_else(|| panic!("{args}: no {part:?} in {text}"));
        rest = &rest[at + part.len()..];
    }
}

#[test]
fn the_readme_commands_work() {
    let broker = Broker::start();
    assert_ok(&broker, "stream create shop", &["created"]);
    assert_ok(&broker, "topic create shop orders 1 none", &["created"]);
    assert_ok(&broker, "message send --partition-id 0 shop orders hello world", &["Sent messages"]);
    assert_ok(
        &broker,
        "message poll shop orders 0 --offset 0 --message-count 10",
        &["Polled 2 messages", "hello", "world"],
    );
}

#[test]
fn stream_topic_partition_and_option_commands_work() {
    let broker = Broker::start();
    assert_ok(&broker, "ping -c 2", &["sequence id: 2"]);
    assert_ok(&broker, "stream create shop", &[]);
    assert_ok(&broker, "topic create shop orders 2 gzip 1day", &["created"]);
    assert_ok(&broker, "topic create shop bills 1 none --set segment_size=1MiB", &["created"]);
    assert_ok(&broker, "topic list shop", &["orders", "gzip", "bills", "none"]);
    assert_ok(&broker, "topic update shop orders sales none", &["updated"]);
    assert_ok(&broker, "topic get shop sales", &["sales", "none"]);
    assert_ok(&broker, "partition create shop sales 3", &["Created 3 partitions"]);
    assert_ok(&broker, "partition delete shop sales 1", &["Deleted 1 partition"]);
    assert_ok(&broker, "topic get shop sales", &["Partitions count", "4"]);
    assert_ok(&broker, "stream get shop", &["shop"]);
    assert_ok(&broker, "stream update shop store", &["updated"]);
    assert_ok(&broker, "stream list", &["store"]);
    assert_ok(&broker, "options topic", &["compression_algorithm", "preallocate_segments"]);
    assert_ok(&broker, "topic purge store sales", &["purged"]);
    assert_ok(&broker, "topic delete store bills", &["deleted"]);
    assert_ok(&broker, "stream purge store", &["purged"]);
    assert_ok(&broker, "stream delete store", &["deleted"]);
    assert!(run_cli_as_root(&broker, "stream delete store").is_err());
}

#[test]
fn message_offset_group_and_status_commands_work() {
    let broker = Broker::start();
    assert_ok(&broker, "stream create shop", &[]);
    assert_ok(&broker, "topic create shop orders 3 none", &[]);
    assert_ok(&broker, "message send --message-key key1 shop orders keyed", &["Sent"]);
    assert_ok(&broker, "message poll shop orders 1 --first --message-count 1", &["keyed"]);
    assert_ok(&broker, "message send shop orders balanced", &["Sent"]);
    assert_ok(&broker, "message flush shop orders 1 --fsync", &["Flushed"]);
    assert_ok(&broker, "consumer-offset set 1 shop orders 1 0", &["set to 0"]);
    assert_ok(&broker, "consumer-offset get 1 shop orders 1", &["Stored offset", "0"]);
    assert_ok(&broker, "consumer-group create shop orders g", &["created"]);
    assert_ok(&broker, "consumer-group list shop orders", &["g"]);
    assert_ok(&broker, "consumer-group get shop orders g", &["g"]);
    assert_ok(&broker, "consumer-group delete shop orders g", &["deleted"]);
    assert_ok(&broker, "stats", &["Iggy Server PID"]);
    assert_ok(&broker, "me", &["TCP"]);
    assert_ok(&broker, "client list", &["TCP"]);
    assert_ok(&broker, "cluster metadata", &["leader", "healthy"]);
}

#[test]
fn user_commands_work_and_permissions_are_enforced() {
    const SEND: &str = "message send --partition-id 0 shop orders hello";
    const POLL: &str = "message poll shop orders 0 --first --message-count 1";
    let mut broker = Broker::start();
    assert_ok(&broker, "stream create shop", &[]);
    assert_ok(&broker, "topic create shop orders 1 none", &[]);
    assert_ok(&broker, "user create ada first -s 0#0:s_msg", &["ada", "created"]);
    assert_ok(&broker, "user list", &["iggy", "ada"]);
    assert_ok(&broker, "user get ada", &["ada", "active", "Send Messages", "true"]);
    assert_ok_as(&broker, "-u ada -p first", SEND, &["Sent"]);
    assert_fails(&broker, &format!("-u ada -p first {POLL}"), "Unauthorized");

    assert_ok(&broker, "user permissions ada -g p_msg", &["updated"]);
    assert_ok(&broker, "user name ada grace", &["updated"]);
    assert_ok_as(&broker, "-u grace -p first", "user password grace first second", &["changed"]);
    broker.kill_and_restart();
    assert_ok_as(&broker, "-u grace -p second", POLL, &["hello"]);
    assert_fails(&broker, &format!("-u grace -p second {SEND}"), "Unauthorized");
    assert_fails(&broker, &format!("-u grace -p first {POLL}"), "Invalid credentials");

    assert_ok(&broker, "user status grace inactive", &["updated"]);
    assert_ok(&broker, "user list", &["inactive", "grace"]);
    assert_fails(&broker, &format!("-u grace -p second {POLL}"), "Invalid credentials");
    assert_ok(&broker, "user delete grace", &["deleted"]);
    assert!(!run_cli_as_root(&broker, "user list").unwrap().contains("grace"));
}

#[test]
fn a_token_created_by_the_cli_works_until_it_is_deleted() {
    let broker = Broker::start();
    let created = run_cli_as_root(&broker, "pat create deploy 1day").unwrap();
    let token = created.split_whitespace().find(|word| word.len() == 68).expect(&created);
    assert_ok_as(&broker, &format!("-t {token}"), "pat list", &["deploy"]);
    // The client deletes the token at the broker, then fails because it finds no keyring.
    assert_fails(
        &broker,
        &format!("-u {USER} -p {PASSWORD} pat delete deploy"),
        "No default store",
    );
    assert_fails(&broker, &format!("-t {token} pat list"), "Invalid personal access token");
}

/// `login` can store its token only in a desktop keyring. It sends its requests to the broker
/// before it tries that.
#[test]
fn login_without_a_keyring_fails_but_still_creates_its_token_on_the_broker() {
    let broker = Broker::start();
    // The second login replaces the token of the first.
    for _ in 0..2 {
        assert_fails(
            &broker,
            &format!("-u {USER} -p {PASSWORD} login"),
            "CommandError(Platform failure",
        );
        assert_ok(&broker, "pat list", &["iggy-cli-session"]);
    }
}

/// The client trusts only its built-in public roots, so no test can complete the handshake.
#[test]
fn the_cli_rejects_a_tls_certificate_from_an_unknown_issuer() {
    let broker = Broker::start_with_transport(Transport::Tls);
    let log = tempfile::NamedTempFile::new().unwrap();
    let options = "--tcp-tls-enabled --tcp-reconnection-max-retries 0";
    run_cli_as_root(&broker, &format!("{options} --debug {} stream list", log.path().display()))
        .unwrap_err();
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("UnknownIssuer"), "{log}");
}
