//! Where the hash is stored, and which password holds.
//!
//! | given | stored | what holds |
//! | --- | --- | --- |
//! | yes | no, or another one | the given one, which is stored |
//! | yes | the same | it |
//! | no | yes | the stored one |
//! | no | no | one that is made up, stored, and shown once |

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::hash::{Hasher, parse};
use crate::private_file;
use crate::root::RootPassword;

/// In the data directory.
pub(crate) const NAME: &str = "root-password";

/// The hash of the root user's password cannot be read or stored.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct PasswordFileError(Cause);

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("cannot {action} the root password ({}): {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("invalid password hash in {}: set CORELOG_ROOT_PASSWORD to replace it", .0.display())]
    Invalid(PathBuf),
}

/// Which password holds.
pub(crate) struct Settled {
    pub(crate) hash: String,
    /// One that was made up, and that nobody knows yet.
    pub(crate) made: Option<RootPassword>,
    /// Another one was stored before.
    pub(crate) is_changed: bool,
}

/// Settles which password holds, where `given` is what the environment has. The data directory is
/// there, and is this process's own.
///
/// # Errors
/// What is stored cannot be read, or nothing can be stored.
pub(crate) fn settle(
    data: &Path,
    given: Option<&RootPassword>,
    hasher: &mut Hasher,
) -> Result<Settled, PasswordFileError> {
    let path = data.join(NAME);
    let failed =
        |action, source| PasswordFileError(Cause::Io { action, path: path.clone(), source });
    let stored = match fs::read(&path) {
        Ok(bytes) => Some(decode(&bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(failed("read", error)),
    };
    let invalid = || PasswordFileError(Cause::Invalid(path.clone()));
    let (password, is_made, is_changed) = match (given, stored) {
        (None, Some(stored)) => {
            let hash = stored.ok_or_else(invalid)?;
            return Ok(Settled { hash, made: None, is_changed: false });
        }
        (Some(given), Some(Some(hash))) => {
            if hasher.verify(Some(&hash), given.bytes()) {
                return Ok(Settled { hash, made: None, is_changed: false });
            }
            (given.clone(), false, true)
        }
        (Some(given), stored) => (given.clone(), false, stored.is_some()),
        (None, None) => {
            let made = RootPassword::generated().map_err(|error| failed("generate", error))?;
            (made, true, false)
        }
    };
    let hash = hasher.hash(password.bytes()).map_err(|error| failed("hash", error))?;
    store_root_password(data, &hash).map_err(|error| failed("store", error))?;
    Ok(Settled { hash, made: is_made.then_some(password), is_changed })
}

fn decode(bytes: &[u8]) -> Option<String> {
    parse(str::from_utf8(bytes).ok()?.trim_end()).map(|hash| hash.to_string())
}

/// True if the file holds a hash. It has no checksum, so a changed digit passes.
pub(crate) fn is_sound(bytes: &[u8]) -> bool {
    decode(bytes).is_some()
}

pub(crate) fn store_root_password(data: &Path, hash: &str) -> io::Result<()> {
    private_file::replace(data, NAME, format!("{hash}\n").as_bytes())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn password(text: &str) -> RootPassword {
        RootPassword::new(text).unwrap()
    }

    fn settle(data: &Path, given: Option<&RootPassword>) -> Result<Settled, PasswordFileError> {
        super::settle(data, given, &mut Hasher::default())
    }

    impl Settled {
        fn is_of(&self, password: &[u8]) -> bool {
            Hasher::default().verify(Some(&self.hash), password)
        }
    }

    #[test]
    fn one_is_made_up_once_and_then_kept() {
        let dir = tempfile::tempdir().unwrap();
        let first = settle(dir.path(), None).unwrap();
        let made = first.made.clone().expect("nobody gave one");
        assert!(first.is_of(made.bytes()));
        let again = settle(dir.path(), None).unwrap();
        assert!(again.made.is_none() && !again.is_changed && again.is_of(made.bytes()));
        let text = fs::read_to_string(dir.path().join(NAME)).unwrap();
        assert!(text.starts_with("$argon2id$") && !text.contains(made.reveal()));
        let mode = fs::metadata(dir.path().join(NAME)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn the_given_one_holds_and_replaces_what_was_stored() {
        let dir = tempfile::tempdir().unwrap();
        let first = settle(dir.path(), Some(&password("first"))).unwrap();
        assert!(!first.is_changed && first.made.is_none() && first.is_of(b"first"));
        let text = || fs::read_to_string(dir.path().join(NAME)).unwrap();
        let before = text();
        assert!(!settle(dir.path(), Some(&password("first"))).unwrap().is_changed);
        assert_eq!(text(), before, "nothing to store");
        let other = settle(dir.path(), Some(&password("other"))).unwrap();
        assert!(other.is_changed && other.is_of(b"other") && !other.is_of(b"first"));
        // It stays when it is not given any more.
        assert!(settle(dir.path(), None).unwrap().is_of(b"other"));
    }

    #[test]
    fn what_is_no_hash_lets_nobody_in_and_can_be_replaced() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(NAME), b"secret\xff").unwrap();
        let error = settle(dir.path(), None).err().expect("it is no hash").to_string();
        assert!(error.contains("root-password") && !error.contains("secret"), "{error}");
        // A leftover of a crash is in nobody's way.
        fs::write(dir.path().join("root-password.new"), "half").unwrap();
        assert!(settle(dir.path(), Some(&password("first"))).unwrap().is_of(b"first"));
    }
}
