//! Expands paths that no shell has expanded: those from the file, from a systemd unit's
//! environment, or from `--flag=~/x`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Replaces a leading `~` or `$HOME` with `home`, and drops the carriage return of a CRLF file. Other
/// shell syntax at the start is an error, unless a file has that name.
pub(super) fn expand_home_prefix(text: &OsStr, home: Option<OsString>) -> Result<PathBuf, String> {
    let exists = Path::new(text).exists();
    let bytes = text.as_bytes();
    let bytes = bytes.strip_suffix(b"\r").filter(|_| !exists).unwrap_or(bytes);
    let path = Path::new(OsStr::from_bytes(bytes));
    if let Some(rest) = ["~", "$HOME", "${HOME}"].iter().find_map(|it| path.strip_prefix(it).ok()) {
        let home = home.filter(|home| !home.is_empty());
        let home =
            home.ok_or_else(|| format!("{path:?}: HOME is not set; use an absolute path"))?;
        let expanded: PathBuf = Path::new(&home).components().chain(rest.components()).collect();
        // Earlier releases did not expand paths, so they may have stored data in a directory that
        // is literally named `~` or `$HOME`. Fail if the literal path exists, rather than silently
        // use another directory.
        return match exists {
            true => Err(format!(
                "{path:?} is ambiguous, because the working directory has that name too; write \
                 {:?} or {expanded:?}",
                Path::new(".").join(path)
            )),
            false => Ok(expanded),
        };
    }
    let why = match bytes.first() {
        None => return Err("the path is empty".to_owned()),
        Some(b'~') if !exists => "another user's home directory is not expanded",
        Some(b'$') if !exists => "variables other than $HOME are not expanded",
        Some(b'"' | b'\'') if !exists => "the quotes are part of the value",
        Some(_) => return Ok(path.to_owned()),
    };
    Err(format!("{path:?}: {why}; use an absolute path, or start with ./ for this literal name"))
}
