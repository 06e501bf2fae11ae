//! Reads the limits of this process's control groups, for cgroup v1 and v2.
//!
//! A limit applies to all descendants of its group, so the strictest limit among the ancestors
//! counts. If a container shows its own group as the root, the limits above it are not visible.
//! They are then unknown, which is different from unlimited.

use std::path::{Path, PathBuf};

/// A limit that may be absent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Quota<T> {
    /// The limit has this value.
    At(T),
    /// No limit.
    Max,
}

impl<T: Copy + PartialOrd> Quota<T> {
    /// Returns the stricter of the two limits.
    #[must_use]
    pub fn min(self, other: Quota<T>) -> Quota<T> {
        match (self, other) {
            (Quota::At(a), Quota::At(b)) => Quota::At(if b < a { b } else { a }),
            (Quota::Max, other) | (other, Quota::Max) => other,
        }
    }

    /// True if the limit is below `value`.
    pub fn is_below(self, value: T) -> bool {
        matches!(self, Quota::At(at) if at < value)
    }
}

/// The trimmed text of a kernel file; `None` if it is absent, unreadable or empty.
fn read_trimmed_file(path: impl AsRef<Path>) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?.trim_end().to_owned();
    (!text.is_empty()).then_some(text)
}

/// The cgroup limits of a process. A field is `None` if no cgroup with that controller is visible.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Cgroup {
    /// `v1`, `v2`, or `v1 and v2` if both apply.
    pub version: Option<&'static str>,
    /// The hard limit on memory.
    pub memory_bytes: Option<Quota<u64>>,
    /// The memory use above which the group is throttled; cgroup v2 only.
    pub memory_high_bytes: Option<Quota<u64>>,
    /// The CPU quota, in CPUs.
    pub cpus: Option<Quota<f64>>,
    /// CPUs that may be used, e.g. `0-3,8`.
    pub cpuset: Option<String>,
    /// Block I/O limits in the kernel's format, one line per device; empty if there are none.
    pub io: Option<Vec<String>>,
    /// How many more processes and threads `pids.max` allowed when it was read.
    pub spare_tasks: Option<Quota<u64>>,
}

/// In cgroup v1, a memory limit at or above this value means "unlimited". It is `i64::MAX` rounded
/// down to a page of up to 64 KiB.
const V1_UNLIMITED_MEMORY_THRESHOLD: u64 = i64::MAX as u64 - 65_535;

impl Cgroup {
    /// Reads this process's limits from `/sys/fs/cgroup`.
    pub fn look() -> Cgroup {
        let own = read_trimmed_file("/proc/self/cgroup").unwrap_or_default();
        Cgroup::read(Path::new("/sys/fs/cgroup"), &own)
    }

    /// Reads the limits from the cgroup file systems under `root`. `own` is the text of
    /// `/proc/self/cgroup`.
    pub fn read(root: &Path, own: &str) -> Cgroup {
        let lines: Vec<(&str, &str)> = own
            .lines()
            .filter_map(|line| {
                // Each line has the form `hierarchy:controllers:path`.
                let (_, rest) = line.split_once(':')?;
                rest.split_once(':')
            })
            .collect();
        let v2 = V2Hierarchy::find(root, &lines);
        let v1 = V1Hierarchies { root, controllers_and_group_paths: &lines };
        let mut cgroup = Cgroup {
            version: None,
            memory_bytes: strictest(v2.memory_limit("memory.max"), v1.memory_limit()),
            memory_high_bytes: v2.memory_limit("memory.high"),
            cpus: strictest(v2.cpu_quota(), v1.cpu_quota()),
            cpuset: v2.cpuset().or_else(|| v1.cpuset()),
            io: v2.io_limits().or_else(|| v1.io_limits()),
            spare_tasks: strictest(
                spare_tasks(&v2.group_and_ancestor_dirs),
                spare_tasks(&v1.group_and_ancestor_dirs("pids")),
            ),
        };
        cgroup.version = match (v2.has_controllers(), v1.has_controllers()) {
            (true, true) => Some("v1 and v2"),
            (true, false) => Some("v2"),
            (false, true) => Some("v1"),
            (false, false) => None,
        };
        cgroup
    }
}

