//! The engine's part of tiered storage. The partitions' part is in `corelog-storage`.
//!
//! | file | contents |
//! | --- | --- |
//! | `settings`, `worker`, `owner_file` | the tiering settings, the thread that publishes the catalog, and the ownership record |
//! | `restore`, `take_over` | make a new or an existing directory the owner of a bucket |
//! | `deletion_restrictions` | decides what a directory may delete before it has read its bucket |
//! | `bucket_check` | checks that the configured store is this directory's bucket |
//! | `new_data_dir` | recognises a directory that was started but can still be restored into |
//! | `download` | reads whole objects, and finds the messages that they lack |
//! | `bucket_reader`, `lost_catalog` | read a bucket, with or without its catalog |
//! | `local_log`, `batch_search`, `log_comparison` | check whether a local log and the bucket's log have diverged |

mod batch_search;
pub(crate) mod bucket_check;
pub(crate) mod bucket_reader;
pub(crate) mod deletion_restrictions;
pub(crate) mod download;
pub(crate) mod local_log;
pub(crate) mod log_comparison;
mod lost_catalog;
mod new_data_dir;
pub(super) mod owner_file;
pub(crate) mod restore;
pub(crate) mod settings;
pub(crate) mod take_over;
pub(crate) mod worker;
