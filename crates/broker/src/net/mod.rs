//! TCP networking: accepts connections, reads frames and writes replies.
//!
//! | module | contents |
//! | --- | --- |
//! | `port` | binds the client port, with one listening socket per shard |
//! | `listener` | a shard's accept loop and background tasks |
//! | `connection` | the request loop of one connection |
//! | `socket` | buffered reads and vectored writes on one socket |
//! | `sockets` | readiness notification for all sockets of a shard |
//! | `migration` | moves a connection to the shard that owns the partition it uses |

mod connection;
pub(crate) mod listener;
pub(crate) mod migration;
pub(crate) mod port;
mod socket;
pub(crate) mod sockets;
