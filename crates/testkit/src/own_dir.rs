//! Where the tests of one run keep their files: two runs on one target must not meet.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Once;

/// This process's directory below `base`, on the file system of the build, for directories that its
/// tests name. What ended processes have left there goes; what this one leaves stays, to be looked
/// into, until another run.
pub fn process_dir(base: &Path) -> PathBuf {
    static CLEANUP: Once = Once::new();
    let own = std::process::id().to_string();
    CLEANUP.call_once(|| {
        for entry in fs::read_dir(base).into_iter().flatten().flatten() {
            let name = entry.file_name();
            // An earlier process may have had this one's id.
            let is_over = |pid: &str| pid == own || !Path::new("/proc").join(pid).exists();
            if name.to_str().is_some_and(|name| name.parse::<u32>().is_ok() && is_over(name)) {
                // Another run may do the same, or a killed one have left a mount there.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
    });
    let dir = base.join(own);
    fs::create_dir_all(&dir).expect("the target directory is writable");
    dir
}
