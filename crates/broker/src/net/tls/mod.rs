//! TLS on the client port, with rustls.
//!
//! | module | contents |
//! | --- | --- |
//! | `certificate` | loads, checks and reloads the PEM files |
//! | `stream` | the encryption of one connection; no I/O |

mod certificate;
mod stream;

pub(crate) use certificate::Certificate;
pub use certificate::TlsError;
pub(super) use stream::{Stream, is_client_hello};
