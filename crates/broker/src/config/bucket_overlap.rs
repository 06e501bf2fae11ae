//! Detects a command whose output directory is inside the bucket that it reads.

use std::path::{Path, PathBuf};

use super::{Command, Settings, TierCommand};

/// Returns an error message if the bucket is a directory that contains the command's output
/// directory.
pub(super) fn output_inside_bucket_error(settings: &Settings) -> Option<String> {
    let bucket = settings.broker.tier.location.as_ref()?.directory()?;
    let output = match settings.command.as_ref()? {
        Command::Backup { destination, .. } => destination,
        Command::Tier(TierCommand::Restore { .. }) => &settings.broker.data,
        _ => return None,
    };
    resolve_existing_prefix(output)?.starts_with(resolve_existing_prefix(bucket)?).then(|| {
        format!("{output:?} is inside the bucket {bucket:?}; choose a directory outside it")
    })
}

/// Returns the absolute path, with symbolic links resolved in the part that exists.
fn resolve_existing_prefix(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let resolve = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
    path.ancestors().find_map(resolve)
}
