//! TLS on the client port, with rustls.
//!
//! | module | contents |
//! | --- | --- |
//! | `certificate` | loads, checks and reloads the PEM files |
//! | `validity` | the structure and the expiry of a chain |
//! | `watcher` | reloads changed files, and warns of the expiry |
//! | `stream` | the encryption of one connection; no I/O |

mod certificate;
mod stream;
mod validity;
mod watcher;

pub(crate) use certificate::Certificate;

pub(super) use stream::{TlsStream, is_client_hello};
pub(crate) use watcher::watch_certificate;
