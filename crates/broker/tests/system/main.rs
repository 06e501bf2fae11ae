//! Tests the broker on small disks, as another user and with many connections. Needs root and a
//! limit of 8,192 open files.

mod backup;
mod cluster;
mod connections;
mod direct_io;
mod full_disk;
mod held_topic;
mod matrix;
mod read_only;
#[path = "../support/mod.rs"]
mod support;

use support::{accounts, client, launch, messages, nodes, test_broker};
