//! Object stores for Corelog's tiered storage: S3 and compatible servers, and local directories.
//!
//! ```
//! # let parent = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tmp");
//! # std::fs::create_dir_all(parent)?;
//! # let temporary = tempfile::tempdir_in(parent)?;
//! # let (data, url) = (temporary.path().join("data"), temporary.path().join("cold"));
//! # let url = url.to_str().unwrap();
//! use corelog::Engine;
//! use corelog::tier::Tier;
//! // "s3://bucket/node-1?region=eu-west-1", or a directory such as "/mnt/cold".
//! let store = corelog_tier::Store::open(url)?;
//! let engine = Engine::builder(data).shards(1).tier(Tier::new(store)).open()?;
//! # engine.close_blocking()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A [`Store`] runs the `object_store` crate on its own threads, so its requests can be awaited on
//! any runtime. See [`Location`] for URLs and [`Store::open`] for credentials.
#![forbid(unsafe_code)]

mod backend;
mod buffers;
mod directory;
mod download;
mod location;
mod s3;
mod store;
mod upload;
mod upload_window;

pub use corelog_io::store::{ObjectStore, StoreError, StoreErrorKind};
pub use location::{Location, OpenError};
pub use store::Store;
