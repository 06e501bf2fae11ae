//! Users: their lifecycle, their passwords and their file.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use corelog::internal::format::broker::{decode_users, encode_users};
use corelog_broker::{Broker, Config, RootPassword};
use corelog_testkit::broker::Signal;

use crate::accounts::{
    USER_PASSWORD, create_token, create_user, create_user_and_log_in, encode_permissions,
    log_in_as, permissions_of, set_active, set_permissions,
};
use crate::client::{Client, PASSWORD, encode_name, encode_string_id, join};
use crate::launch::{broker_launcher, log_in, temp_dir};
use crate::messages::options_block;
use crate::test_broker::TestBroker;

fn change_password_and_get_error_code(
    client: &mut Client,
    user: &str,
    current: &str,
    new: &str,
) -> u32 {
    client
        .execute(144, &join([&encode_string_id(user), &encode_name(current), &encode_name(new)]))
        .body_error_code()
}

fn parse_user_id(body: &[u8]) -> u32 {
    u32::from_le_bytes(body[..4].try_into().unwrap())
}

#[test]
fn a_user_is_created_renamed_deactivated_and_deleted() {
    let mut broker = TestBroker::start();
    let mut root = broker.log_in();
    assert_eq!(parse_user_id(create_user(&mut root, "alice", &[0]).expect_ok()), 1);
    assert_eq!(permissions_of(&mut root, "alice"), [0; 4]);
    root.execute(142, &join([&encode_string_id("alice"), &[1], &encode_name("алиса"), &[0]]))
        .expect_ok();
    let mut client = broker.connect();
    assert_eq!(client.log_in_as(&["alice", USER_PASSWORD]).eviction_reason(), 9);
    assert_eq!(parse_user_id(client.log_in_as(&["алиса", USER_PASSWORD]).expect_ok()), 1);
    assert_eq!(parse_user_id(&client.query(20, &[]).body[4..]), 1);
    set_active(&mut root, "алиса", false).expect_ok();
    broker.restart();
    let mut root = broker.log_in();
    assert_eq!(root.query(31, &encode_string_id("алиса")).body[12], 2);
    assert_eq!(broker.connect().log_in_as(&["алиса", USER_PASSWORD]).eviction_reason(), 9);
    root.execute(143, &encode_string_id("алиса")).expect_ok();
    assert!(root.query(31, &encode_string_id("алиса")).body.is_empty());
    broker.restart();
    assert_eq!(
        parse_user_id(create_user(&mut broker.log_in(), "алиса", &[0]).expect_ok()),
        2,
        "a new id"
    );
}

#[test]
fn each_invalid_user_change_gets_its_error_code_and_leaves_the_users_file_unchanged() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    create_user(&mut root, "alice", &[0]).expect_ok();
    let before = fs::read(broker.directory().join("data/users")).unwrap();
    let new =
        |user: &str, password: &str| join([&encode_name(user), &encode_name(password), &[1, 0]]);
    let rename = |to: &str| join([&encode_string_id("alice"), &[1], &encode_name(to), &[0]]);
    for (operation, body, code) in [
        (141, new("al", USER_PASSWORD), 43),
        (141, new(&"a".repeat(51), USER_PASSWORD), 43),
        (141, new("bob", "ab"), 44),
        (141, new("bob", &"a".repeat(101)), 44),
        (141, new("alice", USER_PASSWORD), 46),
        (142, rename("al"), 43),
        (142, rename("iggy"), 46),
        (142, join([&encode_string_id("bob"), &[0, 0]]), 20),
        (142, join([&encode_string_id("iggy"), &[0, 1, 2]]), 49),
        (143, encode_string_id("iggy"), 48),
        (143, encode_string_id("bob"), 20),
        (144, join([&encode_string_id("alice"), &encode_name("wrong"), &encode_name("new")]), 42),
        (
            144,
            join([&encode_string_id("alice"), &encode_name(USER_PASSWORD), &encode_name("ab")]),
            44,
        ),
        (145, join([&encode_string_id("iggy"), &[0]]), 49),
        (145, join([&encode_string_id("bob"), &[0]]), 20),
        (146, join([&encode_name("t"), &(u64::MAX - 1).to_le_bytes()]), 56),
        (147, encode_name("t"), 20),
    ] {
        assert_eq!(root.execute(operation, &body).body_error_code(), code, "{operation} {body:?}");
    }
    let topics: Vec<u8> =
        (0..20_000_u32).flat_map(|id| join([&[1], &id.to_le_bytes(), &[1; 4]])).collect();
    let many = join([&[0; 10], &[1, 0, 0, 0, 0], &[0; 6], &topics, &[0, 0]]);
    let many = join([&encode_string_id("alice"), &[1], &(many.len() as u32).to_le_bytes(), &many]);
    let option = options_block(&[("key", "value")]);
    for (operation, body, code) in [
        (141, join([&new("bob", USER_PASSWORD), &option]), 4041),
        (142, join([&encode_string_id("alice"), &[0, 0], &option]), 4041),
        (142, join([&encode_string_id("alice"), &[0, 1, 3]]), 3),
        (145, join([&encode_string_id("alice"), &[1, 255, 255, 255, 255]]), 3),
        (145, many, 3),
    ] {
        assert_eq!(root.execute(operation, &body).status(), code, "{operation}");
    }
    assert_eq!(fs::read(broker.directory().join("data/users")).unwrap(), before);
}

