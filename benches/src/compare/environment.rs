//! Finds the differences between the environments in which two results were measured.

use serde_json::{Map, Value};

/// Keys that are expected to vary between runs, and are therefore ignored.
const IGNORED_VOLATILE_KEYS: [&str; 6] = [
    "machine.free_bytes",
    "machine.used_percent",
    "machine.huge_pages_free",
    "machine.device.temperature_celsius",
    "machine.mount_source",
    "machine.device.name",
];

/// A machine property or setting that differs between the two sides.
#[derive(Debug, Clone, PartialEq, serde::Serialize, schemars::JsonSchema)]
pub(crate) struct EnvironmentDifference {
    pub(crate) key: String,
    pub(crate) a: Value,
    pub(crate) b: Value,
}

/// Returns the machine properties and settings that differ between the first run of each side. A
/// key that one side lacks counts as null.
pub(super) fn differences(a: &[Value], b: &[Value]) -> Vec<EnvironmentDifference> {
    let (Some(first_a), Some(first_b)) = (a.first(), b.first()) else { return Vec::new() };
    let mut found = Vec::new();
    for area in ["machine", "settings"] {
        collect_differences(area, &first_a[area], &first_b[area], &mut found);
    }
    found.retain(|difference: &EnvironmentDifference| {
        !IGNORED_VOLATILE_KEYS.contains(&difference.key.as_str())
    });
    // Results that predate `--journal` ran without the journal, so null equals false.
    found.retain(|one| one.key != "settings.journal" || one.a == true || one.b == true);
    // Older results do not record whether ext4 has a journal, so null is not a difference.
    // `file_system_note` is ignored because it is derived from `ext4_journal`.
    found.retain(|one| match one.key.as_str() {
        "machine.ext4_journal" => !one.a.is_null() && !one.b.is_null(),
        key => key != "machine.file_system_note",
    });
    found
}

fn collect_differences(key: &str, a: &Value, b: &Value, found: &mut Vec<EnvironmentDifference>) {
    let none = Map::new();
    if a.is_object() || b.is_object() {
        let in_a = a.as_object().unwrap_or(&none);
        let in_b = b.as_object().unwrap_or(&none);
        let only_b = in_b.keys().filter(|key| !in_a.contains_key(*key));
        for name in in_a.keys().chain(only_b) {
            collect_differences(&format!("{key}.{name}"), &a[name], &b[name], found);
        }
        return;
    }
    if a != b {
        found.push(EnvironmentDifference { key: key.to_owned(), a: a.clone(), b: b.clone() });
    }
}