fn strictest<T: Copy + PartialOrd>(a: Option<Quota<T>>, b: Option<Quota<T>>) -> Option<Quota<T>> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

/// Returns a group's directory and its ancestors, up to the mount point.
fn group_and_ancestors(mount: &Path, group: &str) -> Vec<PathBuf> {
    let own = mount.join(group.trim_start_matches('/'));
    // Inside a container the host's path does not exist, and the mount point is the process's own
    // group.
    let own = if own.is_dir() { own } else { mount.to_owned() };
    own.ancestors().take_while(|dir| dir.starts_with(mount)).map(Path::to_owned).collect()
}

/// Applies `parse` to each directory, and returns the strictest limit.
fn strictest_in_dirs<T: Copy + PartialOrd>(
    dirs: &[PathBuf],
    parse: impl Fn(&Path) -> Option<Quota<T>>,
) -> Option<Quota<T>> {
    dirs.iter().filter_map(|dir| parse(dir)).reduce(Quota::min)
}

/// Returns the fewest tasks that any of these groups may still start.
fn spare_tasks(dirs: &[PathBuf]) -> Option<Quota<u64>> {
    strictest_in_dirs(dirs, |dir| match read_trimmed_file(dir.join("pids.max"))?.as_str() {
        "max" => Some(Quota::Max),
        limit => {
            let used = read_trimmed_file(dir.join("pids.current")).and_then(|it| it.parse().ok());
            Some(Quota::At(limit.parse::<u64>().ok()?.saturating_sub(used.unwrap_or(0))))
        }
    })
}

/// Returns the lines of the I/O limit files in these directories, or `None` if no directory has
/// such a file.
fn io_limit_lines(dirs: &[PathBuf], names: &[&str]) -> Option<Vec<String>> {
    let files = dirs.iter().flat_map(|dir| names.iter().map(move |name| (dir.join(name), *name)));
    let found: Vec<_> = files.filter(|(path, _)| path.exists()).collect();
    (!found.is_empty()).then(|| {
        let lines = found.iter().flat_map(|(path, name)| {
            let text = read_trimmed_file(path).unwrap_or_default();
            let line = |line: &str| format!("{name} {line}");
            text.lines().map(line).collect::<Vec<_>>()
        });
        lines.collect()
    })
}

/// The cgroup v2 hierarchy: one tree for all controllers.
struct V2Hierarchy {
    group_and_ancestor_dirs: Vec<PathBuf>,
}

impl V2Hierarchy {
    fn find(root: &Path, lines: &[(&str, &str)]) -> V2Hierarchy {
        let group = lines.iter().find(|(controllers, _)| controllers.is_empty());
        let mount = [root.to_owned(), root.join("unified")]
            .into_iter()
            .find(|mount| mount.join("cgroup.controllers").exists());
        let dirs = mount.zip(group).map(|(mount, (_, path))| group_and_ancestors(&mount, path));
        V2Hierarchy { group_and_ancestor_dirs: dirs.unwrap_or_default() }
    }

    fn has_controllers(&self) -> bool {
        self.group_and_ancestor_dirs
            .iter()
            .any(|dir| read_trimmed_file(dir.join("cgroup.controllers")).is_some())
    }

    fn memory_limit(&self, name: &str) -> Option<Quota<u64>> {
        strictest_in_dirs(&self.group_and_ancestor_dirs, |dir| {
            match read_trimmed_file(dir.join(name))?.as_str() {
                "max" => Some(Quota::Max),
                bytes => bytes.parse().ok().map(Quota::At),
            }
        })
    }

    /// Parses `cpu.max`, which holds the quota and the period in microseconds.
    fn cpu_quota(&self) -> Option<Quota<f64>> {
        strictest_in_dirs(&self.group_and_ancestor_dirs, |dir| {
            let text = read_trimmed_file(dir.join("cpu.max"))?;
            match text.split_once(' ')? {
                ("max", _) => Some(Quota::Max),
                (quota, period) => parse_cpu_quota(quota, period),
            }
        })
    }

    fn cpuset(&self) -> Option<String> {
        self.group_and_ancestor_dirs
            .iter()
            .find_map(|dir| read_trimmed_file(dir.join("cpuset.cpus.effective")))
    }

