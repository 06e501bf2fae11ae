//! Passwords: kept as hashes, and checked away from the shards.
//!
//! | file | what it is |
//! | --- | --- |
//! | `hash` | a password as it is stored: Argon2id with a salt |
//! | `file` | the root user's hash, and which password holds when the broker starts |
//! | `gate` | a thread that checks logins, one after the other |
//! | `failures` | addresses from which too many have failed |

mod failures;
mod file;
mod gate;
mod hash;

pub(crate) use file::NAME as FILE_NAME;
pub use file::PasswordFileError;
pub(crate) use file::{is_sound, settle, store_root_password};
pub(crate) use gate::{Gate, NotHeard};
pub(crate) use hash::Hasher;
