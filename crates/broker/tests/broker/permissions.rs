//! Checks every command against every permission flag, and how grants behave after deletions and
//! revocations.

use crate::accounts::{
    self, USER_PASSWORD, create_user_and_log_in, encode_permissions, permissions_of, set_active,
    set_permissions,
};
use crate::client::{Client, Reply, encode_name, encode_string_id, join};
use crate::messages::{
    ENCODED_CONSUMER, PollFrom, STREAM, TOPIC, encode_create_topic, encode_group_creation,
    encode_poll, encode_topic_path, encoded_group_path, send_body,
};
use crate::test_broker::TestBroker;

/// This constant and the following ones list the permission flags, any one of which allows a
/// command, as documented for the protocol. The prefix `s.` marks a grant on a stream, and `t.` one
/// on a topic.
const NO_FLAG_NEEDED: &str = "anyone";
const FLAGS_TO_READ_SERVERS: &str = "manage_servers read_servers";
const FLAGS_TO_READ_USERS: &str = "manage_users read_users";
const FLAGS_TO_MANAGE_USERS: &str = "manage_users";
const FLAGS_TO_LIST_STREAMS: &str = "manage_streams read_streams";
const FLAGS_TO_GET_STREAM: &str = "manage_streams read_streams s.manage_stream s.read_stream";
const FLAGS_TO_CREATE_STREAM: &str = "manage_streams";
const FLAGS_TO_MANAGE_STREAM: &str = "manage_streams s.manage_stream";
const FLAGS_TO_LIST_TOPICS: &str = "manage_streams read_streams manage_topics read_topics \
    s.manage_stream s.read_stream s.manage_topics s.read_topics";
const FLAGS_TO_CREATE_TOPIC: &str = "manage_streams manage_topics s.manage_stream s.manage_topics";

