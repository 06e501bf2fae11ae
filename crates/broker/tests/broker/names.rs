//! Names are stored verbatim and are never used as file paths.

use std::path::Path;

use crate::client::{encode_name, encode_string_id, join};
use crate::messages::{PollFrom, encode_batch, encode_create_topic, encode_topic_path, poll_body};
use crate::test_broker::TestBroker;

/// Collects the path of every file and directory below `dir`.
fn collect_paths_recursively(dir: &Path, into: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect_paths_recursively(&path, into);
        }
        into.push(path.display().to_string());
    }
}

#[test]
fn client_supplied_names_are_stored_verbatim_and_never_used_as_file_paths() {
    let mut broker = TestBroker::start();
    let umlauts = "ä".repeat(127);
    let longest = "x".repeat(255);
    let names = [
        "../../x",
        "/etc/passwd",
        "..",
        ".",
        "a/b",
        "a\0b",
        "\0",
        "\n",
        " ",
        "C:\\x",
        "%2e%2e",
        "\u{202e}",
        &umlauts,
        &longest,
        "streams",
    ];
    let mut client = broker.log_in();
    for text in names {
        client.execute(128, &encode_name(text)).expect_ok();
        let topic = encode_create_topic(text, 1, text, &[]);
        client.execute(132, &topic).expect_ok();
        client
            .execute(
                139,
                &join([&encode_string_id(text), &encode_string_id(text), &encode_name(text)]),
            )
            .expect_ok();
        let metadata = join([
            &encode_string_id(text),
            &encode_string_id(text),
            &[2, 4, 0, 0, 0, 0],
            &1_u32.to_le_bytes(),
        ]);
        let len = (metadata.len() as u32).to_le_bytes();
        let sent = client.execute(160, &join([&len, &metadata, &encode_batch(&["x"])]));
        assert_eq!(sent.status(), 0, "{text:?}");
    }
    let mut all = Vec::new();
    collect_paths_recursively(broker.directory(), &mut all);
    for path in &all {
        let inside = path.strip_prefix(&broker.directory().display().to_string()).unwrap();
        let known = |part: &str| {
            part.chars().all(|char| char.is_ascii_alphanumeric() || "._-".contains(char))
        };
        assert!(inside.split('/').all(known), "{inside:?}");
        assert!(!inside.contains("passwd") && !inside.contains('ä'), "{inside:?}");
    }
    // The names are unchanged after a restart.
    drop(client);
    broker.restart();
    let mut client = broker.log_in();
    for text in names {
        let found = client.query(200, &encode_string_id(text)).body;
        assert_eq!(found[32], text.len() as u8, "{text:?}");
        assert_eq!(&found[33..33 + text.len()], text.as_bytes());
        let mut poll = poll_body(0, PollFrom::First, 1);
        let topic = encode_topic_path();
        let at = poll.windows(topic.len()).position(|window| window == topic).unwrap();
        poll.splice(at..at + topic.len(), join([&encode_string_id(text), &encode_string_id(text)]));
        assert_eq!(client.query(100, &poll).body[12..16], 1_u32.to_le_bytes(), "{text:?}");
    }
    assert_eq!(client.execute(128, &[0]).status(), 3, "an empty name is invalid");
    assert_eq!(client.execute(128, &[2, 0xff, 0xfe]).status(), 3, "a name must be UTF-8");
}
