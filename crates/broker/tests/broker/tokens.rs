//! Personal access tokens.

use corelog_testkit::wait::until;

use crate::accounts::{
    create_token, create_user_and_log_in, encode_permissions, log_in_as, set_active,
};
use crate::client::{encode_name, join};
use crate::test_broker::TestBroker;

#[test]
fn a_token_acts_as_its_user_until_it_is_deleted() {
    let broker = TestBroker::start_with(|config| config.clients.failed_logins = 1);
    let mut alice =
        create_user_and_log_in(&broker, "alice", &encode_permissions(&["read_streams"], 0, 0));
    let token = create_token(&mut alice, "ci", 0);
    let other = create_token(&mut alice, "other", 0);
    assert_eq!(token.len(), 68);
    assert_eq!(alice.execute(146, &join([&encode_name("ci"), &[0; 8]])).body_error_code(), 51);
    assert!(broker.log_in().query(41, &[]).body.is_empty(), "each user has its own");
    let mut by_token = log_in_as(&broker, &[&token]);
    let mut by_other = log_in_as(&broker, &[&other]);
    assert_eq!([201, 32].map(|code| by_token.query(code, &[]).status()), [0, 41]);
    alice.execute(147, &encode_name("ci")).expect_ok();
    create_token(&mut alice, "ci", 0);
    assert_eq!(by_token.query(201, &[]).status(), 41);
    assert_eq!(
        by_token.execute(146, &join([&encode_name("escape"), &[0; 8]])).body_error_code(),
        41
    );
    assert_eq!(by_other.query(201, &[]).status(), 0);
    for _ in 0..3 {
        assert_eq!(broker.connect().log_in_as(&[&token]).eviction_reason(), 10);
    }
    set_active(&mut broker.log_in(), "alice", false).expect_ok();
    assert_eq!(broker.connect().log_in_as(&[&other]).eviction_reason(), 11);
}

#[test]
fn an_expired_token_loses_its_access_and_frees_its_name() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    create_token(&mut root, "long", 3_600_000_000);
    assert_ne!(root.query(41, &[]).body[5..], [0; 8]);
    root.execute(147, &encode_name("long")).expect_ok();
    // Retry if the token expires before its first use. Its name is then free for the next attempt.
    let mut client = broker.connect();
    let log_in = || {
        let token = create_token(&mut root, "short", 500_000);
        (client.log_in_as(&[&token]).frame_kind(), token)
    };
    let (_, token) = until("a login before the expiry", log_in, |(command, _)| *command == 8);
    until("expired", || client.query(201, &[]).status(), |status| *status == 41);
    assert_eq!(broker.connect().log_in_as(&[&token]).eviction_reason(), 10);
    assert!(root.query(41, &[]).body.is_empty());
    create_token(&mut root, "short", u64::MAX);
    assert_eq!(root.query(41, &[]).body, join([&encode_name("short"), &[0; 8]]));
}

#[test]
fn a_user_is_limited_to_100_tokens_and_a_retried_create_request_returns_the_same_token() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    (0..99).for_each(|number| drop(create_token(&mut root, &number.to_string(), 0)));
    let last = create_token(&mut root, "last", 0);
    root.request_number -= 1;
    assert_eq!(create_token(&mut root, "last", 0), last);
    assert_eq!(root.execute(146, &join([&encode_name("more"), &[0; 8]])).status(), 52);
}