/// Returns each command as its operation (`Ok`) or query code (`Err`), its body, and the flags that
/// allow it. Deletions come last.
fn commands_with_permitting_flags(round: usize) -> Vec<(Result<u8, u32>, Vec<u8>, String)> {
    let get_topic = format!("{FLAGS_TO_LIST_TOPICS} t.manage_topic t.read_topic");
    let poll = format!("{get_topic} poll s.poll t.poll");
    let manage_topic = format!("{FLAGS_TO_CREATE_TOPIC} t.manage_topic");
    let send = format!("{manage_topic} send s.send t.send");
    let stream = encode_string_id(STREAM);
    let group = encoded_group_path();
    let offset = join([&ENCODED_CONSUMER, &encode_topic_path(), &[1, 0, 0, 0, 0]]);
    let one = 1_u32.to_le_bytes();
    let new = format!("new-{round}");
    let passwords = join([&encode_name(USER_PASSWORD), &encode_name(USER_PASSWORD)]);
    let all = [
        (Err(1), vec![], NO_FLAG_NEEDED),
        (Err(12), vec![], NO_FLAG_NEEDED),
        (Err(13), vec![1], NO_FLAG_NEEDED),
        (Err(20), vec![], NO_FLAG_NEEDED),
        (Err(31), encode_string_id("alice"), NO_FLAG_NEEDED),
        (Err(41), vec![], NO_FLAG_NEEDED),
        (Ok(144), join([&encode_string_id("alice"), &passwords]), NO_FLAG_NEEDED),
        (Ok(146), join([&encode_name("token"), &[0; 8]]), NO_FLAG_NEEDED),
        (Ok(147), encode_name("token"), NO_FLAG_NEEDED),
        (Err(10), vec![], FLAGS_TO_READ_SERVERS),
        (Err(11), vec![], FLAGS_TO_READ_SERVERS),
        (Err(21), vec![0; 4], FLAGS_TO_READ_SERVERS),
        (Err(22), vec![], FLAGS_TO_READ_SERVERS),
        (Err(31), encode_string_id("iggy"), FLAGS_TO_READ_USERS),
        (Err(31), encode_string_id("nobody"), FLAGS_TO_READ_USERS),
        (Err(32), vec![], FLAGS_TO_READ_USERS),
        (
            Ok(141),
            join([&encode_name(&new), &encode_name(USER_PASSWORD), &[1, 0]]),
            FLAGS_TO_MANAGE_USERS,
        ),
        (Ok(142), join([&encode_string_id("alice"), &[0, 0]]), FLAGS_TO_MANAGE_USERS),
        (Ok(144), join([&encode_string_id(&new), &passwords]), FLAGS_TO_MANAGE_USERS),
        (Ok(145), join([&encode_string_id(&new), &[0]]), FLAGS_TO_MANAGE_USERS),
        (Ok(143), encode_string_id(&new), FLAGS_TO_MANAGE_USERS),
        (Err(201), vec![], FLAGS_TO_LIST_STREAMS),
        (Err(200), stream.clone(), FLAGS_TO_GET_STREAM),
        (Ok(128), encode_name(&new), FLAGS_TO_CREATE_STREAM),
        (Ok(129), join([&stream, &encode_name(STREAM)]), FLAGS_TO_MANAGE_STREAM),
        (Err(301), stream.clone(), FLAGS_TO_LIST_TOPICS),
        (Err(300), encode_topic_path(), &get_topic),
        (Err(600), group.clone(), &get_topic),
        (Err(601), encode_topic_path(), &get_topic),
        (Ok(139), join([&encode_topic_path(), &encode_name("other")]), &get_topic),
        (Ok(148), group.clone(), &get_topic),
        (Err(606), group.clone(), &get_topic),
        (Ok(149), group.clone(), &get_topic),
        (Ok(140), group, &get_topic),
        (Err(100), encode_poll(&ENCODED_CONSUMER, Some(0), PollFrom::First, 1, true), &poll),
        (Ok(161), join([&offset, &[0; 8], &[1]]), &poll),
        (Err(120), offset.clone(), &poll),
        (Ok(162), join([&offset, &[1]]), &poll),
        (Ok(160), send_body(0, "x"), &send),
        (Err(102), join([&encode_topic_path(), &[0; 5]]), &send),
        (Ok(132), join([&stream, &one, &encode_name(&new)]), FLAGS_TO_CREATE_TOPIC),
        (Ok(133), join([&encode_topic_path(), &encode_name(TOPIC)]), &manage_topic),
        (Ok(136), join([&encode_topic_path(), &one]), &manage_topic),
        (Ok(137), join([&encode_topic_path(), &one]), &manage_topic),
        (Ok(138), join([&encode_topic_path(), &[0; 4], &one]), &manage_topic),
        (Ok(135), encode_topic_path(), &manage_topic),
        (Ok(131), stream.clone(), FLAGS_TO_MANAGE_STREAM),
        (Ok(134), encode_topic_path(), &manage_topic),
        (Ok(130), stream, FLAGS_TO_MANAGE_STREAM),
    ];
    all.into_iter().map(|(code, body, flags)| (code, body, flags.to_owned())).collect()
}

fn send_command(client: &mut Client, operation_or_query: Result<u8, u32>, body: &[u8]) -> Reply {
    match operation_or_query {
        Ok(operation) => client.execute(operation, body),
        Err(query_code) => client.query(query_code, body),
    }
}

/// Sends a command and returns its error code, from the field in which clients expect a denial.
fn send_and_get_error_code(
    client: &mut Client,
    operation_or_query: Result<u8, u32>,
    body: &[u8],
) -> u32 {
    let reply = send_command(client, operation_or_query, body);
    if matches!(operation_or_query, Ok(..160)) { reply.body_error_code() } else { reply.status() }
}

/// Creates the stream, the topic and a group anew, and returns the stream's id.
fn recreate_stream_and_get_id(root: &mut Client) -> u32 {
    root.execute(130, &encode_string_id(STREAM));
    root.create_test_topic(1, &[]);
    root.execute(139, &encode_group_creation()).expect_ok();
    root.send_ok(0, &["first"]);
    u32::from_le_bytes(root.query(200, &encode_string_id(STREAM)).body[..4].try_into().unwrap())
}

