//! TCP networking: accepts connections, reads frames and writes replies.
//!
//! | module | contents |
//! | --- | --- |
//! | `port` | binds the client port, with one listening socket per shard |
//! | `listener` | a shard's accept loop and background tasks |
//! | `connection` | the request loop of one connection |
//! | `socket` | frames in and out of one connection, plain or encrypted |
//! | `tcp` | the system calls of one connection |
//! | `tls` | certificates, and the encryption of a connection |
//! | `poller` | readiness notification for all sockets of a shard |
//! | `migration` | moves a connection to the shard that owns the partition it uses |

mod connection;
pub(crate) mod listener;
pub(crate) mod migration;
pub(crate) mod poller;
pub(crate) mod port;
mod socket;
mod tcp;
pub(crate) mod tls;
