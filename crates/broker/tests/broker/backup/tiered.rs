//! Backups of a broker that has uploaded segments.

use std::fs;
use std::path::{Path, PathBuf};

use corelog::backup::BackupOptions;
use corelog::internal::format::tier::RemoteManifest;
use corelog::internal::format::{BatchHeader, index_file_name, segment_file_name};
use corelog_broker::{Config, back_up};
use corelog_dump::Verdict;
use corelog_testkit::wait::until;

use super::payload;
use crate::launch::temp_dir;
use crate::messages::PollFrom;
use crate::test_broker::TestBroker;

#[test]
fn backups_report_or_download_evicted_messages_whether_or_not_the_broker_runs() {
    let dir = temp_dir();
    let path = |name: &str| dir.path().join(name);
    let untiered = Config::new(path("data"));
    let mut tiered = untiered.clone();
    tiered.tier.location = Some(path("cold").to_str().unwrap().parse().unwrap());
    tiered.tier.local_bytes = 0;
    let start = |source: Config| {
        TestBroker::start_with(move |config| {
            (config.data, config.tier) = (source.data.clone(), source.tier.clone());
        })
    };
    let broker = start(tiered.clone());
    let mut client = broker.log_in_with_topic(1, &[("segment_size", "1MiB")]);
    for offset in 0..60 {
        client.send_ok(0, &[&payload(offset)]);
    }
    let first = path("data/streams/0/topics/0/partitions/0/00000000000000000000.log");
    until("evicted", || first.exists(), |exists| !exists);
    let check = |config: &Config, name: &str| {
        let referring = BackupOptions::default().refer_to_bucket(true);
        let plain = back_up(config, &path(&format!("{name}-plain")), referring).unwrap();
        assert!(plain.to_string().contains("not included: 52 evicted messages"), "{plain}");
        let whole = back_up(config, &path(name), Default::default()).unwrap().to_string();
        assert!(whole.ends_with(&format!("bytes downloaded: {}", plain.omitted_bytes)), "{whole}");
    };
    check(&untiered, "running");
    drop((client, broker));
    let catalog = std::fs::read(path("cold/catalog")).unwrap();
    check(&tiered, "stopped");
    assert_eq!(std::fs::read(path("cold/catalog")).unwrap(), catalog);
    let error = back_up(&untiered, &path("refused"), Default::default()).unwrap_err().to_string();
    assert!(error.contains("retry with --tier"), "{error}");
    for name in ["running", "stopped"] {
        let copy = start(Config::new(path(name)));
        let mut client = copy.log_in();
        for offset in 0..60 {
            assert!(
                client.poll(0, PollFrom::Offset(offset), 1).messages == [(offset, payload(offset))]
            );
        }
    }
}

const PARTITION_DIR: &str = "streams/0/topics/0/partitions/0";

fn segment_path(data: &Path, base: u64) -> PathBuf {
    data.join(PARTITION_DIR).join(segment_file_name(base))
}

/// Returns the batches below the offset 156, which fill three segments.
fn sealed_bytes(data: &Path) -> Vec<u8> {
    (0..156).flat_map(|base| fs::read(segment_path(data, base)).unwrap_or_default()).collect()
}

