//! The `users` file: a line with its version and checksum, then JSON (`crates/format/FORMAT.md`).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use corelog::internal::format::broker::{EnvelopeError, USERS_FILE, decode_users, encode_users};
use serde::{Deserialize, Serialize};

use super::table::UserTable;
use super::user::User;
use crate::root_user::ROOT_ID;

pub(crate) const NAME: &str = USERS_FILE;
/// The maximum file size. Every change rewrites the whole file, and all of it is kept in memory.
pub(super) const BYTES_MAX: usize = 16 << 20;

#[derive(Serialize, Deserialize)]
struct UsersFileContents<'a> {
    next_id: u32,
    users: Vec<Cow<'a, User>>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UsersFileError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it {0}")]
    NewerFormatVersion(EnvelopeError),
    #[error(
        "it is corrupt ({0}); restore it from a backup, or move it away to start with only the \
         root user"
    )]
    Corrupt(&'static str),
}

pub(crate) fn encode(table: &UserTable) -> Vec<u8> {
    let users = table.users().map(|user| match user.id {
        ROOT_ID => Cow::Owned(User { password: String::new(), ..User::clone(user) }),
        _ => Cow::Borrowed(&**user),
    });
    let contents = UsersFileContents { next_id: table.next_id, users: users.collect() };
    let json = serde_json::to_string(&contents).expect("all keys are numbers or strings") + "\n";
    encode_users(&json)
}

/// Loads the stored users, or only the root user if there is no file. The root user's password hash
/// is left empty, because it is stored in a separate file.
pub(crate) fn load(data: &Path) -> Result<UserTable, String> {
    let path = data.join(NAME);
    let mut bytes = Vec::new();
    let limit = 2 * BYTES_MAX as u64;
    let table = match File::open(&path).and_then(|file| file.take(limit).read_to_end(&mut bytes)) {
        Ok(_) => decode(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let users = vec![Cow::Owned(User::root())];
            table_from_contents(UsersFileContents { next_id: ROOT_ID + 1, users })
        }
        Err(error) => Err(error.into()),
    };
    table.map_err(|cause| format!("cannot read {}: {cause}", path.display()))
}

/// Whether the file is undamaged. A file from a newer release counts as undamaged.
pub(crate) fn is_undamaged(bytes: &[u8]) -> bool {
    !matches!(decode(bytes), Err(UsersFileError::Corrupt(_)))
}

pub(crate) fn decode(bytes: &[u8]) -> Result<UserTable, UsersFileError> {
    let json = decode_users(bytes).map_err(|why| match why {
        EnvelopeError::Corrupt(how) => UsersFileError::Corrupt(how),
        EnvelopeError::Newer { .. } => UsersFileError::NewerFormatVersion(why),
    })?;
    // Discard the parser's message, because it could quote a password hash.
    table_from_contents(
        serde_json::from_str(json).map_err(|_| UsersFileError::Corrupt("invalid JSON"))?,
    )
}

fn table_from_contents(contents: UsersFileContents<'_>) -> Result<UserTable, UsersFileError> {
    let UsersFileContents { next_id, users } = contents;
    let users = users.into_iter().map(|user| (user.id, Arc::new(user.into_owned())));
    let users: BTreeMap<_, _> = users.collect();
    if users.range(next_id..).next().is_some() {
        return Err(UsersFileError::Corrupt("a user's id was never issued"));
    }
    if !users.contains_key(&ROOT_ID) {
        return Err(UsersFileError::Corrupt("no root user"));
    }
    Ok(UserTable::new(next_id, users))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_truncation_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let bytes = encode(&load(dir.path()).unwrap().with_root_password("$hash".to_owned()));
        assert!(!String::from_utf8_lossy(&bytes).contains("$hash"));
        assert_eq!(encode(&decode(&bytes).unwrap()), bytes);
        for at in 0..bytes.len() {
            assert!(decode(&bytes[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                assert!(decode(&damaged).is_err(), "byte {at}, bit {bit}");
            }
        }
    }
}
