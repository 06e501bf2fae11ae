//! Checks the files that a broker reads at startup, besides the partitions and the journals.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::rc::Rc;

use corelog_format::broker::{
    EnvelopeError, ROOT_PASSWORD_FILE, USERS_FILE, decode_checkpoint_beside, decode_users,
};
use corelog_format::names::{
    self, CATALOG_FILE, INCOMPLETE_RESTORE_FILE, INCOMPLETE_TAKE_OVER_FILE, LOCK_FILE,
};
use corelog_format::tier::{OWNER_FILE, ObjectError, Owner};
use phc::PasswordHash;
use schemars::JsonSchema;
use serde::Serialize;

use super::verdicts::verdicts;
use crate::failure::{EscapedPath, Failure};
use crate::output::topic_names::TopicNames;
use crate::scan::catalog::{self, Catalog};
use crate::scan::journal::file::Journal;
use crate::scan::metadata_files::{self, DataDirFiles, is_partition_dir_lost};
use crate::scan::topics::Topics;
use crate::scan::walk::Verdict;
use crate::session::Session;

const CHECKPOINT_BYTES_MAX: u64 = 1 << 30;
const REJOIN_CLUSTER_ADVICE: &str = "start this node in its cluster, which repairs it";

/// A problem with a file that prevents the broker from starting, or from using a partition or its
/// bucket.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct StartupFileFault {
    /// Relative to the data directory.
    file: String,
    /// A description of the problem, and its remedy.
    detail: String,
}

impl Display for StartupFileFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.file, self.detail)
    }
}

/// An optional file that is read whole and checked.
struct StartupFileCheck {
    /// The components of its path in the data directory.
    file: &'static [&'static str],
    bytes_max: u64,
    validate_contents: Validator,
    remedy: &'static str,
}

/// Checks a file's bytes. The path is the file's own.
type Validator = fn(&[u8], &Path) -> Result<(), EnvelopeError>;

const STARTUP_FILES: [StartupFileCheck; 5] = [
    StartupFileCheck {
        file: &[USERS_FILE],
        bytes_max: 32 << 20,
        validate_contents: |bytes, _| decode_users(bytes).map(drop),
        remedy: "restore it from a backup, or move it away to start with only the root user \
                 or, with --tier, with the bucket's copy",
    },
    StartupFileCheck {
        file: &[ROOT_PASSWORD_FILE],
        bytes_max: 1 << 20,
        validate_contents: |bytes, _| check_password_hash(bytes),
        remedy: "move it away and start the broker with CORELOG_ROOT_PASSWORD set",
    },
    StartupFileCheck {
        file: &[OWNER_FILE],
        bytes_max: 1 << 20,
        validate_contents: |bytes, _| match Owner::decode(bytes) {
            Ok(_) => Ok(()),
            Err(ObjectError::Newer(found)) => {
                Err(EnvelopeError::Newer { found: found.try_into().unwrap_or(u32::MAX), known: 1 })
            }
            Err(_) => Err(EnvelopeError::Corrupt("not an owner record")),
        },
        remedy: "start the broker with --tier, which restores it",
    },
    StartupFileCheck {
        file: &[names::CLUSTER_DIR, names::CHECKPOINT_FILE],
        bytes_max: CHECKPOINT_BYTES_MAX,
        validate_contents: |bytes, path| {
            check_checkpoint(bytes, &path.with_file_name(names::CHECKPOINT_COPY_FILE))
        },
        remedy: REJOIN_CLUSTER_ADVICE,
    },
    StartupFileCheck {
        file: &[names::CLUSTER_DIR, names::CHECKPOINT_COPY_FILE],
        bytes_max: CHECKPOINT_BYTES_MAX,
        validate_contents: |bytes, path| {
            check_checkpoint(bytes, &path.with_file_name(names::CHECKPOINT_FILE))
        },
        remedy: REJOIN_CLUSTER_ADVICE,
    },
];

/// Reads a file through symbolic links, as the broker does with these files.
fn read_following_links(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    metadata_files::read_small_file(&path.canonicalize()?, bytes_max)
}

fn check_checkpoint(bytes: &[u8], other_copy: &Path) -> Result<(), EnvelopeError> {
    let other_copy = read_following_links(other_copy, CHECKPOINT_BYTES_MAX).ok().flatten();
    decode_checkpoint_beside(bytes, &other_copy.unwrap_or_default()).map(drop)
}

fn check_password_hash(bytes: &[u8]) -> Result<(), EnvelopeError> {
    let parsed = str::from_utf8(bytes).ok().and_then(|it| PasswordHash::new(it.trim_end()).ok());
    parsed.and_then(|it| it.hash).map(drop).ok_or(EnvelopeError::Corrupt("not a password hash"))
}