#[test]
fn a_backup_fills_the_holes_of_uploaded_segments_from_the_bucket_or_fails() {
    let dir = temp_dir();
    let path = |name: &str| dir.path().join(name);
    let tiered = |name: &str| {
        let mut config = Config::new(path(name));
        config.tier.location = Some(path("cold").to_str().unwrap().parse().unwrap());
        config.tier.local_bytes = 1 << 30;
        config
    };
    let source = tiered("data");
    let broker = TestBroker::start_with(move |config| {
        (config.data, config.tier) = (source.data.clone(), source.tier.clone());
    });
    let mut client = broker.log_in_with_topic(1, &[("segment_size", "1MiB")]);
    for offset in 0..160 {
        client.send_ok(0, &[&payload(offset)]);
    }
    let published = || {
        let mut names = fs::read_dir(path("cold")).ok()?.flatten().map(|it| it.file_name());
        let incarnation = names.find_map(|name| name.to_str()?.parse().ok())?;
        let bytes = fs::read(path("data").join(PARTITION_DIR).join("tier-manifest")).ok()?;
        Some((incarnation, RemoteManifest::decode(&bytes, incarnation).ok()?.end()))
    };
    until("three objects", published, |it| it.is_some_and(|(_, end)| end == 156));
    let (incarnation, _) = published().unwrap();
    let intact = sealed_bytes(&path("data"));
    let batch_len = BatchHeader::parse(&intact).unwrap().batch_length as usize;
    let options = BackupOptions::default().refer_to_bucket(true).link(true);
    back_up(&tiered("data"), &path("intact"), options).unwrap();
    let assert_complete = |name: &str, segments: u64| {
        let report = back_up(&tiered(name), &path(&format!("{name}-backup")), options).unwrap();
        let found = corelog_dump::verdicts(&report.path);
        let is_clean = found.files.iter().all(|it| it.verdict == Verdict::Clean);
        assert!(is_clean && found.lost.is_empty() && found.unread.is_empty(), "{name}: {found:?}");
        assert!(found.ignored.is_empty() && sealed_bytes(&report.path) == intact, "{name}");
        let downloaded = segments * 52 * batch_len as u64;
        assert_eq!((report.omitted_messages, report.downloaded_bytes), (0, downloaded), "{name}");
        back_up(&tiered(name), &path(&format!("{name}-whole")), Default::default()).unwrap();
        assert!(sealed_bytes(&path(&format!("{name}-whole"))) == intact, "{name}");
    };
    let damaged_copy = |name: &str, damage: &dyn Fn(&Path)| {
        corelog_testkit::copy_consistent_snapshot(&path("intact"), &path(name));
        damage(&path(name));
    };
    let delete = |data: &Path, base| fs::remove_file(segment_path(data, base)).unwrap();
    let write = |data: &Path, base: usize, end: usize| {
        let _ = fs::remove_file(data.join(PARTITION_DIR).join(index_file_name(base as u64)));
        let batches = &intact[base * batch_len..end * batch_len];
        fs::write(segment_path(data, base as u64), batches).unwrap();
    };
    damaged_copy("first", &|data| delete(data, 0));
    damaged_copy("middle", &|data| delete(data, 52));
    damaged_copy("short", &|data| write(data, 52, 60));
    // A replica's files may begin and end inside objects. This one lacks the offsets 35 to 69.
    damaged_copy("shifted", &|data| {
        delete(data, 52);
        [(0, 30), (30, 35), (70, 104)].into_iter().for_each(|(base, end)| write(data, base, end));
    });

    delete(&path("data"), 0);
    write(&path("data"), 104, 104);
    assert_complete("data", 2);
    drop((client, broker));
    for (name, segments) in [("first", 1), ("middle", 1), ("short", 1), ("shifted", 2)] {
        assert_complete(name, segments);
    }
    let short = fs::metadata(segment_path(&path("short"), 52)).unwrap().len();
    assert_eq!(short, 8 * batch_len as u64, "the source is not written through a link");

    let assert_incomplete = |config: &Config, name: &str| {
        let error = back_up(config, &path(name), Default::default()).unwrap_err().to_string();
        assert!(error.contains("it lacks offsets 60 to 103"), "{error}");
        assert_eq!(fs::metadata(segment_path(&path(name), 52)).unwrap().len(), short);
    };
    assert_incomplete(&Config::new(path("short")), "no tier");
    let error = back_up(&Config::new(path("middle")), &path("no file"), Default::default())
        .unwrap_err()
        .to_string();
    assert!(error.contains("it lacks offsets 52 to 103"), "{error}");
    fs::remove_dir_all(path("cold").join(incarnation.to_string())).unwrap();
    assert_incomplete(&tiered("short"), "no object");
}