#[test]
fn a_changed_password_replaces_the_old_one_at_once_and_after_a_restart() {
    let mut broker = TestBroker::start();
    let mut alice = create_user_and_log_in(&broker, "alice", &[0]);
    assert_eq!(change_password_and_get_error_code(&mut alice, "alice", USER_PASSWORD, "hers"), 0);
    assert_eq!(
        change_password_and_get_error_code(&mut broker.log_in(), "iggy", PASSWORD, "roots"),
        0
    );
    assert_eq!(alice.query(20, &[]).status(), 0, "her connection goes on");
    for _ in 0..2 {
        for (user, old, new) in [("alice", USER_PASSWORD, "hers"), ("iggy", PASSWORD, "roots")] {
            assert_eq!(broker.connect().log_in_as(&[user, old]).eviction_reason(), 9);
            log_in_as(&broker, &[user, new]);
        }
        broker.restart_with(|config| config.password = None);
    }
}

#[test]
fn the_configured_root_password_applies_only_when_its_value_changes() {
    let mut broker = TestBroker::start();
    let change = |broker: &TestBroker, old, new| {
        let mut root = log_in_as(broker, &["iggy", old]);
        assert_eq!(change_password_and_get_error_code(&mut root, "iggy", old, new), 0);
    };
    let restart = |broker: &mut TestBroker, configured: Option<&str>, expected: &str| {
        broker.restart_with(|it| it.password = configured.map(|it| RootPassword::new(it).unwrap()));
        log_in_as(broker, &["iggy", expected]);
        if let Some(ignored) = configured.filter(|it| *it != expected) {
            assert_eq!(broker.connect().log_in_as(&["iggy", ignored]).eviction_reason(), 9);
        }
    };
    change(&broker, PASSWORD, "second");
    restart(&mut broker, Some(PASSWORD), "second");
    restart(&mut broker, None, "second");
    change(&broker, "second", "third");
    create_user(&mut log_in_as(&broker, &["iggy", "third"]), "alice", &[0]).expect_ok();
    restart(&mut broker, Some(PASSWORD), "third");
    // The configuration catches up with the change, and later becomes outdated again.
    restart(&mut broker, Some("third"), "third");
    change(&broker, "third", "fourth");
    restart(&mut broker, Some("third"), "fourth");
    // Any other value resets a forgotten password, also one that was configured earlier.
    restart(&mut broker, Some(PASSWORD), PASSWORD);
    restart(&mut broker, Some("third"), "third");
    change(&broker, "third", "fifth");
    fs::write(broker.directory().join("data/root-password"), "junk").unwrap();
    restart(&mut broker, Some("third"), "third");
}

