//! Tests bit rot in the catalog file of a killed process. Either every acknowledged change is still
//! there, or the damage is reported. It must never be mistaken for an interrupted transaction.

use std::fs;
use std::path::Path;

use corelog_format::Identifier;

use super::*;
use crate::groups::GroupLimits;
use crate::topic::{TopicConfig, TopicOptions};

/// The approximate number of non-zero bytes to corrupt in each page. It is small because each
/// attempt has to open the catalog.
const FLIPS_PER_PAGE: usize = 4;
const PAGE_BYTES: usize = 4096;

/// Creates two streams with one topic each, and copies the still open file to `killed`, as a kill
/// would leave it.
fn write_catalog_as_left_by_crash(path: &Path, killed: &Path) {
    let catalog =
        CatalogHandle::open(path, GroupLimits::default(), &EventLogger::for_test()).unwrap();
    for stream in 0..2 {
        let (done, finished) = mpsc::channel();
        let change = move |writer: &CatalogWriter| {
            let name = ["first", "second"][stream as usize];
            writer.commit_change(|model| model.plan_create_stream(name, 1)).unwrap();
            let config = TopicConfig { partitions: 3, ..TopicConfig::default() };
            let options = TopicOptions::from(config);
            let stream = Identifier::Numeric(stream);
            writer
                .commit_change(|model| model.plan_create_topic(stream, name, &options, 2))
                .unwrap();
            done.send(()).unwrap();
        };
        catalog.submit(change).unwrap();
        finished.recv().unwrap();
    }
    fs::copy(path, killed).unwrap();
}

#[test]
fn a_bit_flip_in_the_catalog_of_a_killed_process_never_silently_undoes_a_commit() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("catalog.redb");
    let killed = dir.path().join("killed.redb");
    write_catalog_as_left_by_crash(&path, &killed);
    let intact = fs::read(&killed).unwrap();
    let entries = |path: &Path| {
        let catalog = CatalogHandle::open(path, GroupLimits::default(), &EventLogger::for_test())?;
        Ok::<_, CatalogError>(catalog.model().partition_entries().len())
    };
    assert_eq!(entries(&killed).unwrap(), 6);
    // Skip the first page. It is the database's header, which selects the current commit and the
    // file layout, and checksums do not cover all its bits.
    let mut tried: Vec<usize> = Vec::new();
    for page in 1..intact.len() / PAGE_BYTES {
        let non_zero: Vec<usize> =
            (page * PAGE_BYTES..).take(PAGE_BYTES).filter(|at| intact[*at] != 0).collect();
        tried.extend(non_zero.iter().step_by((non_zero.len() / FLIPS_PER_PAGE).max(1)));
    }
    let mut reported = 0;
    for at in tried.iter().copied() {
        let mut corrupted = intact.clone();
        corrupted[at] ^= 1 << (at % 8);
        fs::write(&killed, &corrupted).unwrap();
        match entries(&killed) {
            Ok(found) => assert_eq!(found, 6, "byte {at}"),
            Err(error) => {
                assert!(error.to_string().contains("killed.redb"), "byte {at}: {error}");
                reported += 1;
            }
        }
    }
    assert!(reported >= 4, "{reported} of {}", tried.len());
}
