//! The engine on file systems that the tests mount. Needs root, loop devices and /dev/fuse.

#[path = "../real/chosen.rs"]
mod chosen;
mod file_systems;
mod frozen_file_system;
mod full_disk;
mod handles_on_full_disk;
mod held_topic;
mod idle;
mod locked_memory;
mod mounts;
mod no_direct_io;
mod shared_blocks;
mod space_reclamation;
#[expect(dead_code, reason = "shared with the default tier")]
#[path = "../real/support.rs"]
mod support;
mod sync_methods;
mod thread_limits;
mod traced_syncs;
