//! Stores that limit writes or are down at startup.

use std::collections::HashMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use corelog::Bytes;
use corelog::tier::Tier;
use corelog_testkit::wait::until;

use crate::procedures::fault_injection::{RequestKind, intercepted_tier, unavailable};
use crate::support::{Fixture, tier_status, wait_for_catalog_upload, wait_for_tier_status};

#[test]
fn startup_and_catalog_publication_need_only_one_write_per_key_per_second() {
    let fixture = Fixture::new();
    // A write whose condition fails counts too.
    let last_write_by_key = Mutex::new(HashMap::<String, Instant>::new());
    let tier = intercepted_tier(&fixture, move |key, kind| {
        if kind == RequestKind::Write {
            let mut written = last_write_by_key.lock().unwrap();
            if written.get(key).is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
                return Err(unavailable("refused"));
            }
            written.insert(key.to_owned(), Instant::now());
        }
        Ok(None)
    });
    let (_engine, client) = fixture.open_with("data", tier);
    for name in ["first", "second"] {
        client.catalog().create_stream(name).wait().unwrap();
        let tried = wait_for_tier_status(&client, "tried", |it| it.is_current || it.errors > 0);
        assert_eq!(tried.errors, 0);
    }
}

#[test]
fn an_embedder_file_recreated_during_a_store_outage_does_not_replace_the_buckets_copy() {
    let fixture = Fixture::new();
    let open =
        |tier: Tier| fixture.open_with("data", tier.checked_file("users", |it| it.ends_with(b".")));
    let path = fixture.path("data/users");
    let is_stored = |catalog: &Bytes| catalog.ends_with(b"alice.");
    let (engine, client) = open(fixture.tier());
    wait_for_catalog_upload(&client);
    fs::write(&path, "alice.").unwrap();
    until("stored", || fixture.bucket_catalog_bytes().unwrap(), is_stored);
    engine.close_blocking().unwrap();
    fs::remove_file(&path).unwrap();
    fs::remove_file(fixture.path("data/catalog.tier")).unwrap();

    let fails_reads = Arc::new(AtomicBool::new(true));
    let is_down = Arc::clone(&fails_reads);
    let (engine, client) = open(intercepted_tier(&fixture, move |_, kind| match kind {
        RequestKind::Get if is_down.load(Ordering::Relaxed) => Err(unavailable("refused")),
        _ => Ok(None),
    }));
    fs::write(&path, "nobody.").unwrap();
    fails_reads.store(false, Ordering::Relaxed);
    wait_for_catalog_upload(&client);
    assert!(
        is_stored(&fixture.bucket_catalog_bytes().unwrap()) && tier_status(&client).lost_files == 1
    );
    engine.close_blocking().unwrap();
    fs::remove_file(&path).unwrap();
    let _running = open(fixture.tier());
    assert_eq!(fs::read(&path).unwrap(), b"alice.");
}
