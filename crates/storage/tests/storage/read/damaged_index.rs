//! An index is only a hint: every batch is found, however the index is damaged.

use std::path::PathBuf;

use crate::common::*;
use corelog_format::{BatchHeader, IndexEntry, Message};

type DamageFn = fn(&Sim, PathBuf);

/// The ways to damage an index file, each with a name.
const INDEX_DAMAGE_CASES: &[(&str, DamageFn)] = &[
    ("missing", |sim, index| sim.disk().delete(index).unwrap()),
    ("empty", |sim, index| sim.disk().truncate(index, 0).unwrap()),
    ("zeros", |sim, index| sim.disk().zero(index, 0..240).unwrap()),
    ("zero tail", |sim, index| {
        let mut bytes = sim.disk().contents(&index).unwrap();
        bytes.extend([0; 4096]);
        sim.disk().put(index, &bytes).unwrap();
    }),
    ("torn", |sim, index| sim.disk().truncate(index, 100).unwrap()),
    ("ahead of the log", |sim, index| {
        let entry =
            IndexEntry { base_offset: 1 << 40, base_timestamp: u64::MAX, position: 1 << 40 };
        let mut bytes = sim.disk().contents(&index).unwrap();
        bytes.extend(entry.encode());
        sim.disk().put(index, &bytes).unwrap();
    }),
    ("positions off by one", |sim, index| change_index_entries(sim, &index, |it| it.position += 1)),
    ("times of other batches", |sim, index| {
        change_index_entries(sim, &index, |it| it.base_timestamp = 1)
    }),
    ("offsets of other batches", |sim, index| {
        change_index_entries(sim, &index, |it| it.base_offset -= 1)
    }),
];

#[test]
fn lookups_are_correct_with_any_kind_of_index_damage() {
    let sizes = [700; 200];
    let config = LogConfig { index_step: 4096, ..LogConfig::default() };
    for (seed, (what, damage_index)) in INDEX_DAMAGE_CASES.iter().enumerate() {
        for how in ["closed", "killed", "sealed"] {
            let sim = Sim::new(seed as u64);
            let mut config = config.clone();
            let sizes = if how == "sealed" { [7_000; 200] } else { sizes };
            let model = match how {
                "killed" => {
                    let model = append_batches_and_kill(&sim, config.clone(), &sizes);
                    // The killed run may not have stored an index yet, and the test needs one to
                    // damage.
                    sim.run(async {
                        open(sim.platform(), config.clone()).await.close().await.unwrap();
                    });
                    model
                }
                _ => {
                    config.segment_bytes = 1 << 20;
                    write_closed_log(&sim, config.clone(), &sizes)
                }
            };
            assert_eq!(segment_offsets(&sim).len() > 1, how == "sealed");
            damage_index(&sim, index_file(0));
            sim.run(check_lookups(&sim, config, &model, what));
        }
    }
}

async fn check_lookups(sim: &Sim, config: LogConfig, model: &LogModel, what: &str) {
    let limits = SharedLimits { cache_bytes: 0, ..SharedLimits::default() };
    let (log, report) = open_with_limits(sim.platform(), config, limits).await.unwrap();
    assert_eq!(report.damage, [], "{what}");
    for offset in [0, 1, 57, 123, 199] {
        let got = poll_one(&log, From::Offset(offset)).await;
        assert_eq!(got.batches()[0].first_offset(), offset, "{what}");
        let time = model.batches[offset as usize].1.base_timestamp;
        let got = poll_one(&log, From::Timestamp(time)).await;
        assert_eq!(got.batches()[0].first_offset(), offset, "{what}");
    }
    model.assert_matches(&log, &mut Rng::new(3)).await;
    log.close().await.unwrap();
}

