//! Waits for a damaged node to repair itself, or applies the remedy that its error messages
//! recommend.

use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::disk::run_command;
use corelog_interop::wait_for;

use crate::harness::{Harness, ProcessState};

/// The prefix of a violation that reports unrepaired damage although another node has an intact
/// copy.
pub const UNREPAIRED_DAMAGE_VIOLATION: &str = "damage was not repaired";
/// The symptom of a tiered node whose data directory may be a copy and has not been confirmed. Such
/// a node serves, but writes nothing to its bucket. Its warning recommends `tier confirm`.
const DATA_DIR_MAY_BE_COPY_MESSAGE: &str = "the node may be a copy";

/// How long a node runs before the remedy that it recommends is applied.
const DELAY_BEFORE_REMEDY: Duration = Duration::from_secs(4);
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    Replace,
    /// Runs the broker with this flag.
    Run(&'static str),
    AcceptLoss,
}

/// The phrases in a node's output that recommend a remedy, in order of preference.
const REMEDY_BY_OUTPUT_PHRASE: &[(&str, Remedy)] = &[
    (DATA_DIR_MAY_BE_COPY_MESSAGE, Remedy::Run("tier confirm")),
    ("replace it in the cluster", Remedy::Replace),
    ("cluster replace", Remedy::Replace),
    ("replace the node", Remedy::Replace),
    ("in no cluster", Remedy::Replace),
    ("corelog-broker rebuild-catalog", Remedy::Run("rebuild-catalog")),
    ("tier claim", Remedy::Run("tier claim")),
    ("tier take-over", Remedy::Run("tier take-over")),
    ("corelog-broker losses", Remedy::AcceptLoss),
    ("tier confirm", Remedy::Run("tier confirm")),
];

/// Waits until `node` is ready and passes a scrub. Applies the remedies that it recommends, unless
/// `is_self_healing` is set.
pub fn recover_damaged_node(
    harness: &mut Harness,
    node: usize,
    is_self_healing: bool,
) -> Result<(), String> {
    let mut since = Instant::now();
    let mut applied = Vec::new();
    let mut refusal = String::new();
    while let Err(symptom) = check_health(harness, node) {
        let process = &harness.cluster.nodes[node];
        let advice = format!("{symptom}\n{refusal}\n{}", process.output());
        let waited = if process.pid().is_some() { since.elapsed() } else { Duration::MAX };
        let named = REMEDY_BY_OUTPUT_PHRASE
            .iter()
            .find(|it| advice.contains(it.0) && !applied.contains(&it.1));
        let has_settled =
            waited > DELAY_BEFORE_REMEDY && !symptom.contains("the node is recovering");
        match named.filter(|_| !is_self_healing && has_settled) {
            Some(&(_, remedy)) => {
                harness
                    .append_to_fault_log(&format!("  node {node}: {remedy:?}, after {symptom:?}"));
                harness.round_state.add_to_counter(&format!("remedies: {remedy:?}"), 1);
                refusal = apply_remedy(harness, node, remedy)?;
                refusal.lines().for_each(|line| harness.append_to_fault_log(&format!("  {line}")));
                applied.push(remedy);
                since = Instant::now();
            }
            None if waited > REPAIR_TIMEOUT => {
                return Err(format!(
                    "{UNREPAIRED_DAMAGE_VIOLATION} on node {node} after {applied:?}: {symptom}"
                ));
            }
            None => sleep(Duration::from_millis(100) + waited / 8),
        }
    }
    harness.append_to_fault_log(&format!("  node {node}: sound"));
    harness.cluster.await_ready_leader().map(drop)
}

fn check_health(harness: &mut Harness, node: usize) -> Result<(), String> {
    let process = &mut harness.cluster.nodes[node];
    process.await_listening()?;
    if process.role_if_ready().is_none() {
        return Err(format!("/ready says {:?}", process.ready_endpoint_body()));
    }
    if harness.buckets[node].is_some() {
        // Pause the creation and deletion of topics and users. Otherwise the catalog could change
        // faster than it is uploaded, and the bucket's copy would never be current.
        harness.round_state.is_catalog_churn_paused.store(true, Relaxed);
        let metrics = wait_for("a current catalog", DELAY_BEFORE_REMEDY, || {
            process.http_get("/metrics").filter(|it| {
                it.contains("\ncorelog_tier_catalog_current 1")
                    || it.contains("\ncorelog_tier_unconfirmed 1")
            })
        });
        harness.round_state.is_catalog_churn_paused.store(false, Relaxed);
        let metrics = metrics.map_err(|_| "the bucket's catalog is not current")?;
        if metrics.contains("\ncorelog_tier_unconfirmed 1") {
            return Err(DATA_DIR_MAY_BE_COPY_MESSAGE.to_owned());
        }
    }
    run_command(harness.broker_command(node).arg("scrub")).map(drop)
}

/// Applies the remedy and restarts the node. Returns the error output if the remedy's command
/// fails.
fn apply_remedy(harness: &mut Harness, node: usize, remedy: Remedy) -> Result<String, String> {
    let mut command = harness.broker_command(node);
    let outcome = match remedy {
        Remedy::Replace => {
            return harness.wipe_and_replace_node(node, true).map(|()| String::new());
        }
        Remedy::Run(words) => harness
            .halt_nodes_and_wait(&[node], ProcessState::Dead)
            .map(|()| run_command(command.args(words.split(' '))))?,
        // The node must be running, so that it can try its peers' copies.
        Remedy::AcceptLoss => run_command(command.args(["losses", "--accept", "all", "--yes"])),
    };
    harness.halt_nodes_and_wait(&[node], ProcessState::Dead)?;
    harness.resume_or_restart(node, true).map(|()| outcome.err().unwrap_or_default())
}
