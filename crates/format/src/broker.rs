//! The envelopes of the files that a broker adds to a data directory. An envelope adds a version
//! and a checksum to contents that only the broker interprets. `FORMAT.md` has the layouts.
//!
//! The envelopes keep their form in all versions, so the checksum is checked first. It does not
//! cover the version, so one file alone does not show whether a higher version is damaged. Such a
//! file counts as newer, which keeps it from being replaced.

use crate::checksum::xxh3;
pub use crate::names::{ROOT_PASSWORD_FILE, USERS_FILE};

const USERS_MAGIC: &str = "corelog-users";
const USERS_VERSION: u32 = 1;
const CHECKPOINT_MAGIC: &[u8; 12] = b"CLGCHECKPOIN";
const CHECKPOINT_VERSION: u32 = 3;

/// Why a file's contents cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// The file was written by a newer release.
    #[error(
        "has version {found}, but this build reads up to {known}; use a newer release, or restore \
         the file if none has written it"
    )]
    Newer {
        /// The file's version.
        found: u32,
        /// The highest version that this build reads.
        known: u32,
    },
    /// The file is damaged. The string describes how.
    #[error("is corrupt ({0})")]
    Corrupt(&'static str),
}

const WRONG_CHECKSUM: EnvelopeError = EnvelopeError::Corrupt("wrong checksum");
const WRONG_VERSION: EnvelopeError = EnvelopeError::Corrupt("wrong version");

fn check_version(found: u32, known: u32) -> Result<(), EnvelopeError> {
    match found {
        0 => Err(WRONG_VERSION),
        _ if found > known => Err(EnvelopeError::Newer { found, known }),
        _ => Ok(()),
    }
}

/// Encodes `json` as the contents of a users file.
pub fn encode_users(json: &str) -> Vec<u8> {
    format!("{USERS_MAGIC} {USERS_VERSION} {:016x}\n{json}", xxh3(json.as_bytes())).into_bytes()
}

/// Verifies a users file and returns its JSON.
///
/// # Errors
/// The file is damaged or of a newer version.
pub fn decode_users(file: &[u8]) -> Result<&str, EnvelopeError> {
    let parts = || {
        let (header, json) = str::from_utf8(file).ok()?.split_once('\n')?;
        let (version, checksum) =
            header.strip_prefix(USERS_MAGIC)?.strip_prefix(' ')?.split_once(' ')?;
        Some((version.parse::<u32>().ok()?, checksum, json))
    };
    let (version, checksum, json) = parts().ok_or(EnvelopeError::Corrupt("not a users file"))?;
    if checksum != format!("{:016x}", xxh3(json.as_bytes())) {
        return Err(WRONG_CHECKSUM);
    }
    check_version(version, USERS_VERSION).map(|()| json)
}

/// Returns the header that precedes `body` in a cluster node's checkpoint. `version` is the format
/// version to record, which is the cluster's compatibility level.
pub fn checkpoint_header(version: u32, body: &[u8]) -> Vec<u8> {
    [&CHECKPOINT_MAGIC[..], &version.to_le_bytes(), &xxh3(body).to_le_bytes()].concat()
}

/// Verifies a cluster node's checkpoint and returns its body.
///
/// # Errors
/// The file is damaged or of another version.
pub fn decode_checkpoint(file: &[u8]) -> Result<&[u8], EnvelopeError> {
    decode_checkpoint_beside(file, &[])
}

/// Like [`decode_checkpoint`], but also recognises a damaged version by the checkpoint's
/// `other_copy`: no release stores the same body with two versions. Pass no bytes for a copy that
/// cannot be read.
///
/// # Errors
/// `file` is damaged or of another version.
pub fn decode_checkpoint_beside<'a>(
    file: &'a [u8],
    other_copy: &[u8],
) -> Result<&'a [u8], EnvelopeError> {
    let parts = || {
        let (version, rest) = file.strip_prefix(CHECKPOINT_MAGIC)?.split_first_chunk()?;
        let (checksum, body) = rest.split_first_chunk()?;
        Some((u32::from_le_bytes(*version), u64::from_le_bytes(*checksum), body))
    };
    let (version, checksum, body) = parts().ok_or(EnvelopeError::Corrupt("not a checkpoint"))?;
    if checksum != xxh3(body) {
        return Err(WRONG_CHECKSUM);
    }
    match check_version(version, CHECKPOINT_VERSION) {
        Err(_) if decode_checkpoint(other_copy) == Ok(body) => Err(WRONG_VERSION),
        checked => checked.map(|()| body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_version_counts_as_newer_only_with_a_valid_checksum() {
        let users = |version: u32, json: &str| {
            let file = format!("{USERS_MAGIC} {version} {:016x}\n{json}", xxh3(b"{}"));
            decode_users(file.as_bytes()).map(drop)
        };
        let checkpoint = |version: u32, body: &str| {
            decode_checkpoint(&[&checkpoint_header(version, b"{}"), body.as_bytes()].concat())
                .map(drop)
        };
        for decode in [users, checkpoint] {
            assert_eq!(decode(1, "{}"), Ok(()));
            assert!(matches!(decode(4, "{}"), Err(EnvelopeError::Newer { found: 4, .. })));
            assert_eq!(decode(4, "{ }"), Err(EnvelopeError::Corrupt("wrong checksum")));
            assert_eq!(decode(0, "{}"), Err(EnvelopeError::Corrupt("wrong version")));
        }
    }
}