pub(super) fn check_startup_files(
    session: &mut Session,
    data_dir: &DataDirFiles,
    journals: &[Rc<Journal>],
) -> Result<Vec<StartupFileFault>, Failure> {
    let mut faults = Vec::new();
    let mut fault = |file: &str, detail: &str| {
        faults.push(StartupFileFault { file: file.to_owned(), detail: detail.to_owned() })
    };
    let metadata = |name| data_dir.path.join(name).symlink_metadata();
    if metadata(INCOMPLETE_RESTORE_FILE).is_ok() {
        fault(INCOMPLETE_RESTORE_FILE, "marks an incomplete restore; run the restore again");
    }
    if metadata(INCOMPLETE_TAKE_OVER_FILE).is_ok() {
        fault(
            INCOMPLETE_TAKE_OVER_FILE,
            "marks an incomplete take-over; run `corelog-broker tier take-over` again",
        );
    }
    if metadata(LOCK_FILE).is_ok_and(|lock| !lock.is_file()) {
        fault(LOCK_FILE, "is not a regular file; move it away");
    }
    if let Some(version) = data_dir.catalog.unsupported_format_version {
        fault(CATALOG_FILE, &format!("has version {version}; use the release that wrote it"));
    }
    let newest = journals.iter().filter_map(|it| Some(it.ring.records.last()?.incarnation)).max();
    let is_outdated = |catalog: &Catalog| {
        newest.zip(catalog.next_incarnation).is_some_and(|(newest, next)| newest >= next)
    };
    let expected = data_dir.catalog.expected_partition_dirs();
    let lost =
        BTreeSet::from_iter(expected.filter(|dir| is_partition_dir_lost(&data_dir.path.join(dir))));
    let catalog_path = data_dir.path.join(CATALOG_FILE);
    if data_dir.is_catalog_busy {
        session.report_failure(Failure::unusable_path(&catalog_path, catalog::TOO_BUSY))?;
    } else if is_outdated(&data_dir.catalog) || !lost.is_empty() {
        // A running engine commits a change before it carries it out, so the present catalog
        // explains whatever the engine has done meanwhile.
        let mut now = catalog::read(&catalog_path).unwrap_or_else(|_| data_dir.catalog.clone());
        now.retain_partitions_of(&data_dir.catalog);
        if is_outdated(&now) {
            let remedy = "put back the current one, or on a single node run `corelog-broker rebuild-catalog`";
            fault(CATALOG_FILE, &format!("is older than the journals; {remedy}"));
        }
        let topics = Topics::read(&catalog_path);
        for dir in now.expected_partition_dirs().filter(|dir| lost.contains(dir)) {
            let remedy = "mount or restore it, or accept its loss with `corelog-broker losses`";
            let names = topics.as_ref().ok().and_then(|it| it.names_of(&data_dir.path.join(&dir)));
            fault(
                &dir,
                &format!(
                    "is missing or empty{}; {remedy}",
                    TopicNames::in_parentheses(names.as_deref())
                ),
            );
        }
    }
    for StartupFileCheck { file, bytes_max, validate_contents: check, remedy } in STARTUP_FILES {
        let file = &file.join("/");
        let path = data_dir.path.join(file);
        let bytes = read_following_links(&path, bytes_max);
        match bytes.map(|bytes| bytes.map_or(Ok(()), |bytes| check(&bytes, &path))) {
            Ok(Ok(())) => {}
            Ok(Err(why @ EnvelopeError::Newer { .. })) => fault(file, &why.to_string()),
            Ok(Err(why)) => fault(file, &format!("{why}; {remedy}")),
            Err(error) if crate::failure::is_missing(&error) => {}
            // Only the broker's user may read the credential files, so a denied read is not a
            // fault.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                session.print_diagnostic(format_args!(
                    "{}: not checked: {error}",
                    EscapedPath(&path)
                ))?;
            }
            Err(error) => fault(file, &format!("cannot be read: {error}; {remedy}")),
        }
    }
    let entry_log = [names::CLUSTER_DIR, names::ENTRY_LOG_DIR].join("/");
    if is_data_dir_damaged(&data_dir.path.join(&entry_log)) {
        fault(&entry_log, &format!("is damaged; {REJOIN_CLUSTER_ADVICE}"));
    }
    Ok(faults)
}

fn is_data_dir_damaged(data: &Path) -> bool {
    metadata_files::read_data_dir_files(data).is_some_and(|data_dir| {
        data_dir.catalog_damage.is_some()
            || verdicts(data).files.iter().any(|file| file.verdict == Verdict::Corrupt)
    })
}
