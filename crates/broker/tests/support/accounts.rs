//! Hand-encoded requests for users, permissions and tokens.

use crate::client::{Client, Reply, encode_name, encode_string_id, join};
use crate::test_broker::TestBroker;

/// The password of every user but root.
pub(crate) const USER_PASSWORD: &str = "a-users-secret";

/// The names of the global permission flags, in the protocol's order. The stream and topic flags
/// follow below.
pub(crate) const GLOBAL_PERMISSION_NAMES: [&str; 10] = [
    "manage_servers",
    "read_servers",
    "manage_users",
    "read_users",
    "manage_streams",
    "read_streams",
    "manage_topics",
    "read_topics",
    "poll",
    "send",
];
pub(crate) const STREAM_PERMISSION_NAMES: [&str; 6] =
    ["s.manage_stream", "s.read_stream", "s.manage_topics", "s.read_topics", "s.poll", "s.send"];
pub(crate) const TOPIC_PERMISSION_NAMES: [&str; 4] =
    ["t.manage_topic", "t.read_topic", "t.poll", "t.send"];

/// Encodes permissions with `flags`. Stream and topic flags apply to the given `stream` and
/// `topic`.
pub(crate) fn encode_permissions(flags: &[&str], stream: u32, topic: u32) -> Vec<u8> {
    let level = |names: &[&str]| names.iter().map(|it| u8::from(flags.contains(it))).collect();
    let [global, of_stream, of_topic]: [Vec<u8>; 3] =
        [&GLOBAL_PERMISSION_NAMES[..], &STREAM_PERMISSION_NAMES, &TOPIC_PERMISSION_NAMES]
            .map(level);
    let topics = match of_topic.contains(&1) {
        true => join([&[1], &topic.to_le_bytes(), &of_topic, &[0]]),
        false => vec![0],
    };
    let streams = match of_stream.contains(&1) || of_topic.contains(&1) {
        true => join([&[1], &stream.to_le_bytes(), &of_stream, &topics, &[0]]),
        false => vec![0],
    };
    join([&[1], &((global.len() + streams.len()) as u32).to_le_bytes(), &global, &streams])
}

pub(crate) fn create_user(admin: &mut Client, user: &str, permissions: &[u8]) -> Reply {
    admin.execute(141, &join([&encode_name(user), &encode_name(USER_PASSWORD), &[1], permissions]))
}

pub(crate) fn set_permissions(admin: &mut Client, user: &str, permissions: &[u8]) {
    admin.execute(145, &join([&encode_string_id(user), permissions])).expect_ok();
}

pub(crate) fn set_active(admin: &mut Client, user: &str, is_active: bool) -> Reply {
    admin.execute(142, &join([&encode_string_id(user), &[0, 1, 2 - u8::from(is_active)]]))
}

pub(crate) fn permissions_of(admin: &mut Client, user: &str) -> Vec<u8> {
    admin.query(31, &encode_string_id(user)).body[18 + user.len()..].to_vec()
}

pub(crate) fn log_in_as(broker: &TestBroker, secret: &[&str]) -> Client {
    let mut client = broker.connect();
    client.log_in_as(secret).expect_ok();
    client
}

/// Creates `user` and logs in as it.
pub(crate) fn create_user_and_log_in(
    broker: &TestBroker,
    user: &str,
    permissions: &[u8],
) -> Client {
    create_user(&mut broker.log_in(), user, permissions).expect_ok();
    log_in_as(broker, &[user, USER_PASSWORD])
}

/// Creates a token and returns its secret.
pub(crate) fn create_token(client: &mut Client, token: &str, lifetime_us: u64) -> String {
    let reply = client.execute(146, &join([&encode_name(token), &lifetime_us.to_le_bytes()]));
    String::from_utf8(reply.expect_ok()[1..].to_vec()).unwrap()
}
