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

const V1_IO_LIMIT_FILES: [&str; 4] = [
    "blkio.throttle.read_bps_device",
    "blkio.throttle.write_bps_device",
    "blkio.throttle.read_iops_device",
    "blkio.throttle.write_iops_device",
];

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
        let v2 = v2_dirs(root, &lines);
        let v1 = |controller| v1_dirs(root, &lines, controller);
        let has_v1 = ["memory", "cpu", "blkio"].into_iter().any(|it| !v1(it).is_empty());
        let has_v2 = first_file(&v2, &["cgroup.controllers"]).is_some();
        let v2_memory = |name| limits(&v2, move |dir| v2_limit(dir, name));
        Cgroup {
            version: match (has_v1, has_v2) {
                (true, true) => Some("v1 and v2"),
                (true, false) => Some("v1"),
                (false, true) => Some("v2"),
                (false, false) => None,
            },
            memory_bytes: v2_memory("memory.max")
                .chain(limits(&v1("memory"), v1_memory_limit))
                .reduce(Quota::min),
            memory_high_bytes: v2_memory("memory.high").reduce(Quota::min),
            cpus: limits(&v2, v2_cpu_quota)
                .chain(limits(&v1("cpu"), v1_cpu_quota))
                .reduce(Quota::min),
            cpuset: first_file(&v2, &["cpuset.cpus.effective"])
                .or_else(|| first_file(&v1("cpuset"), &["cpuset.effective_cpus", "cpuset.cpus"])),
            io: io_limit_lines(&v2, &["io.max"])
                .or_else(|| io_limit_lines(&v1("blkio"), &V1_IO_LIMIT_FILES)),
            spare_tasks: limits(&[&v2[..], &v1("pids")].concat(), spare_tasks).reduce(Quota::min),
        }
    }
}

/// Returns the directories of the group and its ancestors in cgroup v2, which has one tree for all
/// controllers.
fn v2_dirs(root: &Path, lines: &[(&str, &str)]) -> Vec<PathBuf> {
    let group = lines.iter().find(|(controllers, _)| controllers.is_empty());
    let mounts = [root.to_owned(), root.join("unified")];
    let mount = mounts.iter().find(|mount| mount.join("cgroup.controllers").exists());
    mount.zip(group).map(|(mount, (_, path))| group_and_ancestors(mount, path)).unwrap_or_default()
}

/// The same for cgroup v1, which has one tree per controller or set of controllers.
fn v1_dirs(root: &Path, lines: &[(&str, &str)], controller: &str) -> Vec<PathBuf> {
    let line = lines.iter().find(|(all, _)| all.split(',').any(|one| one == controller));
    let Some((controllers, group)) = line else { return Vec::new() };
    let mount = [root.join(controllers), root.join(controller)].into_iter().find(|it| it.is_dir());
    mount.map(|mount| group_and_ancestors(&mount, group)).unwrap_or_default()
}

/// Returns a group's directory and its ancestors, up to the mount point.
fn group_and_ancestors(mount: &Path, group: &str) -> Vec<PathBuf> {
    let own = mount.join(group.trim_start_matches('/'));
    // Inside a container the host's path does not exist, and the mount point is the process's own
    // group.
    let own = if own.is_dir() { own } else { mount.to_owned() };
    own.ancestors().take_while(|dir| dir.starts_with(mount)).map(Path::to_owned).collect()
}

/// Returns the limits that `parse` finds in `dirs`.
fn limits<T>(dirs: &[PathBuf], parse: impl Fn(&Path) -> Option<T>) -> impl Iterator<Item = T> {
    dirs.iter().filter_map(move |dir| parse(dir))
}

/// Returns the text of the first of the files `names` in the nearest directory that has one.
fn first_file(dirs: &[PathBuf], names: &[&str]) -> Option<String> {
    dirs.iter().find_map(|dir| names.iter().find_map(|name| read_trimmed_file(dir.join(name))))
}

/// Returns how many tasks the group may still start. Both versions use the same files.
fn spare_tasks(dir: &Path) -> Option<Quota<u64>> {
    let Quota::At(limit) = v2_limit(dir, "pids.max")? else { return Some(Quota::Max) };
    let used = read_trimmed_file(dir.join("pids.current")).and_then(|it| it.parse().ok());
    Some(Quota::At(limit.saturating_sub(used.unwrap_or(0))))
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

fn v2_limit(dir: &Path, name: &str) -> Option<Quota<u64>> {
    match read_trimmed_file(dir.join(name))?.as_str() {
        "max" => Some(Quota::Max),
        number => number.parse().ok().map(Quota::At),
    }
}

/// Parses `cpu.max`, which holds the quota and the period in microseconds.
fn v2_cpu_quota(dir: &Path) -> Option<Quota<f64>> {
    match read_trimmed_file(dir.join("cpu.max"))?.split_once(' ')? {
        ("max", _) => Some(Quota::Max),
        (quota, period) => parse_cpu_quota(quota, period),
    }
}

fn v1_memory_limit(dir: &Path) -> Option<Quota<u64>> {
    let own: u64 = read_trimmed_file(dir.join("memory.limit_in_bytes"))?.parse().ok()?;
    // A container cannot see its parents' directories, but their limit shows here.
    let stat = read_trimmed_file(dir.join("memory.stat")).unwrap_or_default();
    let inherited =
        stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok());
    let bytes = own.min(inherited.unwrap_or(own));
    Some(if bytes >= V1_UNLIMITED_MEMORY_THRESHOLD { Quota::Max } else { Quota::At(bytes) })
}

fn v1_cpu_quota(dir: &Path) -> Option<Quota<f64>> {
    let quota = read_trimmed_file(dir.join("cpu.cfs_quota_us"))?;
    if quota.starts_with('-') {
        return Some(Quota::Max);
    }
    parse_cpu_quota(&quota, &read_trimmed_file(dir.join("cpu.cfs_period_us"))?)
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