    fn io_limits(&self) -> Option<Vec<String>> {
        io_limit_lines(&self.group_and_ancestor_dirs, &["io.max"])
    }
}

/// The cgroup v1 hierarchies: one tree per controller or set of controllers.
struct V1Hierarchies<'a> {
    root: &'a Path,
    controllers_and_group_paths: &'a [(&'a str, &'a str)],
}

impl V1Hierarchies<'_> {
    fn group_and_ancestor_dirs(&self, controller: &str) -> Vec<PathBuf> {
        let line = self
            .controllers_and_group_paths
            .iter()
            .find(|(controllers, _)| controllers.split(',').any(|one| one == controller));
        let Some((controllers, group)) = line else { return Vec::new() };
        let mount = [*controllers, controller]
            .into_iter()
            .map(|name| self.root.join(name))
            .find(|mount| mount.is_dir());
        mount.map(|mount| group_and_ancestors(&mount, group)).unwrap_or_default()
    }

    fn has_controllers(&self) -> bool {
        ["memory", "cpu", "blkio"]
            .iter()
            .any(|controller| !self.group_and_ancestor_dirs(controller).is_empty())
    }

    fn memory_limit(&self) -> Option<Quota<u64>> {
        strictest_in_dirs(&self.group_and_ancestor_dirs("memory"), |dir| {
            let own: u64 = read_trimmed_file(dir.join("memory.limit_in_bytes"))?.parse().ok()?;
            // A container cannot see its parents' directories, but their limit shows here.
            let stat = read_trimmed_file(dir.join("memory.stat")).unwrap_or_default();
            let inherited = stat
                .lines()
                .find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok());
            let bytes = own.min(inherited.unwrap_or(own));
            Some(if bytes >= V1_UNLIMITED_MEMORY_THRESHOLD { Quota::Max } else { Quota::At(bytes) })
        })
    }

    fn cpu_quota(&self) -> Option<Quota<f64>> {
        strictest_in_dirs(&self.group_and_ancestor_dirs("cpu"), |dir| {
            let quota = read_trimmed_file(dir.join("cpu.cfs_quota_us"))?;
            if quota.starts_with('-') {
                return Some(Quota::Max);
            }
            parse_cpu_quota(&quota, &read_trimmed_file(dir.join("cpu.cfs_period_us"))?)
        })
    }

    fn cpuset(&self) -> Option<String> {
        let dirs = self.group_and_ancestor_dirs("cpuset");
        dirs.iter().find_map(|dir| {
            read_trimmed_file(dir.join("cpuset.effective_cpus"))
                .or_else(|| read_trimmed_file(dir.join("cpuset.cpus")))
        })
    }

    fn io_limits(&self) -> Option<Vec<String>> {
        io_limit_lines(
            &self.group_and_ancestor_dirs("blkio"),
            &[
                "blkio.throttle.read_bps_device",
                "blkio.throttle.write_bps_device",
                "blkio.throttle.read_iops_device",
                "blkio.throttle.write_iops_device",
            ],
        )
    }
}

