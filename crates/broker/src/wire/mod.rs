//! The Iggy wire protocol: encoding and decoding, without I/O. "The reference server" is Apache
//! Iggy's own server, whose behaviour the broker matches.
//!
//! | module | contents |
//! | --- | --- |
//! | `foreign_protocol` | the first bytes of other protocols |
//! | `frame` | the 256-byte request and reply headers |
//! | `operation` | operation and command codes |
//! | `command` | request bodies |
//! | `response` | response bodies |
//! | `status` | error codes, and how engine errors map to them |
//! | `protocol` | protocol and server versions |

pub(crate) mod command;
pub(crate) mod foreign_protocol;
pub(crate) mod frame;
pub(crate) mod operation;
pub(crate) mod protocol;
pub(crate) mod response;
pub(crate) mod status;
