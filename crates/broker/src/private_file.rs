//! Replaces a file of credentials atomically and durably.

use std::io;
use std::path::Path;

use corelog::internal::format::names;

/// Makes `bytes` the contents of `name` in `dir`, readable by this user only. After a crash or an error
/// the file has its old contents or its new ones.
pub(crate) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    corelog::internal::replace_file(&dir.join(name), &names::replacement_name(name), bytes, 0o600)
}
