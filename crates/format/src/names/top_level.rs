//! The entries at the top of a data directory.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use super::{
    CLUSTER_DIR, DECISION_TEMPORARY_FILE, JOURNAL_DIR, REPLACEMENT_SUFFIX, STREAMS_DIR,
    TAKE_OVER_TEMPORARY_FILE, TEMPORARY_SUFFIX, TRASH_DIR, strip_numbered_suffix,
};

/// The file that an engine locks while it is open.
pub const LOCK_FILE: &str = "LOCK";
/// The catalog of streams, topics, partitions and consumer groups.
pub const CATALOG_FILE: &str = "catalog.redb";
/// The catalog that a rebuild is writing.
pub const CATALOG_REBUILD_FILE: &str = "catalog.rebuild";
/// The copy of the catalog that a command opens in order to leave the original unchanged.
pub const CATALOG_COPY_FILE: &str = "catalog.copy.redb";
/// The clock record of format 1.
pub const CLOCK_FILE: &str = "clock";
/// A running broker's command socket.
pub const CONTROL_SOCKET: &str = "control.sock";
/// The name of the file with users, permissions and tokens.
pub const USERS_FILE: &str = "users";
/// The name of the file with the hash of the root user's password.
pub const ROOT_PASSWORD_FILE: &str = "root-password";
/// The name of the marker file that identifies a data directory as an incomplete backup.
pub const INCOMPLETE_BACKUP_FILE: &str = "BACKUP-INCOMPLETE";
/// Marks a restore that was not completed.
pub const INCOMPLETE_RESTORE_FILE: &str = "RESTORE-INCOMPLETE";
/// Marks a take-over that was not completed.
pub const INCOMPLETE_TAKE_OVER_FILE: &str = "TAKE-OVER-INCOMPLETE";
/// The name of the file in the data directory that stores the [`Owner`](crate::tier::Owner).
pub const OWNER_FILE: &str = "tier-owner";
/// A copy of the owner record. Older releases update the record itself, but neither this copy nor
/// the ownership claim in the catalog. A record that is ahead of this copy was therefore last
/// written by such a release.
pub const OWNER_COPY_FILE: &str = "tier-owner.last";
/// The name of the file in the data directory that stores the [`Origin`](crate::tier::Origin).
pub const ORIGIN_FILE: &str = "tier-owner.origin";
/// Identifies a conflict between the local catalog and the bucket's.
pub const CATALOG_CONFLICT_FILE: &str = "tier-owner.outdated";
/// Allows a restore into a directory until a message is stored.
pub const NEW_DATA_DIR_FILE: &str = "tier-owner.new";
/// The name of the marker that prevents a data directory from writing to its bucket.
pub const READ_ONLY_FILE: &str = "tier-owner.read-only";
/// The name of the file in the data directory that stores the
/// [`SavedCatalog`](crate::tier::SavedCatalog).
pub const SAVED_CATALOG_FILE: &str = "catalog.tier";
/// A private file, such as the saved catalog, while tiering writes it.
pub const TIER_TEMPORARY_FILE: &str = "catalog.tier.tmp";
/// An operator's decision to claim the bucket.
pub const TIER_CLAIM_FILE: &str = "tier-claim";
/// An operator's confirmation that this directory owns the bucket.
pub const TIER_CONFIRM_FILE: &str = "tier-confirm";
/// An operator's decision to discard what only the bucket has.
pub const TIER_DISCARD_FILE: &str = "tier-discard";
/// The scrubber's progress.
pub const SCRUB_FILE: &str = "scrub";
/// An empty file that brokers up to 0.1.6 created. It has no effect.
pub const AUTO_JOURNAL_FILE: &str = "journal-auto";
/// The copy of a cluster node's identity outside [`CLUSTER_DIR`].
pub const CLUSTER_NODE_FILE: &str = "cluster-node";

const RESERVE_SUFFIX: &str = ".reserve";
const DAMAGED_COPY_SUFFIX: &str = ".damaged";
const REPLACED_COPY_SUFFIX: &str = ".replaced";
const OLD_COPY_SUFFIX: &str = ".old-";
/// The runtime's probe for O_DIRECT, which is unlinked as soon as it is open.
const PROBE_PREFIX: &str = ".probe-";

/// `path` with its extension replaced, under which it is written before it is renamed into place.
pub fn temporary_path(path: &Path) -> PathBuf {
    path.with_extension(&TEMPORARY_SUFFIX[1..])
}

/// The file that reserves disk space for the catalog at `catalog`.
pub fn catalog_reserve_path(catalog: &Path) -> PathBuf {
    catalog.with_extension(&RESERVE_SUFFIX[1..])
}

/// The name under which the damaged file `name` is kept.
pub fn damaged_copy_name(name: &str) -> String {
    format!("{name}{DAMAGED_COPY_SUFFIX}")
}

/// The name under which the bucket's version of the file `name` is kept when it is replaced.
pub fn replaced_copy_name(name: &str) -> String {
    format!("{name}{REPLACED_COPY_SUFFIX}")
}

/// The paths under which the file at `path` may be kept when it is replaced, in order of use.
pub fn old_copy_paths(path: &Path) -> impl Iterator<Item = PathBuf> {
    (1..=u64::MAX).map(move |copy| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!("{OLD_COPY_SUFFIX}{copy}"));
        PathBuf::from(name)
    })
}

