//! The engine's part of tiered storage. The partitions' part is in `corelog-storage`.
//!
//! | file | contents |
//! | --- | --- |
//! | `settings`, `keeper`, `owner_file` | a running engine's rules, its bucket's catalog, and its claim |
//! | `restore`, `take_over` | make a new or an existing directory the owner of a bucket |
//! | `restrictions` | what a directory may delete before it has read its bucket |
//! | `bucket_check` | whether the configured store is this directory's bucket |
//! | `new_dir` | a started directory that a restore still accepts |
//! | `download` | reads whole objects, and finds the messages that they lack |
//! | `read_only`, `lost_catalog` | read a bucket, with or without its catalog |
//! | `local_log`, `batches`, `compare` | whether a stopped log and the bucket's have one history |

mod batches;
pub(crate) mod bucket_check;
pub(crate) mod compare;
pub(crate) mod download;
pub(crate) mod local_log;
mod lost_catalog;
mod new_dir;
pub(super) mod owner_file;
pub(crate) mod read_only;
pub(crate) mod restore;
pub(crate) mod restrictions;
pub(crate) mod settings;
pub(crate) mod take_over;
pub(crate) mod worker;
