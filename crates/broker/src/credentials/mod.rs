//! Password hashing and verification, which run outside the shard threads.
//!
//! | module | contents |
//! | --- | --- |
//! | `hash` | salted Argon2id hashes |
//! | `file` | the root user's stored hash, and the choice of the password at startup |
//! | `authenticator` | the thread that verifies passwords, one at a time |
//! | `login_rate_limit` | the rate limit on failed logins per address |

mod authenticator;
mod file;
mod hash;
mod login_rate_limit;

pub(crate) use authenticator::{Authenticator, ThrottleReason};
pub(crate) use file::PASSWORD_HASH_FILE_NAME as FILE_NAME;

pub(crate) use file::{is_well_formed, resolve_root_password, store_root_password_hash};
pub(crate) use hash::Hasher;
