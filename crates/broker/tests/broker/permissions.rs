//! Every command against every flag, and what becomes of a permission afterwards.

use crate::accounts::{self, SECRET, grant, new_user, permissions_of, permit, set_active};
use crate::client::{Client, Reply, join, name, named};
use crate::messages::{
    From, ME, STREAM, TOPIC, batch, create, poll_body, send, send_body, to, topic,
};
use crate::running::Running;

/// The flags that allow a command, from the table in the protocol's description.
const ANYONE: &str = "anyone";
const SERVERS: &str = "manage_servers read_servers";
const READ_USERS: &str = "manage_users read_users";
const MANAGE_USERS: &str = "manage_users";
const LIST_STREAMS: &str = "manage_streams read_streams";
const GET_STREAM: &str = "manage_streams read_streams s.manage_stream s.read_stream";
const CREATE_STREAM: &str = "manage_streams";
const MANAGE_STREAM: &str = "manage_streams s.manage_stream";
const LIST_TOPICS: &str = "manage_streams read_streams manage_topics read_topics \
    s.manage_stream s.read_stream s.manage_topics s.read_topics";
const CREATE_TOPIC: &str = "manage_streams manage_topics s.manage_stream s.manage_topics";

/// A question's code or an operation, its body, and who may ask. Deletions come last.
fn commands(round: usize) -> Vec<(Result<u8, u32>, Vec<u8>, String)> {
    let get_topic = format!("{LIST_TOPICS} t.manage_topic t.read_topic");
    let poll = format!("{get_topic} poll s.poll t.poll");
    let manage_topic = format!("{CREATE_TOPIC} t.manage_topic");
    let send = format!("{manage_topic} send s.send t.send");
    let (stream, group) = (named(STREAM), join([&topic(), &named("g")]));
    let (offset, one) = (join([&ME, &topic(), &[1, 0, 0, 0, 0]]), 1_u32.to_le_bytes());
    let (new, passwords) = (format!("new-{round}"), join([&name(SECRET), &name(SECRET)]));
    let all = [
        (Err(1), vec![], ANYONE),
        (Err(12), vec![], ANYONE),
        (Err(13), vec![1], ANYONE),
        (Err(20), vec![], ANYONE),
        (Err(31), named("alice"), ANYONE),
        (Err(41), vec![], ANYONE),
        (Ok(144), join([&named("alice"), &passwords]), ANYONE),
        (Ok(146), join([&name("token"), &[0; 8]]), ANYONE),
        (Ok(147), name("token"), ANYONE),
        (Err(10), vec![], SERVERS),
        (Err(11), vec![], SERVERS),
        (Err(21), vec![0; 4], SERVERS),
        (Err(22), vec![], SERVERS),
        (Err(31), named("iggy"), READ_USERS),
        (Err(31), named("nobody"), READ_USERS),
        (Err(32), vec![], READ_USERS),
        (Ok(141), join([&name(&new), &name(SECRET), &[1, 0]]), MANAGE_USERS),
        (Ok(142), join([&named("alice"), &[0, 0]]), MANAGE_USERS),
        (Ok(144), join([&named(&new), &passwords]), MANAGE_USERS),
        (Ok(145), join([&named(&new), &[0]]), MANAGE_USERS),
        (Ok(143), named(&new), MANAGE_USERS),
        (Err(201), vec![], LIST_STREAMS),
        (Err(200), stream.clone(), GET_STREAM),
        (Ok(128), name(&new), CREATE_STREAM),
        (Ok(129), join([&stream, &name(STREAM)]), MANAGE_STREAM),
        (Err(301), stream.clone(), LIST_TOPICS),
        (Err(300), topic(), &get_topic),
        (Err(600), group.clone(), &get_topic),
        (Err(601), topic(), &get_topic),
        (Ok(139), join([&topic(), &name("other")]), &get_topic),
        (Ok(148), group.clone(), &get_topic),
        (Err(606), group.clone(), &get_topic),
        (Ok(149), group.clone(), &get_topic),
        (Ok(140), group, &get_topic),
        (Err(100), poll_body(&ME, Some(0), From::First, 1, true), &poll),
        (Ok(161), join([&offset, &[0; 8], &[1]]), &poll),
        (Err(120), offset.clone(), &poll),
        (Ok(162), join([&offset, &[1]]), &poll),
        (Ok(160), send_body(&to(0), 1, &batch(&["x"])), &send),
        (Err(102), join([&topic(), &[0; 5]]), &send),
        (Ok(132), join([&stream, &one, &name(&new)]), CREATE_TOPIC),
        (Ok(133), join([&topic(), &name(TOPIC)]), &manage_topic),
        (Ok(136), join([&topic(), &one]), &manage_topic),
        (Ok(137), join([&topic(), &one]), &manage_topic),
        (Ok(138), join([&topic(), &[0; 4], &one]), &manage_topic),
        (Ok(135), topic(), &manage_topic),
        (Ok(131), stream.clone(), MANAGE_STREAM),
        (Ok(134), topic(), &manage_topic),
        (Ok(130), stream, MANAGE_STREAM),
    ];
    all.into_iter().map(|(code, body, flags)| (code, body, flags.to_owned())).collect()
}

