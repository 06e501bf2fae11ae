//! The broker on small disks, as another user and with many connections. Needs root and 8,192 open files.

mod backup;
#[expect(dead_code, reason = "shared with the default tier")]
#[path = "../broker/client.rs"]
mod client;
mod connections;
mod direct_io;
mod full_disk;
mod full_leader;
#[path = "../broker/messages.rs"]
mod messages;
#[expect(dead_code, reason = "shared with the default tier")]
#[path = "../broker/cluster/nodes.rs"]
mod nodes;
#[path = "../broker/observe.rs"]
mod observe;
#[path = "../broker/process.rs"]
mod process;
#[expect(dead_code, reason = "shared with the default tier")]
#[path = "../broker/running.rs"]
mod running;
mod unequal_disks;