#[test]
fn an_unusable_sealed_index_is_rebuilt_in_memory_and_on_disk() {
    let config = dense_index_config();
    for (what, damage_index) in INDEX_DAMAGE_CASES {
        let harmless = ["zero tail", "ahead of the log", "times of other batches"];
        for writable in [true, false] {
            let sim = Sim::new(5);
            let model = write_closed_log(&sim, config.clone(), &[7_000; 200]);
            let original = sim.disk().contents(index_file(0)).unwrap();
            damage_index(&sim, index_file(0));
            let damaged = sim.disk().contents(index_file(0)).ok();
            sim.run(async {
                let log = open_uncached(sim.platform(), config.clone()).await;
                if !writable {
                    fail_all(&sim, errno::ENOSPC, IoOp::Write, ".index");
                }
                for offset in [120, 60] {
                    poll_one(&log, From::Offset(offset)).await;
                }
                sim.clock().sleep(Duration::from_millis(500)).await;
                let before = log.stats().disk_read_bytes;
                let got = poll_one(&log, From::Offset(110)).await;
                assert_eq!(got.next_offset, 111);
                let read = log.stats().disk_read_bytes - before;
                assert!(read < 60_000, "{what}: {read} bytes read for one batch");
                assert!(log.fault().is_none());
                model.assert_matches(&log, &mut Rng::new(1)).await;
                log.close().await.unwrap();
            });
            let now = sim.disk().contents(index_file(0)).ok();
            match harmless.contains(what) {
                true => assert_eq!(now, damaged, "{what}: no rebuild is needed"),
                false if writable => assert_eq!(now, Some(original), "{what}"),
                false => assert_ne!(now, Some(original), "{what}: no space, no fault"),
            }
        }
    }
}

/// An index entry points into a payload that contains a forged batch. Those bytes were verified as
/// part of the enclosing batch, but must not be accepted as a batch themselves.
#[test]
fn an_index_entry_that_points_into_a_verified_payload_is_rejected() {
    let config = dense_index_config();
    let sim = Sim::new(9);
    // The forged batch is valid except for its checksums, and has the offset of the next real
    // batch.
    let wanted = 8;
    let header =
        BatchHeader { base_timestamp: 1_700_000_000_000_000, ..forged_header(wanted, 256 + 48) };
    let forged = [&header.encode()[..], &[0; 48]].concat();
    let mut payload = vec![0; 9_000];
    payload[1_000..][..forged.len()].copy_from_slice(&forged);
    sim.run(async {
        let log = open(sim.platform(), config.clone()).await;
        for tag in 0..160 {
            let bytes = batch_of(Message::new(&payload).id(1 + tag));
            append_and_flush(&log, &bytes, Ack::Written).await;
        }
        log.close().await.unwrap();
    });
    let mut entries = index_entries(&sim.disk().contents(index_file(0)).unwrap());
    let entry_index = entries.iter().position(|entry| entry.base_offset == wanted).unwrap();
    entries[entry_index].position = entries[entry_index - 1].position + 256 + 48 + 1_000;
    let bytes: Vec<u8> = entries.iter().flat_map(IndexEntry::encode).collect();
    sim.disk().put(index_file(0), &bytes).unwrap();
    sim.run(async {
        let log = open(sim.platform(), config.clone()).await;
        assert!(segment_offsets(&sim).len() > 1, "the first one is sealed");
        let around = poll(&log, From::Offset(0), 20, 1 << 20).await.unwrap();
        assert_eq!(around.message_count, 20, "all of it is verified and kept");
        let got = poll_one(&log, From::Offset(wanted)).await;
        assert_eq!(got.batches()[0].first_offset(), wanted);
        assert_eq!(got.bytes.len(), 256 + 48 + payload.len());
        log.close().await.unwrap();
    });
}

#[test]
fn the_index_of_a_damaged_sealed_segment_is_not_replaced() {
    let config = dense_index_config();
    let sim = Sim::new(6);
    write_closed_log(&sim, config.clone(), &[7_000; 200]);
    let index = sim.disk().contents(index_file(0)).unwrap();
    sim.disk().flip_bit(log_file(0), 50 * 7_304 + 300, 1).unwrap();
    // Add a wrong index entry before the damage, to trigger a rebuild of the index.
    let entry = IndexEntry::decode(index[24 * 20..24 * 21].try_into().unwrap());
    let wrong_entry = IndexEntry { position: entry.position + 1, ..entry };
    sim.disk().overwrite(index_file(0), 24 * 20, &wrong_entry.encode()).unwrap();
    let damaged = sim.disk().contents(index_file(0)).unwrap();
    sim.run(async {
        let log = open_uncached(sim.platform(), config).await;
        poll_one(&log, From::Offset(entry.base_offset)).await;
        sim.clock().sleep(Duration::from_millis(500)).await;
        let error = poll(&log, From::Offset(50), 1, 1).await.unwrap_err();
        let PollError::Corrupt { resume_offset, .. } = error else { panic!("{error}") };
        assert_eq!(resume_offset, Some(51));
        log.close().await.unwrap();
    });
    assert_eq!(sim.disk().contents(index_file(0)).unwrap(), damaged);
}
