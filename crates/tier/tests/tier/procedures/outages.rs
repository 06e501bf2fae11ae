//! Backups, restores, take-overs and hand-overs survive failures of the store. Grace periods for
//! deletions survive restarts.

use std::collections::HashMap;
use std::fs;
use std::sync::Mutex;
use std::time::Duration;

use corelog::error::BackupError;
use corelog::tier::{CatalogConflict, OnDivergence, hand_over, restore, take_over};
use corelog_tier::{StoreError, StoreErrorKind};

use super::fault_injection::{gated_tier, tier_losing_responses};
use super::{TIMEOUT, add_topic, original_and_backup, run_offline, run_online};
use crate::support::{
    P, assert_messages, open_with_client, tier_status, until_published, until_status,
};

#[test]
fn every_failed_request_of_a_procedure_is_retried() {
    let (fixture, requests) = (original_and_backup(), Mutex::new(HashMap::<String, u32>::new()));
    let tier = gated_tier(&fixture, move |key, _| {
        match *requests.lock().unwrap().entry(key.to_owned()).and_modify(|n| *n += 1).or_insert(1)
            % 3
        {
            0 => Ok(Duration::ZERO),
            _ => Err(StoreError::new(StoreErrorKind::Unavailable, "503")),
        }
    });
    run_offline(&fixture, "old", |client| {
        let back_up =
            |name, tier| client.backup_self_contained(fixture.path(name), Some(&tier)).wait();
        back_up("whole", tier.clone()).unwrap();
        assert!(matches!(
            back_up("failed", tier.clone().retry_for(Duration::ZERO)),
            Err(BackupError::Store(_))
        ));
    });
    restore(fixture.path("first"), &tier_losing_responses(&fixture)).unwrap();
    restore(fixture.path("second"), &tier).unwrap();
    take_over(fixture.path("backup"), &tier, OnDivergence::Refuse).unwrap();
    run_online(&fixture, "backup", |client| assert_messages(client, P, 0..6, 1).clear());
}

#[test]
fn every_procedure_gives_up_early_on_a_store_that_has_never_responded() {
    let fixture = original_and_backup();
    let refusal = StoreError::new(StoreErrorKind::Unavailable, "connection refused");
    for (reply, cause) in [(Ok(TIMEOUT), "did not respond"), (Err(refusal), "connection refused")] {
        let tier = gated_tier(&fixture, move |_, _| reply.clone())
            .first_response_timeout(Duration::from_millis(50));
        let assert_cause = |error: String| assert!(error.contains(cause), "{error}");
        assert_cause(restore(fixture.path("new"), &tier).unwrap_err().to_string());
        assert_cause(
            take_over(fixture.path("backup"), &tier, OnDivergence::Refuse).unwrap_err().to_string(),
        );
        run_offline(&fixture, "old", |client| {
            let result = client
                .backup_self_contained(fixture.path(&format!("whole-{}", cause.len())), Some(&tier))
                .wait();
            assert_cause(result.unwrap_err().to_string());
        });
        let error = hand_over(fixture.builder("old"), &tier, TIMEOUT, |_| {}).unwrap_err();
        assert!(error.to_string().contains("no progress for 50ms"), "{error}");
    }
}

#[test]
fn the_grace_period_of_a_deleted_topic_passes_while_the_engine_is_stopped() {
    const GRACE: Duration = Duration::from_secs(1);
    let fixture = original_and_backup();
    let incarnation = fixture.incarnations()[0];
    let open =
        |grace| open_with_client(fixture.builder("old").tier(fixture.tier().delete_after(grace)));
    // Each new stream causes a catalog upload. Wait for two, because objects whose grace period has
    // ended are deleted after the first and before the second.
    let run = |grace, streams: [&str; 2]| {
        let (_engine, client) = open(grace);
        for name in streams {
            client.catalog().create_stream(name).wait().unwrap();
            until_published(&client);
        }
        (tier_status(&client).ended_partitions, fixture.objects(incarnation).len())
    };
    run_offline(&fixture, "old", |client| client.catalog().delete_stream("shop").wait().unwrap());
    assert_eq!(run(1000 * GRACE, ["a", "b"]), (1, 3));
    std::thread::sleep(GRACE);
    assert_eq!(run(1000 * GRACE, ["c", "d"]), (1, 3));
    assert_eq!(run(GRACE, ["e", "f"]), (0, 1));
}

#[test]
fn a_discard_survives_a_stop_before_its_catalog_is_published() {
    let fixture = original_and_backup();
    let older = fs::read(fixture.path("old/catalog.redb")).unwrap();
    run_online(&fixture, "old", |client| {
        add_topic(client, "newer");
        until_published(client);
    });
    fs::write(fixture.path("old/catalog.redb"), older).unwrap();
    fs::remove_dir_all(fixture.path("old/streams/0/topics/1")).unwrap();
    let read_only = gated_tier(&fixture, |_, writes| match writes {
        true => Err(StoreError::new(StoreErrorKind::Unavailable, "503")),
        false => Ok(Duration::ZERO),
    });
    let (engine, client) = open_with_client(fixture.builder("old").tier(read_only));
    until_status(&client, "outdated", |it| it.is_outdated);
    CatalogConflict::reported(&fixture.path("old")).unwrap().discard().unwrap();
    until_status(&client, "discarded", |it| !it.is_outdated);
    engine.close_blocking().unwrap();
    assert!(!fixture.path("old/tier-discard").exists());
    run_online(&fixture, "old", |client| {
        let compared = until_status(client, "compared", |it| it.is_current || it.is_outdated);
        assert!(compared.is_current, "{compared:?}");
        assert_messages(client, P, 0..6, 1);
    });
    assert_eq!(fixture.incarnations().len(), 1);
}
