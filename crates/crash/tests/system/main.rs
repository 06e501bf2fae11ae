//! Runs the campaigns, and engines on faulty disks. Needs root, /dev/fuse and loop devices.

mod events;
mod hostile;
mod kill;
mod mounted_disk;
mod power;
mod rot;

/// Returns the number that precedes the label `what` in a campaign's summary.
fn summary_count(summary: &str, what: &str) -> u64 {
    let before = summary.split_once(what).and_then(|(text, _)| text.split_whitespace().next_back());
    before.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{what}: {summary}"))
}
