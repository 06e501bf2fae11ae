//! Tests of listing lost data and of an operator accepting its loss: how many store reads they
//! need, and which losses an acceptance applies to.

use std::fs;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corelog::internal::store::ObjectStore;
use corelog::internal::{
    AcceptError, Decision, Loss, LossId, LossState, RepairSource, SourceError, accept_losses,
    survey_losses,
};
use corelog::repair::find_losses;
use corelog::{Bytes, Client, Engine, PartitionId};
use corelog_io::task::boxed;
use futures_lite::future::block_on;
use tokio::sync::Semaphore;

use crate::procedures::fault_injection::{RequestKind, intercepted_tier};
use crate::support::{
    Fixture, PARTITION, append, create_orders_topic, open_with_client, wait_for_catalog_upload,
    wait_for_evicted_segments,
};

/// Opens the directory with tiering paused, as an offline command does. Also returns a counter
/// of range reads, which complete only while `gate` has a permit.
fn open_with_read_counter(
    fixture: &Fixture,
    gate: Arc<Semaphore>,
) -> (Engine, Client, Arc<AtomicU64>) {
    let reads = Arc::<AtomicU64>::default();
    let counter = Arc::clone(&reads);
    let tier = intercepted_tier(fixture, move |_, kind| {
        Ok((kind == RequestKind::GetRange).then(|| {
            counter.fetch_add(1, Relaxed);
            let gate = Arc::clone(&gate);
            boxed(async move { drop(gate.acquire().await) })
        }))
    });
    let (engine, client) = open_with_client(fixture.builder("data").tier(tier).pause_tier());
    (engine, client, reads)
}

/// Returns a fixture in which each partition has one evicted segment with `messages` messages.
fn fixture_with_evicted_partitions(partitions: u32, messages: u64) -> Fixture {
    let fixture = Fixture::new();
    let (_engine, client) = fixture.open("data");
    create_orders_topic(&client, partitions, messages << 18);
    (0..partitions)
        .for_each(|nth| append(&client, PartitionId::new(0, 0, nth), 0..messages + 1, 1));
    wait_for_evicted_segments(&client, partitions.into());
    wait_for_catalog_upload(&client);
    fixture
}

fn loss_acceptance_decisions(losses: Vec<Loss>) -> Vec<Decision> {
    losses.into_iter().map(|it| Decision { id: it.id, evidence: Some(it.evidence) }).collect()
}

#[test]
fn accepting_several_losses_of_a_partition_reads_no_more_than_listing_them() {
    let fixture = fixture_with_evicted_partitions(1, 16);
    let key = &fixture.segment_key(0);
    let mut bytes = block_on(fixture.store.get(key)).unwrap().0.to_vec();
    (0..8).for_each(|nth| bytes[(nth << 19) + 100_000] ^= 1);
    block_on(fixture.store.put(key, bytes.into())).unwrap();
    let (_engine, client, reads) = open_with_read_counter(&fixture, Arc::new(Semaphore::new(1)));
    let chosen = loss_acceptance_decisions(find_losses(&client, true).unwrap());
    let listing = reads.swap(0, Relaxed);
    let outcomes = accept_losses(&client, &chosen, None, |_| Ok(())).unwrap();
    assert!(outcomes.len() == 8 && outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    assert!(reads.load(Relaxed) <= listing, "{reads:?} reads, and {listing} to list");
    assert_eq!(find_losses(&client, true).unwrap(), []);
}

#[test]
fn a_loss_is_not_accepted_after_its_file_was_put_back() {
    let fixture = fixture_with_evicted_partitions(1, 4);
    let key = fixture.segment_key(0);
    let file = format!("{:020}.log", 0);
    let sound = block_on(fixture.store.get(&key)).unwrap().0;
    block_on(fixture.store.put(&key, sound.slice(..sound.len() / 2))).unwrap();
    let (_engine, client) = fixture.open("data");
    let chosen = loss_acceptance_decisions(find_losses(&client, true).unwrap());
    fs::write(fixture.path("data/streams/0/topics/0/partitions/0").join(file), sound).unwrap();
    let outcomes = accept_losses(&client, &chosen, None, |_| Ok(())).unwrap();
    assert!(matches!(outcomes[..], [Err(AcceptError::NotLost)]), "{outcomes:?}");
    assert_eq!(survey_losses(&client, false, None).unwrap()[0].state, LossState::Returned);
}

#[test]
fn a_data_loss_cannot_be_accepted_even_in_part_while_a_repair_source_is_unavailable() {
    struct UnavailableSource;
    impl RepairSource for UnavailableSource {
        fn read(&self, _: u64) -> Pin<Box<dyn Future<Output = Result<Bytes, SourceError>>>> {
            Box::pin(std::future::ready(Err(SourceError::Unavailable("down".to_owned()))))
        }
    }
    let fixture = fixture_with_evicted_partitions(1, 4);
    block_on(fixture.store.delete(&fixture.segment_key(0))).unwrap();
    let (_engine, client) = fixture.open("data");
    client.log(PARTITION).set_repair_source(Some(Arc::new(UnavailableSource))).wait().unwrap();
    let chosen =
        [0..4, 2..3].map(|at| Decision { id: LossId::Messages(PARTITION, at), evidence: None });
    let outcomes = accept_losses(&client, &chosen, None, |_| Ok(())).unwrap();
    assert!(outcomes.iter().all(|it| matches!(it, Err(AcceptError::Uncertain))), "{outcomes:?}");
    let ids = Vec::from_iter(find_losses(&client, true).unwrap().into_iter().map(|it| it.id));
    assert_eq!(ids, [LossId::Messages(PARTITION, 0..4)]);
}

#[test]
fn a_scan_for_lost_data_starts_on_no_further_partition_after_its_deadline() {
    let fixture = fixture_with_evicted_partitions(12, 4);
    let gate = Arc::new(Semaphore::new(0));
    let (_engine, client, reads) = open_with_read_counter(&fixture, Arc::clone(&gate));
    let found = survey_losses(&client, true, Some(Duration::from_millis(300))).unwrap();
    let reads = reads.load(Relaxed);
    gate.add_permits(1);
    assert_eq!(Vec::from_iter(found.iter().map(|it| it.state)), [LossState::Unverified; 12]);
    assert!(reads <= 8, "{reads:?}");
}

#[test]
fn an_operators_acceptance_of_a_data_loss_does_not_apply_to_a_later_loss_with_its_id() {
    let fixture = Fixture::with_evicted_segments();
    let lose = || fs::remove_dir_all(fixture.path("data/streams")).unwrap();
    lose();
    let (engine, client) = fixture.open("data");
    let chosen = loss_acceptance_decisions(find_losses(&client, false).unwrap());
    assert!(accept_losses(&client, &chosen, None, |_| Ok(())).unwrap()[0].is_ok());
    assert_eq!(find_losses(&client, false).unwrap(), []);
    drop(engine);
    let (engine, client) = fixture.open("data");
    append(&client, PARTITION, 8..13, 2);
    wait_for_evicted_segments(&client, 1);
    drop(engine);
    lose();
    let (_engine, client) = fixture.open("data");
    let outcomes = accept_losses(&client, &chosen, None, |_| panic!("not confirmed")).unwrap();
    assert!(matches!(outcomes[..], [Err(AcceptError::Changed)]), "{outcomes:?}");
}
