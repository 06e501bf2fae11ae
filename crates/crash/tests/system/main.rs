//! Runs the campaigns, and engines on faulty disks. Needs root, /dev/fuse and loop devices.

mod events;
mod hostile;
mod kill;
mod mounted_disk;
mod power;
mod rot;

/// Returns the number that precedes the label `label` in a campaign's summary.
fn parse_summary_count(summary: &str, label: &str) -> u64 {
    let before =
        summary.split_once(label).and_then(|(text, _)| text.split_whitespace().next_back());
    before.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{label}: {summary}"))
}