#[test]
fn each_command_is_allowed_by_exactly_its_documented_flags() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    let mut alice = create_user_and_log_in(&broker, "alice", &[0]);
    let flags = ["none"]
        .iter()
        .chain(&accounts::GLOBAL_PERMISSION_NAMES)
        .chain(&accounts::STREAM_PERMISSION_NAMES);
    for (round, flag) in flags.chain(&accounts::TOPIC_PERMISSION_NAMES).enumerate() {
        let stream = recreate_stream_and_get_id(&mut root);
        set_permissions(&mut root, "alice", &encode_permissions(&[flag], stream, 0));
        for (code, body, flags) in commands_with_permitting_flags(round) {
            let expected = match flags.split(' ').any(|it| it == *flag || it == NO_FLAG_NEEDED) {
                // Snapshots are not supported.
                true if code == Err(11) => 5,
                true => 0,
                false => 41,
            };
            assert_eq!(
                send_and_get_error_code(&mut alice, code, &body),
                expected,
                "{code:?} with {flag}"
            );
        }
    }
}

#[test]
fn the_permission_matrix_lists_every_supported_command() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    let listed = commands_with_permitting_flags(0);
    let is_listed = |code| listed.iter().any(|(listed, ..)| *listed == code);
    assert!((128..=149).chain(160..=162).map(Ok).all(is_listed));
    for code in (0..1000).filter(|code| !is_listed(Err(*code)) && ![38, 44].contains(code)) {
        assert!([3, 5].contains(&root.query(code, &[]).status()), "{code}");
    }
}

#[test]
fn a_grant_does_not_apply_to_other_or_recreated_streams_and_topics() {
    let mut broker = TestBroker::start();
    let mut root = broker.log_in();
    let mut alice = create_user_and_log_in(&broker, "alice", &[0]);
    let all = [&accounts::STREAM_PERMISSION_NAMES[..], &accounts::TOPIC_PERMISSION_NAMES].concat();
    let assert_all_denied = |alice: &mut Client, case: &str| {
        for (code, body, _) in
            commands_with_permitting_flags(0).iter().filter(|(.., flags)| flags != NO_FLAG_NEEDED)
        {
            assert_eq!(send_and_get_error_code(alice, *code, body), 41, "{code:?}, {case}");
        }
    };
    assert_eq!(recreate_stream_and_get_id(&mut root), 0);
    root.execute(128, &encode_name("other")).expect_ok();
    root.execute(132, &encode_create_topic("other", 1, TOPIC, &[])).expect_ok();
    root.execute(132, &encode_create_topic(STREAM, 1, "other", &[])).expect_ok();
    set_permissions(&mut root, "alice", &encode_permissions(&all, 1, 0));
    assert_all_denied(&mut alice, "another stream");
    set_permissions(
        &mut root,
        "alice",
        &encode_permissions(&accounts::TOPIC_PERMISSION_NAMES, 0, 1),
    );
    assert_all_denied(&mut alice, "another topic");

    set_permissions(
        &mut root,
        "alice",
        &encode_permissions(&accounts::TOPIC_PERMISSION_NAMES, 0, 0),
    );
    root.execute(134, &encode_topic_path()).expect_ok();
    root.execute(132, &encode_create_topic(STREAM, 1, TOPIC, &[])).expect_ok();
    assert_all_denied(&mut alice, "the topic's successor");

    set_permissions(&mut root, "alice", &encode_permissions(&all, 0, 0));
    root.execute(131, &encode_string_id(STREAM)).expect_ok();
    broker.restart();
    let mut root = broker.log_in();
    let mut alice = accounts::log_in_as(&broker, &["alice", USER_PASSWORD]);
    assert_eq!(permissions_of(&mut root, "alice"), encode_permissions(&all, 0, 0));
    alice.send_ok(0, &["after a purge and a restart"]);
    assert_eq!(recreate_stream_and_get_id(&mut root), 0);
    assert_all_denied(&mut alice, "the stream's successor");
    assert_eq!(
        permissions_of(&mut root, "alice"),
        encode_permissions(&[], 0, 0),
        "it cannot be written back"
    );

    root.execute(130, &encode_string_id(STREAM)).expect_ok();
    set_permissions(&mut root, "alice", &encode_permissions(&all, 0, 0));
    assert_eq!(permissions_of(&mut root, "alice"), encode_permissions(&all, 0, 0));
    assert_eq!(recreate_stream_and_get_id(&mut root), 0);
    assert_all_denied(&mut alice, "granted between the two");
}

