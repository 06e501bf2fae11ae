//! Converts the limits of this process's control groups to JSON for the results.

use corelog::internal::Cgroup;
use serde_json::{Value, json};

use super::kernel_files::limit_json;

pub(super) fn to_json(cgroup: &Cgroup) -> Value {
    json!({
        "version": cgroup.version,
        "memory_bytes": cgroup.memory_bytes.map(limit_json),
        "memory_high_bytes": cgroup.memory_high_bytes.map(limit_json),
        "cpus": cgroup.cpus.map(limit_json),
        "cpuset": cgroup.cpuset,
        "io": cgroup.io,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Limit;

    #[test]
    fn a_cgroup_limit_is_serialised_as_a_number_or_max() {
        let mut cgroup = Cgroup::default();
        (cgroup.memory_bytes, cgroup.memory_high_bytes) = (Some(Limit::At(1000)), Some(Limit::Max));
        let json = to_json(&cgroup);
        assert_eq!(
            (&json["memory_bytes"], &json["memory_high_bytes"]),
            (&json!(1000), &json!("max"))
        );
    }
}
