//! Opens a log whose local files are behind what it has published, or gone.
//!
//! Published offsets are never issued again: the log continues after them, and polls and repairs take them
//! from the bucket. A replica is left alone, because its leader decides where its log ends.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use corelog_format::Mark;
use corelog_format::tier::{Fork, RemoteManifest};
use corelog_io::{Clock, Disk, File, IoError, IoOp, Open, Platform};

use super::manifest::Marker;
use super::shorten::empty_at;
use super::survey::Survey;
use super::{Opened, create};
use crate::config::{LogConfig, Place};
use crate::consumers::Listed;
use crate::error::OpenError;
use crate::resources::Shared;
use crate::segment::index::SparseIndex;
use crate::segment::set::{Segment, Segments};
use crate::signal::before;
use crate::tier::{TierError, copy, is_over, salvage};

/// How long an opening waits for the store, and how long the others then do not try.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What the bucket holds of a partition without local files; `None` if nothing.
pub(crate) async fn published<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
) -> Result<Option<RemoteManifest>, IoError> {
    let Some(tier) = shared.tier().filter(|_| !shared.has_replicas()) else { return Ok(None) };
    let failed = |why| IoError::new(IoOp::Fetch, tier.store.location(), why);
    let failed_store = |error: TierError| failed(io::Error::other(error.to_string()));
    if !is_over(TIMEOUT, tier.failed_opening_us.get(), tier.now_us()) {
        return Err(failed(ErrorKind::TimedOut.into()));
    }
    let fetch = salvage::fetch(&*tier.store, place.incarnation);
    let Some(fetched) = before(tier.platform.clock().sleep(TIMEOUT), fetch).await else {
        tier.failed_opening_us.set(tier.now_us());
        return Err(failed(ErrorKind::TimedOut.into()));
    };
    let mut fetched = fetched.map_err(failed_store)?;
    fetched.complete(&*tier.store).await.map_err(failed_store)?;
    Ok(Some(fetched.manifest).filter(|manifest| manifest.end() > 0))
}

/// A read-only log without files.
pub(crate) fn without_files<P: Platform>(place: &Place, remote: RemoteManifest) -> Opened<P> {
    let end = Mark { last_timestamp: remote.last_timestamp, ..empty_at(remote.end()) };
    let why = io::Error::other(format!(
        "the partition's files are missing, so it only serves what the bucket holds; put them back, or \
         create this directory to continue at offset {}, then restart",
        end.next_offset
    ));
    Opened {
        segments: Segments::new(vec![Segment::new(end.segment)]),
        index: SparseIndex::default(),
        file: None,
        start: remote.start,
        end,
        last_block: Vec::new(),
        marker: Marker::new(&place.dir, place.incarnation, end.segment, 0, end)
            .starting_at(remote.start),
        listed: Listed::default(),
        gaps: Vec::new(),
        forks: Vec::new(),
        adopted_end: 0,
        remote: Some(Box::new(remote)),
        fault: Some(IoError::new(IoOp::Open, &place.dir, why)),
        unsynced_from: None,
    }
}

/// Brings the local manifest up to the copy of the bucket's, before the log is walked.
pub(super) async fn before_walk<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    survey: &mut Survey,
) -> Result<(), OpenError> {
    let disk = shared.platform().disk();
    let has_copy = matches!(survey.remote, Some(Some(_)));
    let is_lost = match survey.is_new {
        true => place.dir == place.root || survey.remote.is_some(),
        false => {
            survey
                .mark()
                .is_none_or(|mark| mark.position == 0 && !survey.logs.contains(&mark.segment))
                && (survey.logs.is_empty() || survey.marker.is_some())
        }
    };
    if is_lost && !has_copy {
        match published(shared, place).await? {
            Some(remote) => {
                copy::store(disk, |len| shared.alloc(len), &place.dir, &remote.encode()).await?;
                disk.sync_dir(&place.dir).await?;
                survey.remote = Some(Some(remote));
            }
            None if survey.is_new && survey.forks.is_empty() => {
                let fork = Fork { offset: 0, epoch: shared.platform().clock().now_us() };
                store_fork(disk, &place.dir, fork).await?;
                survey.forks.push(fork);
            }
            None => {}
        }
    }
    let (Some(marker), Some(Some(remote))) = (&mut survey.marker, &survey.remote) else {
        return Ok(());
    };
    // From an outdated mark the walk would stop at an evicted segment, and discard the files after it.
    let later = survey.logs.iter().find(|log| **log >= remote.end());
    let Some(&later) = later.filter(|_| marker.mark().segment < remote.end()) else {
        return Ok(());
    };
    let last_timestamp = remote
        .segments
        .last()
        .filter(|last| !last.is_damaged && !last.time_goes_back)
        .map_or(0, |last| last.last_timestamp);
    let is_continued = marker.mark().next_offset > later;
    let needed = remote.from(marker.mark().segment).iter().map(|segment| segment.base);
    if is_continued
        || needed
            .chain([marker.mark().segment, remote.end()])
            .all(|log| survey.logs.binary_search(&log).is_ok())
    {
        return Ok(());
    }
    disk.sync_dir(&place.dir).await?;
    marker.store_skip(shared, Mark { last_timestamp, ..empty_at(later) }).await?;
    Ok(())
}

/// Applies the start and the end of the published segments to a recovered log. True if files changed.
pub(super) async fn after_walk<P: Platform>(
    shared: &Shared<P>,
    place: &Place,
    config: &LogConfig,
    opened: &mut Opened<P>,
) -> Result<bool, OpenError> {
    let Some(remote) = opened.remote.as_deref().filter(|_| opened.fault.is_none()) else {
        return Ok(false);
    };
    let (disk, marker, mut end) = (shared.platform().disk(), &mut opened.marker, opened.end);
    let is_behind = end.next_offset < remote.end();
    if !is_behind && remote.start <= marker.log_start() {
        return Ok(false);
    }
    if is_behind {
        let is_empty = end.next_offset == marker.first_offset();
        end = Mark {
            last_timestamp: end.last_timestamp.max(remote.last_timestamp),
            ..empty_at(remote.end())
        };
        let fork = Fork { offset: end.next_offset, epoch: end.last_timestamp.saturating_add(1) };
        store_fork(disk, &place.dir, fork).await?;
        create::segment(disk, place, end.segment, config).await?.close().await?;
        marker
            .store_evicted(shared, if is_empty { end.segment } else { marker.first_offset() }, end)
            .await?;
    }
    marker.store_trimmed(shared, marker.log_start().max(remote.start), end).await?;
    if opened.end.next_offset <= remote.start && opened.end.segment < end.segment {
        // A file is otherwise kept if the next one begins after the start.
        for log in opened.segments.all() {
            super::shorten::remove(disk, place, log).await?;
        }
    }
    Ok(true)
}

/// Creates the file of `fork`, durably.
pub(crate) async fn store_fork<D: Disk>(disk: &D, dir: &Path, fork: Fork) -> Result<(), IoError> {
    match disk.open(&dir.join(fork.file_name()), Open { create_new: true, ..Open::default() }).await
    {
        Err(error) if error.source.kind() == ErrorKind::AlreadyExists => {}
        created => created?.close().await?,
    }
    disk.sync_dir(dir).await
}