#[test]
fn password_changes_count_towards_the_failed_login_limit() {
    let broker = TestBroker::start_with(|config| config.clients.failed_logins = 2);
    let mut admin =
        create_user_and_log_in(&broker, "admin", &encode_permissions(&["manage_users"], 0, 0));
    let codes = ["one", "two", PASSWORD]
        .map(|it| change_password_and_get_error_code(&mut admin, "iggy", it, "new"));
    assert_eq!(codes, [42, 42, 58]);
}

#[test]
fn a_queued_request_cannot_restore_its_senders_revoked_permissions() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    let admin = encode_permissions(&["manage_users"], 0, 0);
    create_user(&mut root, "mallory", &[0]).expect_ok();
    for _ in 0..5 {
        set_permissions(&mut root, "mallory", &admin);
        let mut clients = [(); 3].map(|()| log_in_as(&broker, &["mallory", USER_PASSWORD]));
        for client in &mut clients {
            for _ in 0..20 {
                client.request_number += 1;
                client.send_raw(&client.encode_frame(
                    145,
                    0,
                    &join([&encode_string_id("mallory"), &admin]),
                ));
            }
        }
        set_permissions(&mut root, "mallory", &[0]);
        clients.iter_mut().for_each(|client| (0..20).for_each(|_| drop(client.receive())));
        assert_eq!(permissions_of(&mut root, "mallory"), [0; 4]);
    }
    let mut admin = create_user_and_log_in(&broker, "admin", &admin);
    assert_eq!(
        admin
            .execute(142, &join([&encode_string_id("iggy"), &[1], &encode_name("hidden"), &[0]]))
            .body_error_code(),
        49
    );
}

#[test]
fn a_burst_of_password_changes_by_one_user_is_mostly_refused_as_busy() {
    let data = temp_dir();
    let program = broker_launcher(&data).start();
    create_user(&mut log_in(&program), "mallory", &[0]).expect_ok();
    let mut clients: Vec<_> = (0..60).map(|_| Client::connect(program.listen_address())).collect();
    clients.iter_mut().for_each(|it| _ = it.log_in_as(&["mallory", USER_PASSWORD]).expect_ok());
    let body = join([
        &encode_string_id("mallory"),
        &encode_name(USER_PASSWORD),
        &encode_name(USER_PASSWORD),
    ]);
    // Pause the broker while the requests are sent, so that it receives them all at once.
    program.signal(Signal::STOP);
    clients.iter_mut().for_each(|client| client.send_raw(&client.encode_frame(144, 0, &body)));
    program.signal(Signal::CONT);
    let busy =
        clients.iter_mut().map(|client| client.receive().body_error_code()).filter(|it| *it == 58);
    assert!(busy.count() >= 30);
}

#[test]
fn a_full_users_file_refuses_new_users_but_accepts_revocations() {
    let mut broker = TestBroker::start();
    let mut root = broker.log_in();
    create_user(&mut root, "alice", &[0]).expect_ok();
    // Pad a password hash so that the users file has exactly its maximum size of 16 MiB.
    broker.restart_with(|config| {
        let bytes = fs::read(config.data.join("users")).unwrap();
        let (before, hash) = decode_users(&bytes).unwrap().split_once("$argon2").unwrap();
        let json = [before, &"x".repeat((16 << 20) - bytes.len()), "$argon2", hash].concat();
        fs::write(config.data.join("users"), encode_users(&json)).unwrap();
    });
    let mut root = broker.log_in();
    assert_eq!(create_user(&mut root, "next", &[0]).body_error_code(), 55);
    set_active(&mut root, "alice", false).expect_ok();
    root.execute(143, &encode_string_id("alice")).expect_ok();
    create_user(&mut root, "next", &[0]).expect_ok();
}

#[test]
fn a_second_login_does_not_keep_the_first_users_rights() {
    let broker = TestBroker::start();
    let mut client = broker.log_in();
    create_user(&mut client, "alice", &[0]).expect_ok();
    client.log_in_as(&["alice", USER_PASSWORD]).expect_ok();
    assert_eq!(client.query(32, &[]).status(), 41);
}

