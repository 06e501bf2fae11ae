//! Attributes an allocation to the innermost stack frame whose file belongs to neither the standard
//! library nor the benchmark.
//!
//! Frames are identified by file, because inlined functions in optimised code have names without
//! module paths.

use std::backtrace::Backtrace;

/// The code that an allocation is attributed to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Blamed {
    /// The package name, such as `corelog-storage` or `glommio`.
    pub owner: String,
    /// The file and line that allocated. If that is outside the engine, the engine's calling line
    /// is appended.
    pub place: String,
}

impl Blamed {
    /// Whether the package is one of Corelog's own crates.
    pub fn is_ours(&self) -> bool {
        self.owner.starts_with("corelog-")
    }
}

/// Attributes the allocation with this backtrace. Returns `None` if no frame has a usable source
/// line.
pub fn blame(trace: &Backtrace) -> Option<Blamed> {
    allocation_site_from_backtrace(&trace.to_string())
}

/// Like `blame`, but takes the backtrace's text, in which each frame has a line
/// `at FILE:LINE:COLUMN`.
fn allocation_site_from_backtrace(text: &str) -> Option<Blamed> {
    let locations = text.lines().filter_map(|line| line.trim().strip_prefix("at "));
    let mut owned = locations.filter_map(|location| {
        let (owner, path) = split_package_and_path(location)?;
        let (path, _column) = path.rsplit_once(':')?;
        Some(Blamed { owner, place: path.to_owned() })
    });
    // `boxed` allocates for its caller.
    let mut blamed =
        owned.find(|it| it.owner != "corelog-io" || !it.place.starts_with("task.rs:"))?;
    if !blamed.is_ours()
        && let Some(below) = owned.find(Blamed::is_ours)
    {
        blamed.place += &format!(" for {} {}", below.owner, below.place);
    }
    Some(blamed)
}

/// Returns a file's package and its path within the package. Returns `None` for the standard
/// library, the benchmark and C code.
fn split_package_and_path(path: &str) -> Option<(String, &str)> {
    if path.starts_with("/rustc/") || path.contains("/rustlib/") {
        return None;
    }
    let (before, inside) = path.split_once("/src/")?;
    // A path in Cargo's registry contains `src` twice: `registry/src/INDEX/PACKAGE/src/FILE`.
    let (before, inside) = match inside.split_once("/src/") {
        Some((package, inside)) => (package, inside),
        None => (before, inside),
    };
    let folder = before.rsplit('/').next()?;
    if before.rsplit('/').nth(1) == Some("crates") {
        return Some((format!("corelog-{folder}"), inside));
    }
    // A dependency's directory name ends in a version, as in `glommio-0.9.0`. A directory without a
    // version belongs to neither the engine nor a dependency.
    let (name, version) = folder.rsplit_once('-')?;
    version.starts_with(|c: char| c.is_ascii_digit()).then(|| (name.to_owned(), inside))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_BACKTRACE: &str = "   0: count
             at ./src/micro/allocator.rs:63:21
   1: alloc_impl
             at /rustc/59807616/library/alloc/src/alloc.rs:312:9
   2: allocate<glommio::task::Task>
             at /srv/registry/src/index-1949cf8c/glommio-0.9.0/src/task/raw.rs:100:5
   3: spawn
             at /srv/corelog/crates/engine/src/runtime/spawn.rs:88:9
   4: run
             at /srv/corelog/crates/storage/src/partition.rs:300:13
   5: clone3
             at ./misc/../sysdeps/unix/sysv/linux/x86_64/clone3.S:81:0";

    #[test]
    fn an_allocation_is_attributed_to_the_innermost_frame_outside_std_and_the_benchmark() {
        let blamed = allocation_site_from_backtrace(SAMPLE_BACKTRACE).unwrap();
        assert_eq!(blamed.owner, "glommio");
        assert_eq!(blamed.place, "task/raw.rs:100 for corelog-engine runtime/spawn.rs:88");
        assert!(!blamed.is_ours());
        let ours =
            allocation_site_from_backtrace(&SAMPLE_BACKTRACE.replace("glommio-0.9.0", "misc"))
                .unwrap();
        assert_eq!((ours.owner.as_str(), ours.is_ours()), ("corelog-engine", true));
        assert_eq!(ours.place, "runtime/spawn.rs:88");
        assert_eq!(allocation_site_from_backtrace("   0: malloc\n   1: main\n"), None);
    }

    #[test]
    fn package_names_are_derived_from_workspace_and_vendor_paths() {
        let name = |path| split_package_and_path(path).map(|(name, _)| name);
        assert_eq!(name("./crates/shard/src/shard.rs:1:1").as_deref(), Some("corelog-shard"));
        assert_eq!(name("/x/vendor/bytes-1.12.0/src/bytes.rs:1:1").as_deref(), Some("bytes"));
        assert_eq!(name("/srv/corelog/benches/src/rng.rs:1:1"), None);
        assert_eq!(name("/srv/corelog/benches/micro/append.rs:1:1"), None);
        assert_eq!(name("./nptl/pthread_create.c:442:8"), None);
    }
}
