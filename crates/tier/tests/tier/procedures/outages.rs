//! Backups, restores, take-overs and hand-overs survive failures of the store. Grace periods for
//! deletions survive restarts.

use std::collections::HashMap;
use std::fs;
use std::sync::Mutex;
use std::time::Duration;

use corelog::internal::{BackupError, CatalogConflict, OnDivergence, hand_over, take_over};
use corelog::tier::restore;

use super::fault_injection::{
    fault_injecting_tier, tier_sending_conditional_writes_twice, unavailable,
};
use super::{
    PROCEDURE_TIMEOUT, add_topic, fixture_with_backup, run_with_bucket, run_without_bucket,
};
use crate::support::{
    PARTITION, assert_messages, back_up_from_tier, tier_status, wait_for_catalog_upload,
    wait_for_tier_status,
};

#[test]
fn backups_restores_and_take_overs_retry_every_failed_store_request() {
    let fixture = fixture_with_backup();
    let requests = Mutex::new(HashMap::<String, u32>::new());
    let tier = fault_injecting_tier(&fixture, move |key, _| {
        match *requests.lock().unwrap().entry(key.to_owned()).and_modify(|n| *n += 1).or_insert(1)
            % 3
        {
            0 => Ok(Duration::ZERO),
            _ => Err(unavailable("503")),
        }
    });
    run_without_bucket(&fixture, "old", |client| {
        let back_up =
            |name, tier| back_up_from_tier(client, fixture.path(name), Some(&tier)).wait();
        back_up("whole", tier.clone()).unwrap();
        assert!(matches!(
            back_up("failed", tier.clone().retry_for(Duration::ZERO)),
            Err(BackupError::Store(_))
        ));
    });
    restore(fixture.path("first"), &tier_sending_conditional_writes_twice(&fixture)).unwrap();
    restore(fixture.path("second"), &tier).unwrap();
    take_over(fixture.path("backup"), &tier, OnDivergence::Refuse).unwrap();
    run_with_bucket(&fixture, "backup", |client| {
        assert_messages(client, PARTITION, 0..6, 1).clear()
    });
}

#[test]
fn backup_restore_take_over_and_hand_over_fail_fast_if_the_store_never_responds() {
    let fixture = fixture_with_backup();
    let refusal = unavailable("connection refused");
    for (reply, cause) in
        [(Ok(PROCEDURE_TIMEOUT), "did not respond"), (Err(refusal), "connection refused")]
    {
        let tier = fault_injecting_tier(&fixture, move |_, _| reply.clone())
            .first_response_timeout(Duration::from_millis(50));
        let assert_cause = |error: String| assert!(error.contains(cause), "{error}");
        assert_cause(restore(fixture.path("new"), &tier).unwrap_err().to_string());
        assert_cause(
            take_over(fixture.path("backup"), &tier, OnDivergence::Refuse).unwrap_err().to_string(),
        );
        run_without_bucket(&fixture, "old", |client| {
            let result = back_up_from_tier(
                client,
                fixture.path(&format!("whole-{}", cause.len())),
                Some(&tier),
            )
            .wait();
            assert_cause(result.unwrap_err().to_string());
        });
        let error =
            hand_over(fixture.builder("old"), &tier, PROCEDURE_TIMEOUT, |_| {}).unwrap_err();
        assert!(error.to_string().contains("no progress for 50ms"), "{error}");
    }
}

#[test]
fn the_grace_period_of_a_deleted_topic_passes_while_the_engine_is_stopped() {
    const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(1);
    let fixture = fixture_with_backup();
    let incarnation = fixture.incarnations_in_bucket()[0];
    let open = |grace| fixture.open_with("old", fixture.tier().delete_after(grace));
    // Each new stream causes a catalog upload. Wait for two, because objects whose grace period has
    // ended are deleted after the first and before the second.
    let run = |grace, streams: [&str; 2]| {
        let (_engine, client) = open(grace);
        for name in streams {
            client.catalog().create_stream(name).wait().unwrap();
            wait_for_catalog_upload(&client);
        }
        (tier_status(&client).ended_partitions, fixture.object_keys(incarnation).len())
    };
    run_without_bucket(&fixture, "old", |client| {
        client.catalog().delete_stream("shop").wait().unwrap()
    });
    assert_eq!(run(1000 * DELETION_GRACE_PERIOD, ["a", "b"]), (1, 3));
    std::thread::sleep(DELETION_GRACE_PERIOD);
    assert_eq!(run(1000 * DELETION_GRACE_PERIOD, ["c", "d"]), (1, 3));
    assert_eq!(run(DELETION_GRACE_PERIOD, ["e", "f"]), (0, 1));
}

#[test]
fn discarding_bucket_only_topics_survives_a_restart_before_the_catalog_is_uploaded() {
    let fixture = fixture_with_backup();
    let older = fs::read(fixture.path("old/catalog.redb")).unwrap();
    run_with_bucket(&fixture, "old", |client| {
        add_topic(client, "newer");
        wait_for_catalog_upload(client);
    });
    fs::write(fixture.path("old/catalog.redb"), older).unwrap();
    fs::remove_dir_all(fixture.path("old/streams/0/topics/1")).unwrap();
    let read_only = fault_injecting_tier(&fixture, |_, writes| match writes {
        true => Err(unavailable("503")),
        false => Ok(Duration::ZERO),
    });
    let (engine, client) = fixture.open_with("old", read_only);
    wait_for_tier_status(&client, "outdated", |it| it.is_outdated);
    CatalogConflict::reported(&fixture.path("old")).unwrap().discard().unwrap();
    wait_for_tier_status(&client, "discarded", |it| !it.is_outdated);
    engine.close_blocking().unwrap();
    assert!(!fixture.path("old/tier-discard").exists());
    run_with_bucket(&fixture, "old", |client| {
        let compared =
            wait_for_tier_status(client, "compared", |it| it.is_current || it.is_outdated);
        assert!(compared.is_current, "{compared:?}");
        assert_messages(client, PARTITION, 0..6, 1);
    });
    assert_eq!(fixture.incarnations_in_bucket().len(), 1);
}
