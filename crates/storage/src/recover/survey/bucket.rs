//! Reads the bucket's manifest, for a log whose local files do not show where it ends.

use std::io::{self, ErrorKind};
use std::time::Duration;

use corelog_format::tier::RemoteManifest;
use corelog_io::{Clock, IoError, IoOp, Platform};

use crate::config::Place;
use crate::resources::Shared;
use crate::signal::before;
use crate::tier::{TierError, is_over, salvage};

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
