//! Stores the root password's hash, and chooses the password at startup.
//!
//! | configured | stored | password in effect |
//! | --- | --- | --- |
//! | yes | none, or a different one | the configured password, which is then stored |
//! | yes | the same | that password |
//! | yes, but a client has changed it since | yes | the stored password |
//! | no | yes | the stored password |
//! | no | no | a generated password, which is stored and shown once |

use std::path::Path;
use std::{fs, io};

use corelog::internal::format::names;

use super::hash::{Hasher, parse};
use crate::private_file;
use crate::root_user::RootPassword;
use crate::users::{self, UserTable};

/// The file's name in the data directory.
pub(crate) const PASSWORD_HASH_FILE_NAME: &str = names::ROOT_PASSWORD_FILE;

/// The root password that is in effect after startup.
pub(crate) struct ResolvedPassword {
    pub(crate) hash: String,
    /// The password, if it was just generated and has not been shown yet.
    pub(crate) generated: Option<RootPassword>,
    /// Whether it is the configured password.
    pub(crate) is_configured: bool,
    /// Whether it replaced a different stored password.
    pub(crate) replaced_stored_password: bool,
}

/// Determines the root password from `given`, the configured one, and from the stored hash. If
/// `given` applies, the superseded password is removed from `table`. The data directory must exist
/// and be locked by this process.
///
/// # Errors
/// The stored hash cannot be read, or the new one cannot be stored.
pub(crate) fn resolve_root_password(
    data: &Path,
    given: Option<&RootPassword>,
    table: &mut UserTable,
    hasher: &mut Hasher,
) -> Result<ResolvedPassword, String> {
    let path = data.join(PASSWORD_HASH_FILE_NAME);
    let failed = |action: &str, error: io::Error| {
        format!("cannot {action} the root password ({}): {error}", path.display())
    };
    let stored = match fs::read(&path) {
        Ok(bytes) => Some(parse_stored_hash(&bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(failed("read", error)),
    };
    let invalid = || {
        format!(
            "invalid password hash in {}: set CORELOG_ROOT_PASSWORD to replace it",
            path.display()
        )
    };
    let superseded = table.superseded_root_password().filter(|_| matches!(stored, Some(Some(_))));
    let given =
        given.filter(|it| !superseded.is_some_and(|old| hasher.verify(Some(old), it.bytes())));
    let generated = (given.is_none() && stored.is_none()).then(RootPassword::generated);
    let generated = generated.transpose().map_err(|error| failed("generate", error))?;
    let (hash, replaced_stored_password) = match (given.or(generated.as_ref()), stored) {
        (None, stored) => (stored.flatten().ok_or_else(invalid)?, false),
        (Some(it), Some(Some(hash))) if hasher.verify(Some(&hash), it.bytes()) => (hash, false),
        (Some(password), stored) => {
            let hash = hasher.hash(password.bytes()).map_err(|error| failed("hash", error))?;
            store_root_password_hash(data, &hash).map_err(|error| failed("store", error))?;
            (hash, stored.is_some())
        }
    };
    if given.is_some() && table.root_mut().superseded_password.take().is_some() {
        private_file::replace(data, users::file::NAME, &users::file::encode(table))
            .map_err(|error| failed("store", error))?;
    }
    Ok(ResolvedPassword {
        hash,
        generated,
        is_configured: given.is_some(),
        replaced_stored_password,
    })
}

fn parse_stored_hash(bytes: &[u8]) -> Option<String> {
    parse(str::from_utf8(bytes).ok()?.trim_end()).map(|hash| hash.to_string())
}

/// Whether `bytes` hold a well-formed hash. The file has no checksum, so a changed digit is not
/// detected.
pub(crate) fn is_well_formed(bytes: &[u8]) -> bool {
    parse_stored_hash(bytes).is_some()
}

pub(crate) fn store_root_password_hash(data: &Path, hash: &str) -> io::Result<()> {
    private_file::replace(data, PASSWORD_HASH_FILE_NAME, format!("{hash}\n").as_bytes())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn password(text: &str) -> RootPassword {
        RootPassword::new(text).unwrap()
    }

    fn resolve_root_password(
        data: &Path,
        given: Option<&RootPassword>,
    ) -> Result<ResolvedPassword, String> {
        let mut table = users::file::load(data).unwrap();
        super::resolve_root_password(data, given, &mut table, &mut Hasher::default())
    }

    impl ResolvedPassword {
        fn matches_password(&self, password: &[u8]) -> bool {
            Hasher::default().verify(Some(&self.hash), password)
        }
    }

    #[test]
    fn a_password_is_generated_once_and_then_kept() {
        let dir = tempfile::tempdir().unwrap();
        let first = resolve_root_password(dir.path(), None).unwrap();
        let generated = first.generated.clone().expect("no password was configured");
        assert!(first.matches_password(generated.bytes()));
        let again = resolve_root_password(dir.path(), None).unwrap();
        assert!(
            again.generated.is_none()
                && !again.replaced_stored_password
                && again.matches_password(generated.bytes())
        );
        let text = fs::read_to_string(dir.path().join(PASSWORD_HASH_FILE_NAME)).unwrap();
        assert!(text.starts_with("$argon2id$") && !text.contains(generated.reveal()));
        let mode =
            fs::metadata(dir.path().join(PASSWORD_HASH_FILE_NAME)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_configured_password_replaces_the_stored_one() {
        let dir = tempfile::tempdir().unwrap();
        let first = resolve_root_password(dir.path(), Some(&password("first"))).unwrap();
        assert!(
            !first.replaced_stored_password
                && first.generated.is_none()
                && first.matches_password(b"first")
        );
        let text = || fs::read_to_string(dir.path().join(PASSWORD_HASH_FILE_NAME)).unwrap();
        let before = text();
        assert!(
            !resolve_root_password(dir.path(), Some(&password("first")))
                .unwrap()
                .replaced_stored_password
        );
        assert_eq!(text(), before, "nothing to store");
        let other = resolve_root_password(dir.path(), Some(&password("other"))).unwrap();
        assert!(
            other.replaced_stored_password
                && other.matches_password(b"other")
                && !other.matches_password(b"first")
        );
        // The password stays in effect when it is no longer configured.
        assert!(resolve_root_password(dir.path(), None).unwrap().matches_password(b"other"));
    }

    #[test]
    fn an_invalid_hash_file_is_an_error_unless_a_password_is_configured() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(PASSWORD_HASH_FILE_NAME), b"secret\xff").unwrap();
        let error = resolve_root_password(dir.path(), None).err().expect("the hash is invalid");
        assert!(error.contains("root-password") && !error.contains("secret"), "{error}");
        // A temporary file left by a crash does not prevent the replacement.
        fs::write(dir.path().join("root-password.new"), "half").unwrap();
        assert!(
            resolve_root_password(dir.path(), Some(&password("first")))
                .unwrap()
                .matches_password(b"first")
        );
    }
}