#[test]
fn missing_streams_and_topics_give_a_user_the_same_reply_as_root() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    let mut alice = create_user_and_log_in(&broker, "alice", &[0]);
    for level in ["s.", "t."] {
        for (code, body, _) in
            commands_with_permitting_flags(0).iter().filter(|(.., flags)| flags.contains(level))
        {
            let [hers, roots] =
                [&mut alice, &mut root].map(|client| send_command(client, *code, body));
            assert_eq!((hers.status(), &hers.body), (roots.status(), &roots.body), "{code:?}");
        }
        root.execute(128, &encode_name(STREAM));
    }
}

#[test]
fn revoking_access_applies_to_open_connections_and_removes_them_from_consumer_groups() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    recreate_stream_and_get_id(&mut root);
    let group = encoded_group_path();
    type RevokeAccessFn = fn(&mut Client, &str);
    let ways: [(&str, RevokeAccessFn); 3] = [
        ("restricted", |root, user| set_permissions(root, user, &[0])),
        ("deleted", |root, user| {
            assert_eq!(root.execute(143, &encode_string_id(user)).body_error_code(), 0)
        }),
        ("reactivated", |root, user| {
            set_active(root, user, false).expect_ok();
            set_active(root, user, true).expect_ok();
        }),
    ];
    for (user, revoke) in ways {
        let first = create_user_and_log_in(
            &broker,
            user,
            &encode_permissions(&["t.read_topic", "t.send"], 0, 0),
        );
        // Enough connections to reach both shards.
        let others = (0..7).map(|_| accounts::log_in_as(&broker, &[user, USER_PASSWORD]));
        let mut clients: Vec<Client> = others.chain([first]).collect();
        for client in &mut clients {
            client.execute(148, &group).expect_ok();
            client.send_ok(0, &["before"]);
        }
        root.execute(146, &join([&encode_name(user), &[0; 8]])).expect_ok();
        assert_eq!(clients[0].query(1, &[]).status(), 0);
        assert_eq!(root.query(600, &group).body[8], 8, "another user's change removes nobody");
        revoke(&mut root, user);
        assert_eq!(clients[0].query(1, &[]).status(), 0, "a heartbeat is enough");
        for client in &mut clients[1..] {
            assert_eq!(client.send_to(0, &["after"]).status(), 41, "{user}");
        }
        assert_eq!(root.query(600, &group).body[8], 0, "{user}: members");
    }
}

#[test]
fn a_user_cannot_fence_another_by_using_its_client_id() {
    let broker = TestBroker::start();
    let mut root = broker.log_in();
    let mut alice = create_user_and_log_in(&broker, "alice", &[0]);
    accounts::create_user(&mut root, "bob", &[0]).expect_ok();
    for victim in [&mut root, &mut alice] {
        let mut bob = broker.connect();
        bob.id = victim.id;
        bob.log_in_as(&["bob", USER_PASSWORD]).expect_ok();
        assert_eq!(victim.query(20, &[]).frame_kind(), 8);
    }
}

/// Alice's deletion is authorised while the topic exists, but is queued in the catalog after the
/// requests that replace the topic.
#[test]
fn a_queued_deletion_does_not_apply_to_a_new_topic_with_the_same_id() {
    let broker = TestBroker::start_with(|config| config.shards = Some(1));
    let mut alice = create_user_and_log_in(&broker, "alice", &[0]);
    let [mut root, mut slow, mut deleter, mut creator] = [(); 4].map(|()| broker.log_in());
    recreate_stream_and_get_id(&mut root);
    set_permissions(&mut root, "alice", &encode_permissions(&["t.manage_topic"], 0, 0));
    let new = |partitions: u32, topic| encode_create_topic(STREAM, partitions, topic, &[]);
    let mut requests = [
        (&mut slow, 132, new(200, "slow")),
        (&mut deleter, 134, encode_topic_path()),
        (&mut creator, 132, new(1, TOPIC)),
        (&mut alice, 134, encode_topic_path()),
    ];
    for (client, operation, body) in &mut requests {
        client.send_raw(&client.encode_frame(*operation, 0, body));
        // The shard has picked up the request once it has replied to two later pings.
        (0..2).for_each(|_| drop(root.query(1, &[])));
    }
    let codes = requests.map(|(client, ..)| client.receive().body_error_code());
    assert!(matches!(codes, [0, 0, 0, 2010 | 41]), "{codes:?}");
    assert!(!root.query(300, &encode_topic_path()).body.is_empty());
}
