//! Passwords: kept as hashes, and checked away from the shards.
//!
//! | file | what it is |
//! | --- | --- |
//! | `hash` | a password as it is stored: Argon2id with a salt |
//! | `file` | the root user's hash, and which password holds when the broker starts |
//! | `gate` | a thread that checks logins, one after the other |
//! | `failures` | addresses from which too many have failed |

mod authenticator;
mod failures;
mod file;
mod hash;

pub(crate) use authenticator::{Authenticator, ThrottleReason};
pub(crate) use file::NAME as FILE_NAME;
pub use file::PasswordFileError;
pub(crate) use file::{is_sound, resolve_root_password, store_root_password};
pub(crate) use hash::Hasher;
