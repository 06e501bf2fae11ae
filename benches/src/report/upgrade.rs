//! Converts results of schema 1, which releases up to 0.1.6 wrote, to the keys that `compare` and
//! `report` read. In schema 1, the main rates of appends omit the final sync.
//!
//! The input is untrusted, so only a value that is known to be an object is assigned to.

use serde_json::{Value, json};

use super::summary::{ratio_key, ratio_to_baseline};
use crate::stats::median;

pub(crate) fn upgrade_run(mut run: Value) -> Value {
    if run["schema"] != 1 {
        return run;
    }
    let names = run["phases"].as_array().cloned().unwrap_or_default();
    let mut names = Vec::from_iter(names.iter().filter_map(Value::as_str));
    names.sort_unstable();
    names.dedup();
    for name in names {
        let Some(phase) = run.get_mut(name).filter(|phase| phase.is_object()) else { continue };
        phase["ceiling"] = phase["figure"]["ceiling"].clone();
        phase["matched_mb_per_s"] = phase["matched"]["mb_per_s"].clone();
        if phase["loop"] == "closed" {
            phase["service_latency_us"] = Value::Null;
        }
        if name == "append" {
            upgrade_appends(&mut run);
        }
        let ratio = ratio_to_baseline(&run[name], &run[name]);
        set_member(&mut run, "ratio", ratio_key(name), json!(ratio));
    }
    remove_default_settings(&mut run);
    run
}

fn upgrade_appends(run: &mut Value) {
    let append = &mut run["append"];
    let synced = append["with_sync"].take();
    include_final_sync(append, synced["mb_per_s"].clone(), synced["ceiling_mb_per_s"].clone());
    let rounds = append["rounds"].as_array_mut().into_iter().flatten();
    for round in rounds.filter(|round| round.is_object()) {
        let rate = round["with_sync_mb_per_s"].take();
        let ceiling = round["ceiling_with_sync_mb_per_s"].take();
        include_final_sync(round, rate, ceiling);
    }
    // Rounds can differ in their messages per byte, so a scaled median need not be the median.
    for key in ["messages_per_s", "operations_per_s"] {
        let rounds = append["rounds"].as_array().into_iter().flatten();
        if let Some(rate) = median(&Vec::from_iter(rounds.filter_map(|round| round[key].as_f64())))
        {
            append[key] = rate.into();
        }
    }
    set_member(run, "ceiling", "write_mb_per_s", synced["ceiling_mb_per_s"].clone());
    set_member(run, "ratio_interval_95", "append", synced["ratio_interval_95"].clone());
}

/// Makes the given pair the main one of a phase or round. It is null in the oldest results.
fn include_final_sync(measured: &mut Value, mb_per_s: Value, ceiling: Value) {
    let factor = mb_per_s.as_f64().zip(measured["mb_per_s"].as_f64()).map(|(new, old)| new / old);
    for key in ["messages_per_s", "operations_per_s"] {
        measured[key] =
            json!(measured[key].as_f64().zip(factor).map(|(rate, factor)| rate * factor));
    }
    measured["burst"] = json!({"mb_per_s": measured["mb_per_s"], "ceiling": measured["ceiling"]});
    measured["mb_per_s"] = mb_per_s;
    measured["ceiling"] = ceiling;
}

fn set_member(run: &mut Value, object: &str, key: &str, value: Value) {
    if let Some(Value::Object(members)) = run.get_mut(object) {
        members.insert(key.to_owned(), value);
    }
}

/// Removes the settings that only schema 1 has, if their values are what every run uses. They
/// would count as a difference between the environments.
fn remove_default_settings(run: &mut Value) {
    let defaults = json!({
        "skew": 0.0,
        "arrivals": "even",
        "burst": 1,
        "user_headers": 0,
        "entropy_percent": 100,
        "enforce_fsync": false,
        "preallocate_segments": false,
        "verify_reads": true,
        "poll_bytes": 2 << 20,
        "warm_up_s": 0.0,
    });
    if let Some(Value::Object(settings)) = run.get_mut("settings") {
        settings.retain(|key, value| defaults.get(key) != Some(value));
    }
}

/// Upgrades an element of the result of `run scale` or `run sweep`. The oldest have no schema.
pub(crate) fn upgrade_series_point(point: &mut Value) {
    if point["schema"].as_u64() <= Some(1) && point["append"].is_object() {
        let mut burst = point["append"].take();
        let mut synced = burst["with_sync"].take().as_object().cloned().unwrap_or_default();
        synced.insert("burst".to_owned(), burst);
        point["append"] = synced.into();
    }
}
