//! Tests a rollback: the previous release runs on a healthy node that this build has written, and
//! this build then runs on it again. `CORELOG_OLD_BIN` is the directory of the previous release's
//! executables.

#![expect(dead_code, reason = "the modules are shared with the damage matrix")]

#[path = "../support/client.rs"]
mod client;
#[path = "../support/launch.rs"]
mod launch;
#[path = "../system/matrix/ledger.rs"]
mod ledger;
#[path = "../system/matrix/node.rs"]
mod node;
#[path = "../system/matrix/requests.rs"]
mod requests;
#[path = "../system/matrix/settings.rs"]
mod settings;
#[path = "../system/matrix/snapshot.rs"]
mod snapshot;
#[path = "../system/matrix/specimen.rs"]
mod specimen;

use std::collections::BTreeMap;
use std::path::PathBuf;

use corelog_testkit::wait::until;

use crate::client::Client;
use crate::ledger::ReadResult;
use crate::node::{EVICT, JOURNAL, Node, SEAL};
use crate::settings::{scratch_dir, setting};
use crate::specimen::{OFFSET, SUBJECT, Specimen, publish};

#[test]
fn the_previous_release_serves_extends_and_restores_a_node_of_this_build() {
    let bin: PathBuf = setting("CORELOG_OLD_BIN").expect("CORELOG_OLD_BIN is not set");
    for flags in [vec![], vec![JOURNAL]] {
        let dir = scratch_dir();
        let new = Node { flags, ..Node::new(dir.path().join("node")) };
        let old = Node { bin: bin.clone(), ..new.clone() };
        let mut specimen = Specimen::build(&new);
        let steps = [
            (&old, "data"),
            (&new, "data"),
            (&old, "restored-by-old"),
            (&new, "restored-by-old"),
            (&new, "restored-by-new"),
            (&old, "restored-by-new"),
            (&new, "restored-by-new"),
        ];
        for (step, (release, data)) in steps.into_iter().enumerate() {
            let node = Node { data: release.root.join(data), ..release.clone() };
            println!("{} on {data} {:?}", node.bin.display(), node.flags);
            if !node.data.exists() {
                node.run("--restore").unwrap();
            }
            serve_and_extend(&node, &mut specimen, step as u32, node.bin != bin);
        }
    }
}

#[test]
fn a_change_that_the_previous_release_has_not_published_survives_the_upgrade() {
    let dir = scratch_dir();
    let new = Node { sets_password: true, ..Node::new(dir.path().join("node")) };
    let old = Node { bin: setting("CORELOG_OLD_BIN").unwrap(), ..new.clone() };
    let without_bucket = Node { root: Node::new(dir.path().join("other")).root, ..old.clone() };
    let run = |node: &Node, change: fn(&mut Client)| {
        let broker = node.start(&[]).unwrap();
        change(&mut broker.root().unwrap());
        let observe = || {
            assert!(!broker.process.log().contains("tier_catalog_outdated"));
            broker.ready()
        };
        _ = until("published", observe, |ready| node.root != new.root || ready.is_ok());
        broker.stop().unwrap();
    };
    run(&new, Client::create_stream);
    run(&old, |client| client.create_topic("brief", 1));
    run(&without_bucket, |client| client.delete_topic(0));
    run(&new, |client| client.create_topic("brief", 1));
}

/// Checks all stored data, then adds a topic and messages, and uploads them.
fn serve_and_extend(node: &Node, specimen: &mut Specimen, step: u32, is_new: bool) {
    let ledger = &mut specimen.ledger;
    let broker = node.start(&[]).unwrap();
    broker.await_ready();
    let mut client = broker.root().unwrap();
    assert_eq!(ledger.read(&mut client, &ledger.all()), ReadResult::default());
    assert_eq!(client.stored_offset(SUBJECT), Some(OFFSET));
    assert!(broker.log_in(&[&specimen.user_token]).is_some());

    assert_eq!(ledger.append(&mut client, SUBJECT), Ok(15 + u64::from(step)));
    client.create_topic(&format!("step-{step}"), 1);
    assert_eq!(ledger.append(&mut client, (3 + step, 0)), Ok(0));
    if is_new {
        node.run("--scrub").unwrap();
    }
    let log = broker.process.log();
    // A restore by this build writes `.fork` files, which the previous release does not know. Skip
    // its warnings about ignoring them.
    let lines = log.lines().filter(|line| is_new || !line.ends_with(".fork"));
    let log = lines.collect::<Vec<_>>().join("\n");
    for alarm in [" ERROR ", "WARN corelog::tier", "WARN corelog::open", "corelog::damage"] {
        assert!(!log.contains(alarm), "{log}");
    }
    broker.stop().unwrap();

    let ends: BTreeMap<_, _> = ledger.all().into_iter().map(|(log, at)| (log, at + 1)).collect();
    publish(node, &[SEAL, EVICT], &Vec::from_iter(ends));
    node.dump("verify", &node.data).unwrap();
    node.dump("bucket --verify", &node.bucket()).unwrap();
}
