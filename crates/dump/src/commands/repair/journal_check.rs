//! Refuses to repair partitions that have records in a journal. Recovery appends those records at
//! the end of the log, and they would no longer follow on from it if a repair moved that end.

use crate::failure::{EscapedPath, Failure};
use crate::scan::durable_mark::DurableState;
use crate::scan::journal::directory::{Journals, LOST_RECORDS_ADVICE};
use crate::session::Session;
use crate::source::discover::Partition;

/// Returns the reason why `partition` must not be repaired yet, if there is one.
pub(super) fn reason_to_refuse_repair(
    session: &mut Session,
    partition: &Partition,
) -> Result<Option<String>, Failure> {
    let journals = Journals::for_partition(session, partition)?;
    let dir = EscapedPath(&partition.dir);
    if journals.has_read_error {
        let unread = EscapedPath(&journals.dir);
        return Ok(Some(format!(
            "{dir}: not repaired because a journal in {unread} cannot be read"
        )));
    }
    if !journals.has_records() {
        return Ok(None);
    }
    let (durable, _) = DurableState::read(&partition.dir)?;
    let why = match durable.manifest().map(|it| journals.records_of(it.incarnation).count()) {
        Some(0) => return Ok(None),
        Some(count) => format!("{count} of its batches are in the journal"),
        None => "it has no valid manifest, so the journal may hold batches of it".to_owned(),
    };
    let mut refusal = format!("{dir}: {why}; open and close the engine once, then try again");
    if journals.all.iter().any(|journal| journal.has_lost_synced_records()) {
        refusal += &format!(" (a journal is damaged: first {LOST_RECORDS_ADVICE})");
    }
    Ok(Some(refusal))
}
