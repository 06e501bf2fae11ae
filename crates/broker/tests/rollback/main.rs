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
use crate::ledger::PollFailures;
use crate::node::{EVICT_ALL_FLAGS, JOURNAL_FLAGS, NodeUnderTest, SEAL_IMMEDIATELY_FLAGS};
use crate::settings::{parse_env_var, scratch_dir};
use crate::specimen::{
    FINAL_CONSUMER_OFFSET, PARTITION_TO_DAMAGE, UndamagedNodeFixture, run_until_published,
};

#[test]
fn the_previous_release_can_read_append_to_and_restore_data_written_by_this_build() {
    let bin: PathBuf = parse_env_var("CORELOG_OLD_BIN").expect("CORELOG_OLD_BIN is not set");
    for flags in [vec![], vec![JOURNAL_FLAGS]] {
        let dir = scratch_dir();
        let new =
            NodeUnderTest { broker_flags: flags, ..NodeUnderTest::new(dir.path().join("node")) };
        let old = NodeUnderTest { bin_dir: bin.clone(), ..new.clone() };
        let mut specimen = UndamagedNodeFixture::build(&new);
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
            let node = NodeUnderTest { data_dir: release.root.join(data), ..release.clone() };
            println!("{} on {data} {:?}", node.bin_dir.display(), node.broker_flags);
            if !node.data_dir.exists() {
                node.run_broker_command("tier restore").unwrap();
            }
            verify_then_append_and_upload(&node, &mut specimen, step as u32);
        }
    }
}

#[test]
fn a_topic_deletion_that_the_previous_release_has_not_uploaded_survives_the_upgrade() {
    let dir = scratch_dir();
    let new = NodeUnderTest {
        sets_root_password_variable: true,
        ..NodeUnderTest::new(dir.path().join("node"))
    };
    let old = NodeUnderTest { bin_dir: parse_env_var("CORELOG_OLD_BIN").unwrap(), ..new.clone() };
    let without_bucket =
        NodeUnderTest { root: NodeUnderTest::new(dir.path().join("other")).root, ..old.clone() };
    let run = |node: &NodeUnderTest, change: fn(&mut Client)| {
        let broker = node.start(&[]).unwrap();
        change(&mut broker.log_in_as_root().unwrap());
        let observe = || {
            assert!(!broker.process.log().contains("tier_catalog_outdated"));
            broker.check_ready()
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
fn verify_then_append_and_upload(
    node: &NodeUnderTest,
    specimen: &mut UndamagedNodeFixture,
    step: u32,
) {
    let ledger = &mut specimen.acknowledged;
    let broker = node.start(&[]).unwrap();
    broker.await_ready();
    let mut client = broker.log_in_as_root().unwrap();
    assert_eq!(ledger.poll_and_verify(&mut client, &ledger.all_ids()), PollFailures::default());
    assert_eq!(client.stored_offset(PARTITION_TO_DAMAGE), Some(FINAL_CONSUMER_OFFSET));
    assert!(broker.log_in(&[&specimen.user_token]).is_some());

    assert_eq!(ledger.send_and_record(&mut client, PARTITION_TO_DAMAGE), Ok(15 + u64::from(step)));
    client.create_topic(&format!("step-{step}"), 1);
    assert_eq!(ledger.send_and_record(&mut client, (3 + step, 0)), Ok(0));
    node.run_broker_command("scrub").unwrap();
    let log = broker.process.log();
    for alarm in [" ERROR ", "WARN corelog::tier", "WARN corelog::open", "corelog::damage"] {
        assert!(!log.contains(alarm), "{log}");
    }
    broker.stop().unwrap();

    let ends: BTreeMap<_, _> =
        ledger.all_ids().into_iter().map(|(log, at)| (log, at + 1)).collect();
    run_until_published(node, &[SEAL_IMMEDIATELY_FLAGS, EVICT_ALL_FLAGS], &Vec::from_iter(ends));
    node.run_dump_command("verify", &node.data_dir).unwrap();
    node.run_dump_command("bucket --verify", &node.bucket_dir()).unwrap();
}
