//! `bucket`: lists and verifies what tiered storage has uploaded.

pub(crate) mod args;
mod check;
pub(crate) mod report;

use std::io::Write;
use std::path::Path;

use corelog_format::tier::{CATALOG_KEY, ObjectError, RemoteCatalog, RemotePartition};
use corelog_io::store::{ObjectStore, StoreError, found};
use corelog_io::task::join_all;
use corelog_tier::Store;
use futures_lite::future::block_on;

use self::args::BucketArgs;
use crate::failure::{EscapedPath, Failure};
use crate::output::json::ListWriter;
use crate::session::Session;

/// The number of partitions that are checked concurrently.
const CONCURRENT_PARTITIONS: usize = 4;

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Failure {
        Failure::ObjectStore(error.message)
    }
}

pub(crate) fn run(session: &mut Session, args: &BucketArgs) -> Result<(), Failure> {
    let is_directory = Path::new(&args.url).is_dir() && !args.url.starts_with(['/', '.']);
    let url = if is_directory { format!("./{}", args.url) } else { args.url.clone() };
    let store =
        Store::open_retrying(&url).map_err(|error| Failure::ObjectStore(error.to_string()))?;
    let location = Path::new(store.location());
    let Some((catalog, _)) = found(block_on(store.get(CATALOG_KEY)))? else {
        let why = format!("no object `{CATALOG_KEY}` found; check the bucket's name and prefix");
        return Err(Failure::unusable_path(location, why));
    };
    let mut catalog = match RemoteCatalog::decode(&catalog) {
        Ok(catalog) => catalog,
        Err(why @ ObjectError::Damaged(_)) => {
            session.record_damage();
            return session
                .print_diagnostic(format_args!("{}/{CATALOG_KEY} {why}", EscapedPath(location)));
        }
        Err(why) => {
            return Err(Failure::unusable_path(&location.join(CATALOG_KEY), why.to_string()));
        }
    };
    if let Some(incarnation) = args.incarnation {
        catalog.partitions.retain(|partition| partition.incarnation == incarnation);
        if catalog.partitions.is_empty() {
            let why = format!("no partition has the incarnation {incarnation}");
            return Err(Failure::unusable_path(location, why));
        }
    }
    let mut list = ListWriter::begin(&mut session.out, args.json, "partitions")?;
    if !args.json {
        let RemoteCatalog { generation, partitions, ended, .. } = &catalog;
        let shown = EscapedPath(location);
        let live = partitions.len();
        let ended = ended.len();
        writeln!(
            session.out,
            "{shown}: generation {generation}, {live} partitions, {ended} being deleted"
        )?;
    }
    for partitions in catalog.partitions.chunks(CONCURRENT_PARTITIONS) {
        let check = |partition: &RemotePartition| check::check_partition(&store, *partition, args);
        for checked in block_on(join_all(partitions.iter().map(check))) {
            let report = match checked {
                Ok(report) => report,
                Err(failure) => {
                    session.report_failure(failure)?;
                    continue;
                }
            };
            if !report.faults.is_empty() {
                session.record_damage();
            }
            list.write_report(&mut session.out, &report)?;
        }
    }
    Ok(list.end(&mut session.out)?)
}