fn ask(client: &mut Client, code: Result<u8, u32>, body: &[u8]) -> Reply {
    match code {
        Ok(operation) => client.ask(operation, body),
        Err(question) => client.question(question, body),
    }
}

/// The error code, from the place where clients look for a denial.
fn outcome(client: &mut Client, code: Result<u8, u32>, body: &[u8]) -> u32 {
    let reply = ask(client, code, body);
    if matches!(code, Ok(..160)) { reply.result() } else { reply.status() }
}

/// Creates the stream, the topic and a group anew, and returns the stream's id.
fn reset(root: &mut Client) -> u32 {
    root.ask(130, &named(STREAM));
    create(root, 1, &[]);
    root.ask(139, &join([&topic(), &name("g")])).done();
    assert_eq!(send(root, &to(0), &["first"]).status(), 0);
    u32::from_le_bytes(root.question(200, &named(STREAM)).body[..4].try_into().unwrap())
}

#[test]
fn every_command_against_every_flag() {
    let broker = Running::start();
    let (mut root, mut alice) = (broker.log_in(), new_user(&broker, "alice", &[0]));
    let flags = ["none"].iter().chain(&accounts::GLOBAL).chain(&accounts::STREAM);
    for (round, flag) in flags.chain(&accounts::TOPIC).enumerate() {
        let stream = reset(&mut root);
        permit(&mut root, "alice", &grant(&[flag], stream, 0));
        for (code, body, flags) in commands(round) {
            let expected = match flags.split(' ').any(|it| it == *flag || it == ANYONE) {
                // Snapshots are not supported.
                true if code == Err(11) => 5,
                true => 0,
                false => 41,
            };
            assert_eq!(outcome(&mut alice, code, &body), expected, "{code:?} with {flag}");
        }
    }
}

#[test]
fn the_matrix_has_every_command_that_is_served() {
    let broker = Running::start();
    let (mut root, listed) = (broker.log_in(), commands(0));
    let is_listed = |code| listed.iter().any(|(listed, ..)| *listed == code);
    assert!((128..=149).chain(160..=162).map(Ok).all(is_listed));
    for code in (0..1000).filter(|code| !is_listed(Err(*code)) && ![38, 44].contains(code)) {
        assert!([3, 5].contains(&root.question(code, &[]).status()), "{code}");
    }
}

#[test]
fn a_grant_reaches_no_other_stream_or_topic_and_no_successor() {
    let mut broker = Running::start();
    let (mut root, mut alice) = (broker.log_in(), new_user(&broker, "alice", &[0]));
    let all = [&accounts::STREAM[..], &accounts::TOPIC].concat();
    let is_denied_everything = |alice: &mut Client, case: &str| {
        for (code, body, _) in commands(0).iter().filter(|(.., flags)| flags != ANYONE) {
            assert_eq!(outcome(alice, *code, body), 41, "{code:?}, {case}");
        }
    };
    assert_eq!(reset(&mut root), 0);
    root.ask(128, &name("other")).done();
    root.ask(132, &join([&named("other"), &[1, 0, 0, 0], &name(TOPIC)])).done();
    root.ask(132, &join([&named(STREAM), &[1, 0, 0, 0], &name("other")])).done();
    permit(&mut root, "alice", &grant(&all, 1, 0));
    is_denied_everything(&mut alice, "another stream");
    permit(&mut root, "alice", &grant(&accounts::TOPIC, 0, 1));
    is_denied_everything(&mut alice, "another topic");

    permit(&mut root, "alice", &grant(&accounts::TOPIC, 0, 0));
    root.ask(134, &topic()).done();
    root.ask(132, &join([&named(STREAM), &[1, 0, 0, 0], &name(TOPIC)])).done();
    is_denied_everything(&mut alice, "the topic's successor");

    permit(&mut root, "alice", &grant(&all, 0, 0));
    root.ask(131, &named(STREAM)).done();
    broker.restart();
    let (mut root, mut alice) = (broker.log_in(), accounts::log_in_as(&broker, &["alice", SECRET]));
    assert_eq!(permissions_of(&mut root, "alice"), grant(&all, 0, 0));
    assert_eq!(send(&mut alice, &to(0), &["after a purge and a restart"]).status(), 0);
    assert_eq!(reset(&mut root), 0);
    is_denied_everything(&mut alice, "the stream's successor");
    assert_eq!(permissions_of(&mut root, "alice"), grant(&[], 0, 0), "it cannot be written back");

    root.ask(130, &named(STREAM)).done();
    permit(&mut root, "alice", &grant(&all, 0, 0));
    assert_eq!(permissions_of(&mut root, "alice"), grant(&all, 0, 0));
    assert_eq!(reset(&mut root), 0);
    is_denied_everything(&mut alice, "granted between the two");
}