#[test]
fn a_user_change_that_cannot_be_stored_has_no_effect() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    let blocker = broker.directory().join("data/users.new");
    fs::create_dir(&blocker).unwrap();
    assert_eq!(create_user(&mut root, "alice", &[0]).body_error_code(), 1);
    assert_eq!(broker.connect().log_in_as(&["alice", USER_PASSWORD]).eviction_reason(), 9);
    fs::remove_dir(&blocker).unwrap();
    create_user(&mut root, "alice", &[0]).expect_ok();
}

#[test]
fn acknowledged_changes_survive_kills_and_no_secret_is_stored_or_logged() {
    let data = temp_dir();
    let mut tokens: Vec<String> = Vec::new();
    for round in 0..6 {
        let program = broker_launcher(&data).start();
        let mut client = Client::connect(program.listen_address());
        tokens.iter().for_each(|it| assert_eq!(client.log_in_as(&[it]).body_error_code(), 0));
        client.log_in(PASSWORD).expect_ok();
        create_user(&mut client, &format!("user\n{round}"), &[0]).expect_ok();
        tokens.push(create_token(&mut client, &round.to_string(), 0));
        if round == 5 {
            let log = program.terminate();
            let file = data.path().join("users");
            assert!(log.contains(r#"by=iggy user=user\n5 change=created"#), "{log}");
            assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
            let text = log + &fs::read_to_string(file).unwrap();
            assert!(
                !text.contains(USER_PASSWORD) && !tokens.iter().any(|token| text.contains(token))
            );
            break;
        }
        // The kill interrupts these token creations while they are being stored.
        for number in 0..15 {
            client.request_number += 1;
            let body = join([&encode_name(&format!("{round}-{number}")), &[0; 8]]);
            client.send_raw(&client.encode_frame(146, 0, &body));
        }
        tokens.push(String::from_utf8(client.receive().expect_ok()[1..].to_vec()).unwrap());
        program.kill();
    }
}

#[test]
fn a_corrupt_or_newer_users_file_fails_startup_and_is_not_modified() {
    let data = temp_dir();
    let file = data.path().join("users");
    let good = include_str!("../fixtures/users-1");
    for (text, expected) in [
        (good.replace("alice", "alicf"), "corrupt (wrong checksum); restore it"),
        (String::new(), "corrupt (not a users file)"),
        (good.replacen(" 1 ", " 2 ", 1), "has version 2"),
    ] {
        fs::write(&file, &text).unwrap();
        let mut config = Config::new(data.path());
        (config.listen, config.shards) = ("127.0.0.1:0".parse().unwrap(), Some(1));
        let error = Broker::start(config).err().expect("it must not start").to_string();
        assert!(error.contains(expected) && error.contains(file.to_str().unwrap()), "{error}");
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
        assert!(
            !data.path().join("root-password").exists(),
            "a failed start generates no password"
        );
    }
}

/// The fixture files were written by earlier releases and must never be regenerated. The
/// `root-password` fixture is from a release that had only the root user.
#[test]
fn credential_files_of_earlier_releases_can_be_read() {
    let mut broker = TestBroker::start_with(|config| {
        config.password = Some(RootPassword::new("replaced").unwrap());
    });
    broker.restart_with(|config| {
        config.password = None;
        fs::write(config.data.join("users"), include_str!("../fixtures/users-1")).unwrap();
        fs::write(config.data.join("root-password"), include_str!("../fixtures/root-password"))
            .unwrap();
    });
    let mut root = broker.log_in();
    assert_eq!(
        permissions_of(&mut root, "alice"),
        encode_permissions(&["poll", "s.send", "t.read_topic"], 7, 9)
    );
    assert_eq!(
        broker.connect().log_in_as(&["bob", USER_PASSWORD]).eviction_reason(),
        9,
        "inactive"
    );
    log_in_as(&broker, &["alice", USER_PASSWORD]);
    let mut alice = log_in_as(&broker, &[include_str!("../fixtures/users-1.token").trim_end()]);
    assert_eq!(alice.query(41, &[]).body, join([&encode_name("forever"), &[0; 8]]));
    assert_eq!(parse_user_id(create_user(&mut root, "dave", &[0]).expect_ok()), 4);
}
