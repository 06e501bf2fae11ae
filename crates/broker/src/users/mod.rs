//! Users, their permissions and their personal access tokens.
//!
//! | module | contents |
//! | --- | --- |
//! | `permissions` | flags and grants |
//! | `user` | a user and its tokens |
//! | `table` | all users, and the changes to them |
//! | `file` | the table on disk |
//! | `store` | stores changes and publishes the table |
//! | `principal` | the user of one connection |

pub(crate) mod file;
mod permissions;
mod principal;
mod store;
mod table;
mod user;

use std::time::SystemTime;

pub(crate) use permissions::{
    Grant, GrantsByResourceId, PermissionFlags, Permissions, ResourceCreationTimeLookup,
};
pub(crate) use principal::Principal;
pub(crate) use store::{DataDirWriteGuard, UserStore};
pub(crate) use table::{UserChange, UserChangeError, UserEdit, UserTable};
pub(crate) use user::{Token, User};

/// Microseconds since the Unix epoch.
pub(crate) fn now_us() -> u64 {
    crate::process_stats::since_epoch(SystemTime::now()).as_micros() as u64
}