fn parse_cpu_quota(quota: &str, period: &str) -> Option<Quota<f64>> {
    let quota: f64 = quota.parse().ok()?;
    let period: f64 = period.parse().ok()?;
    (period > 0.0).then(|| Quota::At(quota / period))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn create_cgroup_tree(name: &str, files: &[(&str, &str)]) -> tempfile::TempDir {
        let temp_dir = tempfile::TempDir::with_prefix(name).unwrap();
        for (file, text) in files {
            let path = temp_dir.path().join("cgroup").join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        temp_dir
    }

    #[test]
    fn v2_reports_the_strictest_limit_among_the_ancestors() {
        let temp_dir = create_cgroup_tree(
            "cgroup-v2",
            &[
                ("cgroup.controllers", "cpu io memory\n"),
                ("a/cgroup.controllers", "cpu io memory\n"),
                ("a/memory.max", "1000\n"),
                ("a/cpu.max", "150000 100000\n"),
                ("a/io.max", "254:0 rbps=max wbps=1048576 riops=max wiops=max\n"),
                ("a/pids.max", "500\n"),
                ("a/pids.current", "470\n"),
                ("a/b/pids.max", "100\n"),
                ("a/b/pids.current", "1\n"),
                ("a/b/memory.max", "max\n"),
                ("a/b/memory.high", "max\n"),
                ("a/b/cpu.max", "max 100000\n"),
                ("a/b/cpuset.cpus.effective", "0-1\n"),
            ],
        );
        let cgroup = Cgroup::read(&temp_dir.path().join("cgroup"), "0::/a/b\n");
        let expected = Cgroup {
            version: Some("v2"),
            memory_bytes: Some(Quota::At(1000)),
            memory_high_bytes: Some(Quota::Max),
            cpus: Some(Quota::At(1.5)),
            cpuset: Some("0-1".into()),
            io: Some(vec!["io.max 254:0 rbps=max wbps=1048576 riops=max wiops=max".into()]),
            spare_tasks: Some(Quota::At(30)),
        };
        assert_eq!(cgroup, expected);
    }

    #[test]
    fn v1_reads_each_limit_from_its_controllers_tree() {
        let temp_dir = create_cgroup_tree(
            "cgroup-v1",
            &[
                ("memory/x/memory.limit_in_bytes", "9223372036854771712\n"),
                ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
                ("cpu,cpuacct/cpu.cfs_quota_us", "-1\n"),
                ("cpu,cpuacct/x/cpu.cfs_quota_us", "50000\n"),
                ("cpu,cpuacct/x/cpu.cfs_period_us", "100000\n"),
                ("blkio/blkio.throttle.write_bps_device", "254:0 1000\n"),
                ("cpuset/cpuset.cpus", "0-7\n"),
                ("pids/x/pids.max", "max\n"),
            ],
        );
        let own = "5:pids:/x\n4:memory:/x\n3:cpu,cpuacct:/x\n2:blkio:/x\n1:cpuset:/\n0::/\n";
        let expected = Cgroup {
            version: Some("v1"),
            memory_bytes: Some(Quota::Max),
            memory_high_bytes: None,
            cpus: Some(Quota::At(0.5)),
            cpuset: Some("0-7".into()),
            io: Some(vec!["blkio.throttle.write_bps_device 254:0 1000".into()]),
            spare_tasks: Some(Quota::Max),
        };
        assert_eq!(Cgroup::read(&temp_dir.path().join("cgroup"), own), expected);
    }

    #[test]
    fn v1_reads_a_parent_cgroups_memory_limit_from_memory_stat() {
        const UNLIMITED: &str = "9223372036854771712";
        for (own, inherited, expected) in [
            (UNLIMITED, "268435456", Quota::At(256 << 20)),
            (UNLIMITED, UNLIMITED, Quota::Max),
            ("4096", "invalid", Quota::At(4096)),
        ] {
            let stat = format!("rss 1\nhierarchical_memory_limit {inherited}\ntotal_rss 1\n");
            let files = [("memory/memory.limit_in_bytes", own), ("memory/memory.stat", &stat)];
            let temp_dir = create_cgroup_tree("cgroup-parent", &files);
            let cgroup = Cgroup::read(&temp_dir.path().join("cgroup"), "3:memory:/pod/0123\n");
            assert_eq!(cgroup.memory_bytes, Some(expected));
        }
    }

    #[test]
    fn without_cgroup_files_limits_are_unknown_rather_than_unlimited() {
        let temp_dir = create_cgroup_tree("cgroup-none", &[("other", "")]);
        let root = temp_dir.path().join("cgroup");
        assert_eq!(Cgroup::read(&root, "0::/a\n"), Cgroup::default());
        assert_eq!(Cgroup::read(&root, ""), Cgroup::default());
        // Inside a container the host's path does not exist, so the limit is read from the root.
        let temp_dir =
            create_cgroup_tree("cgroup-container", &[("memory/memory.limit_in_bytes", "4096\n")]);
        let cgroup = Cgroup::read(&temp_dir.path().join("cgroup"), "3:memory:/docker/0123\n");
        assert_eq!(cgroup.memory_bytes, Some(Quota::At(4096)));
    }
}