#[test]
fn what_does_not_exist_is_reported_as_it_is_to_root() {
    let broker = Running::start();
    let (mut root, mut alice) = (broker.log_in(), new_user(&broker, "alice", &[0]));
    for level in ["s.", "t."] {
        for (code, body, _) in commands(0).iter().filter(|(.., flags)| flags.contains(level)) {
            let [hers, roots] = [&mut alice, &mut root].map(|client| ask(client, *code, body));
            assert_eq!((hers.status(), &hers.body), (roots.status(), &roots.body), "{code:?}");
        }
        root.ask(128, &name(STREAM));
    }
}

#[test]
fn revocation_reaches_open_connections_and_frees_their_partitions() {
    let broker = Running::start();
    let mut root = broker.log_in();
    reset(&mut root);
    let group = join([&topic(), &named("g")]);
    type Revoke = fn(&mut Client, &str);
    let ways: [(&str, Revoke); 3] = [
        ("restricted", |root, user| permit(root, user, &[0])),
        ("deleted", |root, user| assert_eq!(root.ask(143, &named(user)).result(), 0)),
        ("reactivated", |root, user| {
            set_active(root, user, false).done();
            set_active(root, user, true).done();
        }),
    ];
    for (user, revoke) in ways {
        let first = new_user(&broker, user, &grant(&["t.read_topic", "t.send"], 0, 0));
        // Enough to be on both shards.
        let others = (0..7).map(|_| accounts::log_in_as(&broker, &[user, SECRET]));
        let mut clients: Vec<Client> = others.chain([first]).collect();
        for client in &mut clients {
            client.ask(148, &group).done();
            assert_eq!(send(client, &to(0), &["before"]).status(), 0);
        }
        root.ask(146, &join([&name(user), &[0; 8]])).done();
        assert_eq!(clients[0].question(1, &[]).status(), 0);
        assert_eq!(root.question(600, &group).body[8], 8, "another user's change removes nobody");
        revoke(&mut root, user);
        assert_eq!(clients[0].question(1, &[]).status(), 0, "a heartbeat is enough");
        for client in &mut clients[1..] {
            assert_eq!(send(client, &to(0), &["after"]).status(), 41, "{user}");
        }
        assert_eq!(root.question(600, &group).body[8], 0, "{user}: members");
    }
}

#[test]
fn a_user_cannot_fence_another_by_using_its_client_id() {
    let broker = Running::start();
    let (mut root, mut alice) = (broker.log_in(), new_user(&broker, "alice", &[0]));
    accounts::create_user(&mut root, "bob", &[0]).done();
    for victim in [&mut root, &mut alice] {
        let mut bob = broker.connect();
        bob.id = victim.id;
        bob.log_in_with("1.0", &["bob", SECRET]).done();
        assert_eq!(victim.question(20, &[]).command(), 8);
    }
}

/// The deletion is checked while the topic exists, and waits in the catalog behind its replacement.
#[test]
fn a_queued_change_does_not_reach_the_topic_that_took_the_id() {
    let broker = Running::start_with(|config| config.shards = Some(1));
    let mut alice = new_user(&broker, "alice", &[0]);
    let [mut root, mut slow, mut deleter, mut creator] = [(); 4].map(|()| broker.log_in());
    reset(&mut root);
    permit(&mut root, "alice", &grant(&["t.manage_topic"], 0, 0));
    let new =
        |partitions: u32, topic| join([&named(STREAM), &partitions.to_le_bytes(), &name(topic)]);
    let mut requests = [
        (&mut slow, 132, new(200, "slow")),
        (&mut deleter, 134, topic()),
        (&mut creator, 132, new(1, TOPIC)),
        (&mut alice, 134, topic()),
    ];
    for (client, operation, body) in &mut requests {
        client.send_raw(&client.frame(*operation, 0, body));
        // The shard has taken the request when it has answered two later ones.
        (0..2).for_each(|_| drop(root.question(1, &[])));
    }
    let codes = requests.map(|(client, ..)| client.receive().result());
    assert!(matches!(codes, [0, 0, 0, 2010 | 41]), "{codes:?}");
    assert!(!root.question(300, &topic()).body.is_empty());
}
