//! Describes what recovery found and changed when the `losses` command opened the directory itself.
//! This is printed, because the command writes no log.

use corelog::internal::{OpenReport, OpenSummary};
use corelog::stats::OpenDamage;

/// Returns one line for each partition in which recovery found damage or removed data.
pub(super) fn describe(opened: &OpenSummary) -> Vec<String> {
    let mut lines = vec!["No broker is running, so this command runs recovery.".to_owned()];
    for (id, report) in &opened.not_clean {
        let findings = report.as_ref().map(describe_damage_and_repairs).unwrap_or_default();
        if !findings.is_empty() {
            lines.push(format!("Recovery of {id}: {}.", findings.join("; ")));
        }
    }
    lines
}

fn describe_damage_and_repairs(report: &OpenReport) -> Vec<String> {
    let truncated = (report.cut_bytes > 0).then(|| format!("truncated {} bytes", report.cut_bytes));
    let copies = report.altered.iter().chain(&report.quarantined);
    let copies = copies.map(|path| format!("kept removed bytes in {}", path.display()));
    // Other kinds of damage appear in the list of losses.
    let damage = report.damage.iter().filter_map(|damage| match damage {
        OpenDamage::Manifest => Some("its manifest was lost or damaged"),
        OpenDamage::ConsumerOffsets => Some("its consumer offsets were lost or damaged"),
        OpenDamage::RemoteManifestCopy => Some("its copy of the bucket's manifest was damaged"),
        _ => None,
    });
    truncated.into_iter().chain(copies).chain(damage.map(str::to_owned)).collect()
}
