//! Stored consumer offsets.

mod consumers;
mod consumers_concurrent;
mod full_disk;
mod lowered_offsets;
mod unreadable_offsets;
mod unsynced_offsets;

use crate::common::*;
use corelog_format::names::CONSUMER_OFFSETS_FILE as OFFSETS_FILE;
use corelog_io::sim::FaultId;

/// Long enough for one more attempt to read the offsets, but not for their store in the background.
const RETRY_WAIT: Duration = Duration::from_millis(1_100);

fn fail_offsets_file_opens(sim: &Sim) -> FaultId {
    sim.disk().inject(Fault::fail(errno::EMFILE).of(IoOp::Open).on(OFFSETS_FILE).for_ever())
}
