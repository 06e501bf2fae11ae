//! Checks one partition's manifest and objects. The broker that owns the bucket may change them
//! during the check.

use std::collections::{BTreeSet, HashMap, VecDeque};

use corelog_format::tier::{
    ObjectError, PublishedManifest, RemotePartition, RemoteSegment, Summary, Walk, garbage_key,
    is_kept_manifest_key, manifest_key, parse_restore_key,
};
use corelog_format::{FileKind, INDEX_ENTRY_LEN, IndexEntry, checksum, parse_gap_file_name};
use corelog_io::store::{ObjectStore, found};
use corelog_tier::Store;

use super::args::BucketArgs;
use super::report::{DivergedManifest, ObjectFault, RemotePartitionReport, RemoteSegmentReport};
use crate::commands::verify::partition_report::OffsetRange;
use crate::failure::Failure;
use crate::output::progress;

const RANGE_REQUEST_BYTES: u64 = 4 << 20;
const CONCURRENT_RANGE_REQUESTS: usize = 4;

pub(super) async fn check_partition(
    store: &Store,
    remote_partition: RemotePartition,
    args: &BucketArgs,
) -> Result<RemotePartitionReport, Failure> {
    let RemotePartition { stream, topic, partition, incarnation } = remote_partition;
    let mut report =
        RemotePartitionReport { stream, topic, partition, incarnation, ..Default::default() };
    let key = manifest_key(incarnation);
    // Read the manifest before listing the objects, because an object is uploaded before the
    // manifest refers to it.
    let stored = fetch_manifest(store, incarnation).await?;
    let mut objects: HashMap<String, u64> =
        store.list(&incarnation.to_string()).await?.into_iter().collect();
    let has_manifest = objects.remove(&key).is_some();
    let kept = report_gap_markers_and_diverged_manifests(store, &mut objects, &mut report).await?;
    let listed = match stored {
        Some(Ok(listed)) => Ok(listed),
        Some(Err(why)) => Err(why.to_string()),
        None if objects.is_empty() || has_manifest => Ok(PublishedManifest::default()),
        None => Err("is missing".to_owned()),
    };
    let listed = listed.unwrap_or_else(|detail| {
        report.faults.push(ObjectFault { key: key.clone(), detail });
        PublishedManifest::default()
    });
    let mut next = listed.start;
    let mut faults = Vec::new();
    for segment in &listed.segments {
        if segment.base > next.max(listed.visible_start) {
            let detail = format!("lists no segment for offsets {next} to {}", segment.base - 1);
            faults.push((segment, ObjectFault { key: key.clone(), detail }));
        }
        next = segment.end;
        let found =
            check_segment(store, remote_partition, segment, &mut objects, args.verify).await?;
        if segment.end > listed.visible_start {
            faults.extend(found.into_iter().map(|fault| (segment, fault)));
        }
    }
    if !faults.is_empty() {
        // Retention or a deletion may have removed the objects since the manifest was read.
        if let Some(Ok(now)) = fetch_manifest(store, incarnation).await? {
            faults.retain(|(segment, _)| now.holding(segment.base) == Some(*segment));
        }
        report.faults.extend(faults.into_iter().map(|(_, fault)| fault));
    }
    kept.iter().for_each(|key| _ = objects.remove(key));
    let describe = |segment: &RemoteSegment| RemoteSegmentReport {
        key: segment.key(incarnation, FileKind::Log),
        first_offset: segment.base,
        next_offset: segment.end,
        bytes: segment.bytes,
        last_timestamp: segment.last_timestamp,
    };
    Ok(RemotePartitionReport {
        verdict: match (report.faults.is_empty(), args.verify) {
            (false, _) => "corrupt",
            (true, true) => "clean",
            (true, false) => "listed",
        },
        first_offset: listed.first_visible_offset(),
        next_offset: listed.end(),
        segment_count: listed.segments.len(),
        bytes: listed.segments.iter().map(|segment| segment.bytes).sum(),
        consumer_offsets: listed.offsets.len(),
        unlisted_objects: objects.len(),
        segments: args.segments.then(|| listed.segments.iter().map(describe).collect()),
        ..report
    })
}

