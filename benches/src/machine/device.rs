//! The block device under a file system, as described by sysfs.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, stat};
use schemars::JsonSchema;
use serde::Serialize;

use super::kernel_files::{parse_bracketed_option, read_number, read_trimmed};

/// Sysfs reports device sizes in 512-byte units, regardless of the device's sector size.
const SECTOR_BYTES: u64 = 512;

/// A block device. All fields are `None` if the file system has no device, such as tmpfs or NFS.
#[derive(Debug, Clone, Default, PartialEq, Serialize, JsonSchema)]
pub(crate) struct Device {
    pub(crate) name: Option<String>,
    pub(crate) model: Option<String>,
    pub(crate) firmware: Option<String>,
    pub(crate) size_bytes: Option<u64>,
    pub(crate) scheduler: Option<String>,
    /// `write back` or `write through`.
    pub(crate) write_cache: Option<String>,
    #[serde(rename = "fua")]
    pub(crate) fua_support_flag: Option<u64>,
    #[serde(rename = "rotational")]
    pub(crate) rotational_flag: Option<u64>,
    pub(crate) logical_block_bytes: Option<u64>,
    pub(crate) physical_block_bytes: Option<u64>,
    #[serde(rename = "requests")]
    pub(crate) queue_depth: Option<u64>,
    pub(crate) request_bytes_max: Option<u64>,
    pub(crate) read_ahead_bytes: Option<u64>,
    #[serde(rename = "discard")]
    pub(crate) supports_discard: Option<bool>,
    /// The largest write that is atomic across a power loss.
    pub(crate) atomic_write_bytes_max: Option<u64>,
    /// The devices below this one, such as the members of a RAID or the disk under an encrypted
    /// volume.
    #[serde(rename = "stands_on")]
    pub(crate) underlying_devices: Option<Vec<String>>,
    pub(crate) temperature_celsius: Option<f64>,
}

/// Returns the sysfs directory of the whole disk that holds `dir`, or `None` for in-memory and
/// network file systems.
pub(crate) fn sysfs_device_dir(dir: &Path) -> Option<PathBuf> {
    let stat = rustix::fs::statx(
        CWD,
        dir,
        rustix::fs::AtFlags::empty(),
        rustix::fs::StatxFlags::BASIC_STATS,
    )
    .ok()?;
    let number = (stat.stx_dev_major, stat.stx_dev_minor);
    whole_disk_sysfs_dir(number).or_else(|| {
        // btrfs and overlayfs report anonymous device numbers, so use the mount's source device
        // instead.
        let source = super::Mount::find_for_dir(dir)?.source;
        let device = source.starts_with("/dev/").then(|| device_major_minor(&source)).flatten()?;
        whole_disk_sysfs_dir(device)
    })
}

fn device_major_minor(path: &str) -> Option<(u32, u32)> {
    let number = stat(path).ok()?.st_rdev;
    Some((rustix::fs::major(number), rustix::fs::minor(number)))
}

/// Returns the sysfs directory of the device with this major and minor `number`. For a disk
/// partition, returns the directory of the whole disk, which holds the queue settings and I/O
/// counters.
fn whole_disk_sysfs_dir(number: (u32, u32)) -> Option<PathBuf> {
    let own = fs::canonicalize(format!("/sys/dev/block/{}:{}", number.0, number.1)).ok()?;
    let is_partition = own.join("partition").exists();
    if is_partition { own.parent().map(Path::to_owned) } else { Some(own) }
}

impl Device {
    /// Reads the directory of a disk in sysfs.
    pub(super) fn from_sysfs(disk: &Path) -> Device {
        let queue = |name: &str| disk.join("queue").join(name);
        let number = |name: &str| read_number(queue(name));
        let kib = |name: &str| number(name)?.checked_mul(1024);
        Device {
            name: disk.file_name().and_then(|name| Some(name.to_str()?.to_owned())),
            model: read_trimmed(disk.join("device/model")).map(|model| model.trim().to_owned()),
            firmware: read_trimmed(disk.join("device/firmware_rev"))
                .or_else(|| read_trimmed(disk.join("device/rev")))
                .map(|revision| revision.trim().to_owned()),
            size_bytes: read_number(disk.join("size"))
                .and_then(|sectors| sectors.checked_mul(SECTOR_BYTES)),
            scheduler: read_trimmed(queue("scheduler"))
                .map(|text| parse_bracketed_option(&text).unwrap_or(text)),
            write_cache: read_trimmed(queue("write_cache")),
            fua_support_flag: number("fua"),
            rotational_flag: number("rotational"),
            logical_block_bytes: number("logical_block_size"),
            physical_block_bytes: number("physical_block_size"),
            queue_depth: number("nr_requests"),
            request_bytes_max: kib("max_sectors_kb"),
            read_ahead_bytes: kib("read_ahead_kb"),
            supports_discard: number("discard_max_bytes").map(|bytes| bytes > 0),
            atomic_write_bytes_max: number("atomic_write_unit_max_bytes"),
            underlying_devices: underlying_devices(&disk.join("slaves")),
            temperature_celsius: read_temperature_celsius(disk),
        }
    }
}

fn underlying_devices(slaves: &Path) -> Option<Vec<String>> {
    let entries = fs::read_dir(slaves).ok()?;
    let mut names: Vec<String> =
        entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect();
    names.sort();
    Some(names)
}

/// Reads the drive's first temperature sensor. NVMe drives have one, as do SATA drives with the
/// `drivetemp` module.
fn read_temperature_celsius(disk: &Path) -> Option<f64> {
    let sensors = ["device", "device/hwmon"].map(|dir| disk.join(dir));
    let found = sensors.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten();
    found.filter_map(Result::ok).find_map(|entry| {
        let name = entry.file_name();
        name.to_str()?.starts_with("hwmon").then_some(())?;
        Some(read_number(entry.path().join("temp1_input"))? as f64 / 1000.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_properties_are_read_from_sysfs() {
        let dir = crate::work_dir::tests::test_dir("machine-device");
        let disk = dir.path().join("nvme9n1");
        for (file, text) in [
            ("device/model", "Disk of tests   \n"),
            ("device/firmware_rev", "7.1 \n"),
            ("device/hwmon3/temp1_input", "41850\n"),
            ("size", "2000\n"),
            ("queue/scheduler", "[none] mq-deadline kyber\n"),
            ("queue/write_cache", "write back\n"),
            ("queue/fua", "1\n"),
            ("queue/max_sectors_kb", "128\n"),
            ("queue/discard_max_bytes", "0\n"),
            ("queue/nr_requests", "many\n"),
            ("slaves/sdb/x", ""),
            ("slaves/sda/x", ""),
        ] {
            let path = disk.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let expected = Device {
            name: Some("nvme9n1".into()),
            model: Some("Disk of tests".into()),
            firmware: Some("7.1".into()),
            size_bytes: Some(1_024_000),
            scheduler: Some("none".into()),
            write_cache: Some("write back".into()),
            fua_support_flag: Some(1),
            request_bytes_max: Some(131_072),
            supports_discard: Some(false),
            underlying_devices: Some(vec!["sda".into(), "sdb".into()]),
            temperature_celsius: Some(41.85),
            ..Device::default()
        };
        assert_eq!(Device::from_sysfs(&disk), expected);
        fs::remove_dir_all(disk).unwrap();
        let unknown = Device { name: Some("gone".into()), ..Device::default() };
        assert_eq!(Device::from_sysfs(&dir.path().join("gone")), unknown);
    }
}
