//! A separate directory for each test process, so that concurrent runs in one target directory do
//! not collide.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Once;

/// Returns this process's directory below `base`, in which its tests create their directories. It
/// deletes the directories of processes that have ended. This process's directory stays for
/// inspection until a later run.
pub fn process_dir(base: &Path) -> PathBuf {
    static CLEANUP: Once = Once::new();
    let own = std::process::id().to_string();
    CLEANUP.call_once(|| {
        for entry in fs::read_dir(base).into_iter().flatten().flatten() {
            let name = entry.file_name();
            // An earlier process may have had the same id as this process.
            let is_stale = |pid: &str| pid == own || !Path::new("/proc").join(pid).exists();
            if name.to_str().is_some_and(|name| name.parse::<u32>().is_ok() && is_stale(name)) {
                // This may fail: another run may be deleting it too, or a killed run may have left
                // a mount there.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    });
    let dir = base.join(own);
    fs::create_dir_all(&dir).expect("the target directory is writable");
    dir
}