/// Moves the gap markers, and the manifests that `tier take-over` has set aside, from `objects` to
/// `report`. Returns the keys of the objects that these manifests list.
async fn report_gap_markers_and_diverged_manifests(
    store: &Store,
    objects: &mut HashMap<String, u64>,
    report: &mut RemotePartitionReport,
) -> Result<Vec<String>, Failure> {
    objects.retain(|key, _| parse_restore_key(key).is_none());
    objects.remove(&garbage_key(report.incarnation));
    let gap = |key: &str| parse_gap_file_name(key.split_once('/')?.1);
    let records = objects.extract_if(|key, _| gap(key).is_some() || is_kept_manifest_key(key));
    let mut listed = Vec::new();
    for key in records.map(|(key, _)| key).collect::<BTreeSet<_>>() {
        if let Some(gap) = gap(&key) {
            report.gaps.push(OffsetRange { from: gap.start, to: Some(gap.end) });
            continue;
        }
        let Some((bytes, _)) = found(store.get(&key).await)? else { continue };
        match PublishedManifest::decode(&bytes, report.incarnation) {
            Ok(kept) => {
                for kind in [FileKind::Log, FileKind::Index] {
                    listed.extend(kept.segments.iter().map(|it| it.key(kept.incarnation, kind)));
                }
                let first_offset = kept.segments.first().map_or(kept.start, |first| first.base);
                let first_offset = first_offset.max(kept.visible_start);
                report.kept.push(DivergedManifest { key, first_offset, next_offset: kept.end() });
            }
            Err(why) => report.faults.push(ObjectFault { key, detail: why.to_string() }),
        }
    }
    Ok(listed)
}

async fn fetch_manifest(
    store: &Store,
    incarnation: u64,
) -> Result<Option<Result<PublishedManifest, ObjectError>>, Failure> {
    let key = manifest_key(incarnation);
    match found(store.get(&key).await)?
        .map(|(bytes, _)| PublishedManifest::decode(&bytes, incarnation))
    {
        Some(Err(why @ ObjectError::Newer(_))) => Err(Failure::ObjectStore(format!("{key} {why}"))),
        decoded => Ok(decoded),
    }
}

/// Returns the faults of a segment and its index, and removes their keys from `objects`.
async fn check_segment(
    store: &Store,
    remote_partition: RemotePartition,
    segment: &RemoteSegment,
    objects: &mut HashMap<String, u64>,
    verify_contents: bool,
) -> Result<Vec<ObjectFault>, Failure> {
    let [log, index] = [FileKind::Log, FileKind::Index]
        .map(|kind| segment.key(remote_partition.incarnation, kind));
    let mut faults = Vec::new();
    let mut hints = Vec::new();
    let mut fault =
        |key: &str, detail: String| faults.push(ObjectFault { key: key.to_owned(), detail });
    if objects.remove(&index).is_none() {
        fault(&index, "is missing; polls rebuild it".to_owned());
    } else if verify_contents {
        let bytes = found(store.get_range(&index, 0..segment.bytes / 8 + 1).await)?;
        match bytes.filter(|bytes| checksum::xxh3(bytes) == segment.index_checksum) {
            Some(bytes) => {
                hints.extend(bytes.as_chunks::<INDEX_ENTRY_LEN>().0.iter().map(IndexEntry::decode))
            }
            None => fault(&index, "has a wrong checksum; polls rebuild it".to_owned()),
        }
    }
    if segment.is_damaged {
        fault(&log, "was corrupt when it was uploaded".to_owned());
    }
    match objects.remove(&log) {
        None => fault(&log, "is missing".to_owned()),
        Some(len) if len != segment.bytes => {
            fault(&log, format!("has {len} bytes instead of {}", segment.bytes))
        }
        Some(_) if !verify_contents => {}
        Some(_) => {
            let walk = Walk::new(
                remote_partition.partition,
                segment.base..segment.end,
                0..segment.bytes,
                hints,
            );
            let mut summary = Summary::new(walk);
            download_and_summarize(store, &log, segment.bytes, &mut summary).await?;
            let checksum = summary.finish();
            if let Some(lost) = summary.lost {
                let count = summary.lost_messages;
                let first = lost.offsets.start;
                let why = lost.why;
                fault(&log, format!("has {count} unreadable messages, from offset {first}: {why}"));
            } else if checksum != segment.checksum {
                fault(&log, "has a wrong checksum".to_owned());
            }
        }
    }
    Ok(faults)
}

async fn download_and_summarize(
    store: &Store,
    key: &str,
    len: u64,
    into: &mut Summary,
) -> Result<(), Failure> {
    let starts = (0..len).step_by(RANGE_REQUEST_BYTES as usize);
    let mut requests = starts.map(|at| store.get_range(key, at..len.min(at + RANGE_REQUEST_BYTES)));
    let mut in_flight: VecDeque<_> = requests.by_ref().take(CONCURRENT_RANGE_REQUESTS).collect();
    while let Some(request) = in_flight.pop_front() {
        let Some(bytes) = found(request.await)? else { break };
        in_flight.extend(requests.next());
        into.feed(&bytes);
        progress::count_download(bytes.len());
    }
    Ok(())
}
