//! The broker on small disks, as another user and with many connections. Needs root and 8,192 open files.

mod backup;
mod connections;
mod direct_io;
mod full_disk;
mod full_leader;
#[expect(dead_code, reason = "shared with the default tier")]
#[path = "../broker/cluster/nodes.rs"]
mod nodes;
#[path = "../broker/observe.rs"]
mod observe;
#[path = "../broker/process.rs"]
mod process;
#[path = "../support/mod.rs"]
mod support;
mod unequal_disks;

use support::{client, launch, messages, running};
