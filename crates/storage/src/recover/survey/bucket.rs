//! Reads the bucket's manifest, for a log whose local files do not show where it ends.

use std::io::{self, ErrorKind};
use std::time::Duration;

use corelog_format::tier::PublishedManifest;
use corelog_io::task::boxed;
use corelog_io::{Clock, IoError, IoOp, Platform};

use crate::config::Location;
use crate::resources::Shared;
use crate::signal::run_with_deadline;
use crate::tier::{TierError, has_elapsed, manifest_rebuild};

/// How long recovery waits for the object store. After a timeout, other partitions fail at once for
/// the same period.
const MANIFEST_FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches the bucket's manifest for a partition without local files. Returns `None` if the bucket
/// holds none of its messages.
pub(crate) async fn fetch_published_manifest<P: Platform>(
    shared: &Shared<P>,
    location: &Location,
) -> Result<Option<PublishedManifest>, IoError> {
    let Some(tier) = shared.tier().filter(|_| !shared.has_replicas()) else { return Ok(None) };
    let failed = |why| IoError::new(IoOp::Fetch, tier.store.location(), why);
    let failed_store = |error: TierError| failed(io::Error::other(error.to_string()));
    if !has_elapsed(
        MANIFEST_FETCH_TIMEOUT,
        tier.recovery_fetch_timed_out_at_us.get(),
        tier.now_us(),
    ) {
        return Err(failed(ErrorKind::TimedOut.into()));
    }
    let fetch = manifest_rebuild::fetch_manifest(&*tier.store, location.incarnation);
    let Some(fetched) =
        run_with_deadline(tier.platform.clock().sleep(MANIFEST_FETCH_TIMEOUT), fetch).await
    else {
        tier.recovery_fetch_timed_out_at_us.set(tier.now_us());
        return Err(failed(ErrorKind::TimedOut.into()));
    };
    let mut fetched = fetched.map_err(failed_store)?;
    boxed(fetched.complete_from_objects(&*tier.store)).await.map_err(failed_store)?;
    Ok(Some(fetched.manifest).filter(|manifest| manifest.end() > 0))
}
