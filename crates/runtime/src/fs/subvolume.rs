//! Finds the btrfs subvolume of a directory.
#![allow(unsafe_code, reason = "an ioctl that no dependency wraps")]

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

use super::file_system::FileSystemKind;

const BTRFS_IOC_INO_LOOKUP: u32 = 0xD000_9412;
/// The inode of every subvolume's root. Looking it up needs no privilege.
const SUBVOLUME_ROOT_INODE: u64 = 256;

/// The id of the btrfs subvolume that holds `dir`, or `None` if there is none or it is unknown.
/// Unlike a device number, it survives a reboot. This may block. For Corelog's own crates; not a
/// stable API.
pub fn subvolume_id(dir: &Path) -> Option<u64> {
    let dir = File::open(dir).ok().filter(|dir| FileSystemKind::of_file(dir).is_btrfs())?;
    // `btrfs_ioctl_ino_lookup_args` has a subvolume, an inode and space for a path. The kernel
    // replaces the subvolume 0 with that of the descriptor.
    let mut args = [0_u64; 512];
    args[1] = SUBVOLUME_ROOT_INODE;
    // SAFETY: The descriptor is open, and `args` has the 4,096 bytes that btrfs reads and writes.
    let result =
        unsafe { libc::ioctl(dir.as_raw_fd(), BTRFS_IOC_INO_LOOKUP as _, args.as_mut_ptr()) };
    (result == 0).then_some(args[0])
}