/// An entry at the top of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirEntry {
    /// [`LOCK_FILE`].
    Lock,
    /// [`CATALOG_FILE`].
    Catalog,
    /// See [`catalog_reserve_path`].
    CatalogReserve,
    /// A catalog that was replaced.
    OldCatalog,
    /// [`CLOCK_FILE`].
    Clock,
    /// [`CONTROL_SOCKET`].
    ControlSocket,
    /// [`USERS_FILE`] or [`ROOT_PASSWORD_FILE`].
    Credentials,
    /// A credential file that was replaced.
    OldCredentials,
    /// The marker of a backup, a restore or a take-over that was not completed.
    Incomplete,
    /// A record of this directory's relation to its bucket, such as [`OWNER_FILE`].
    TierRecord,
    /// An operator's pending decision about the bucket, such as [`TIER_CLAIM_FILE`].
    TierDecision,
    /// [`SCRUB_FILE`].
    Scrub,
    /// [`AUTO_JOURNAL_FILE`].
    AutoJournal,
    /// [`CLUSTER_NODE_FILE`].
    ClusterNode,
    /// A file that is being written, or that an interrupted write has left.
    Temporary,
    /// [`STREAMS_DIR`].
    Streams,
    /// [`JOURNAL_DIR`].
    Journal,
    /// [`TRASH_DIR`].
    Trash,
    /// [`CLUSTER_DIR`].
    Cluster,
    /// A name that the engine does not create, but reserves for later releases.
    Reserved,
    /// Any other name, such as that of an embedding program's file.
    Unknown,
}

impl DataDirEntry {
    /// Classifies an entry by its name.
    pub fn classify(name: impl AsRef<OsStr>) -> DataDirEntry {
        Self::classify_str(name.as_ref().to_str().unwrap_or_default())
    }

    fn classify_str(name: &str) -> DataDirEntry {
        match name {
            LOCK_FILE => Self::Lock,
            CATALOG_FILE => Self::Catalog,
            CLOCK_FILE => Self::Clock,
            CONTROL_SOCKET => Self::ControlSocket,
            USERS_FILE | ROOT_PASSWORD_FILE => Self::Credentials,
            INCOMPLETE_BACKUP_FILE | INCOMPLETE_RESTORE_FILE | INCOMPLETE_TAKE_OVER_FILE => {
                Self::Incomplete
            }
            OWNER_FILE
            | OWNER_COPY_FILE
            | ORIGIN_FILE
            | CATALOG_CONFLICT_FILE
            | NEW_DATA_DIR_FILE
            | READ_ONLY_FILE
            | SAVED_CATALOG_FILE => Self::TierRecord,
            TIER_CLAIM_FILE | TIER_CONFIRM_FILE | TIER_DISCARD_FILE => Self::TierDecision,
            SCRUB_FILE => Self::Scrub,
            AUTO_JOURNAL_FILE => Self::AutoJournal,
            CLUSTER_NODE_FILE => Self::ClusterNode,
            STREAMS_DIR => Self::Streams,
            JOURNAL_DIR => Self::Journal,
            TRASH_DIR => Self::Trash,
            CLUSTER_DIR => Self::Cluster,
            CATALOG_REBUILD_FILE
            | CATALOG_COPY_FILE
            | TIER_TEMPORARY_FILE
            | DECISION_TEMPORARY_FILE
            | TAKE_OVER_TEMPORARY_FILE => Self::Temporary,
            _ => Self::classify_derived_name(name),
        }
    }

    fn classify_derived_name(name: &str) -> DataDirEntry {
        let is_derived = |derive: fn(&Path) -> PathBuf, from: &[&str]| {
            from.iter().any(|from| derive(Path::new(from)).as_os_str() == name)
        };
        let is_credentials =
            |stem: Option<&str>| matches!(stem, Some(USERS_FILE | ROOT_PASSWORD_FILE));
        let original = strip_numbered_suffix(name, OLD_COPY_SUFFIX);
        if is_derived(catalog_reserve_path, &[CATALOG_FILE]) {
            Self::CatalogReserve
        } else if original == Some(CATALOG_FILE) {
            Self::OldCatalog
        } else if is_credentials(original)
            || is_credentials(name.strip_suffix(DAMAGED_COPY_SUFFIX))
            || is_credentials(name.strip_suffix(REPLACED_COPY_SUFFIX))
        {
            Self::OldCredentials
        } else if is_credentials(name.strip_suffix(REPLACEMENT_SUFFIX))
            || is_derived(catalog_reserve_path, &[CATALOG_COPY_FILE])
            || is_derived(
                temporary_path,
                &[CATALOG_FILE, CATALOG_COPY_FILE, OWNER_FILE, SCRUB_FILE, CLUSTER_NODE_FILE],
            )
            || strip_numbered_suffix(name, PROBE_PREFIX) == Some("")
        {
            Self::Temporary
        } else if is_reserved_name(name) {
            Self::Reserved
        } else {
            Self::Unknown
        }
    }
}

/// Whether a name at the top of a data directory has a form that the engine reserves, so that no
/// embedding program may use it.
pub fn is_reserved_name(name: impl AsRef<OsStr>) -> bool {
    let name = name.as_ref().to_string_lossy();
    name.starts_with("catalog.") || name.starts_with(OWNER_FILE) || name.ends_with("-INCOMPLETE")
}

/// Any one of these files shows that its directory is a data directory, even one that has no
/// streams, has lost its catalog or is still being copied. [`LOCK_FILE`] is not among them, because
/// other programs use that name too.
pub const IDENTIFYING_FILES: [&str; 5] = [
    CATALOG_FILE,
    OWNER_FILE,
    INCOMPLETE_BACKUP_FILE,
    INCOMPLETE_RESTORE_FILE,
    INCOMPLETE_TAKE_OVER_FILE,
];
