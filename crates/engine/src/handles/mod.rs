//! The upper layer of the API: handles, which are safe by default. They only call [`Client`] and
//! [`Catalog`].
//!
//! | file | contents |
//! | --- | --- |
//! | `open` | opening an engine with simple defaults, and getting a topic |
//! | `operate` | backups and statistics |
//! | `topic`, `consumer`, `reader` | the handles |
//! | `truncate` | the requests that move the end of a log |
//! | `binding` | the tie to one topic, and requests that wait at a limit |
//! | `append`, `lane` | an append in flight, and what a failed one means for the others |
//! | `pending` | the result of a request, for blocking and async callers |
//!
//! [`Client`]: crate::Client
//! [`Catalog`]: crate::streams::Catalog

mod append;
mod binding;
mod consumer;
mod lane;
mod open;
mod operate;
mod pending;
mod reader;
mod topic;
mod truncate;

pub use consumer::Consumer;
pub use pending::Pending;
pub use reader::{Reader, ReaderStream};
pub use topic::Topic;
