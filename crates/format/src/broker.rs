//! The envelopes of the files that a broker adds to a data directory. An envelope adds a version
//! and a checksum to contents that only the broker interprets. `FORMAT.md` has the layouts.

use crate::checksum::xxh3;
pub use crate::names::{ROOT_PASSWORD_FILE, USERS_FILE};

const USERS_MAGIC: &str = "corelog-users";
const USERS_VERSION: u32 = 1;
const CHECKPOINT_MAGIC: &[u8; 12] = b"CLGCHECKPOIN";
const CHECKPOINT_VERSION: u32 = 2;

/// Why a file's contents cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EnvelopeError {
    /// The file was written by a newer release.
    #[error("has version {found}, but this build reads up to {known}; use a newer release")]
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
    match parts().ok_or(EnvelopeError::Corrupt("not a users file"))? {
        (found, ..) if found > USERS_VERSION => {
            Err(EnvelopeError::Newer { found, known: USERS_VERSION })
        }
        (USERS_VERSION, sum, json) if sum == format!("{:016x}", xxh3(json.as_bytes())) => Ok(json),
        _ => Err(EnvelopeError::Corrupt("wrong checksum")),
    }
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
    let parts = || {
        let (version, rest) = file.strip_prefix(CHECKPOINT_MAGIC)?.split_first_chunk()?;
        let (checksum, body) = rest.split_first_chunk()?;
        Some((u32::from_le_bytes(*version), u64::from_le_bytes(*checksum), body))
    };
    match parts().ok_or(EnvelopeError::Corrupt("not a checkpoint"))? {
        (_, sum, body) if sum != xxh3(body) => Err(EnvelopeError::Corrupt("wrong checksum")),
        (1..=CHECKPOINT_VERSION, _, body) => Ok(body),
        (found, ..) => Err(EnvelopeError::Newer { found, known: CHECKPOINT_VERSION }),
    }
}
