//! Data directories of earlier releases, which are kept as archives.

use std::path::Path;
use std::process::Command;

/// Extracts a `.tar.gz` file into `dir`.
///
/// # Panics
/// If `tar` fails.
pub fn extract(archive: &Path, dir: &Path) {
    let status = Command::new("tar").arg("xzf").arg(archive).current_dir(dir).status();
    assert!(status.as_ref().is_ok_and(|s| s.success()), "tar on {}: {status:?}", archive.display());
}
