//! Waits for a damaged node to repair itself, or follows the remedy that it names.

use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::{Duration, Instant};

use corelog_interop::wait_for;

use crate::disk::run;
use crate::rig::{Condition, Rig};

/// Begins the report of damage that stays although another node has a sound copy.
pub const UNREPAIRED: &str = "damage was not repaired";
/// Such a node serves, but keeps deleted objects. Its warning names `tier confirm`.
const UNCONFIRMED: &str = "the node may be a copy";

/// How long a node runs before its advice is followed.
const REACTION: Duration = Duration::from_secs(4);
const REPAIR_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    Replace,
    /// Runs the broker with this flag.
    Run(&'static str),
    AcceptLoss,
}

/// The phrases that name remedies, in order of preference.
const PHRASES: &[(&str, Remedy)] = &[
    (UNCONFIRMED, Remedy::Run("--tier-confirm")),
    ("replace it in the cluster", Remedy::Replace),
    ("cluster replace", Remedy::Replace),
    ("replace the node", Remedy::Replace),
    ("in no cluster", Remedy::Replace),
    ("corelog-broker rebuild-catalog", Remedy::Run("--rebuild-catalog")),
    ("tier claim", Remedy::Run("--tier-claim")),
    ("tier take-over", Remedy::Run("--take-over")),
    ("corelog-broker losses", Remedy::AcceptLoss),
    ("tier confirm", Remedy::Run("--tier-confirm")),
];

/// Returns when `node` is ready and passes a scrub.
pub fn recover(rig: &mut Rig, node: usize, is_self_healing: bool) -> Result<(), String> {
    let (mut since, mut followed, mut refusal) = (Instant::now(), Vec::new(), String::new());
    while let Err(symptom) = examine(rig, node) {
        let process = &rig.cluster.nodes[node];
        let advice = format!("{symptom}\n{refusal}\n{}", process.output());
        let waited = if process.pid().is_some() { since.elapsed() } else { Duration::MAX };
        let named = PHRASES.iter().find(|it| advice.contains(it.0) && !followed.contains(&it.1));
        let has_settled = waited > REACTION && !symptom.contains("the node is recovering");
        match named.filter(|_| !is_self_healing && has_settled) {
            Some(&(_, remedy)) => {
                rig.note(&format!("  node {node}: {remedy:?}, after {symptom:?}"));
                rig.shared.count(&format!("remedies: {remedy:?}"), 1);
                refusal = follow(rig, node, remedy)?;
                refusal.lines().for_each(|line| rig.note(&format!("  {line}")));
                followed.push(remedy);
                since = Instant::now();
            }
            None if waited > REPAIR_MAX => {
                return Err(format!("{UNREPAIRED} on node {node} after {followed:?}: {symptom}"));
            }
            None => sleep(Duration::from_millis(100) + waited / 8),
        }
    }
    rig.note(&format!("  node {node}: sound"));
    rig.cluster.ready().map(drop)
}

fn examine(rig: &mut Rig, node: usize) -> Result<(), String> {
    let process = &mut rig.cluster.nodes[node];
    process.listening()?;
    if process.role().is_none() {
        return Err(format!("/ready says {:?}", process.readiness()));
    }
    if rig.buckets[node].is_some() {
        // A catalog that changes faster than it is uploaded is never current.
        rig.shared.is_churn_paused.store(true, Relaxed);
        let metrics = wait_for("a current catalog", REACTION, || {
            process.get("/metrics").filter(|it| it.contains("\ncorelog_tier_catalog_current 1"))
        });
        rig.shared.is_churn_paused.store(false, Relaxed);
        let metrics = metrics.map_err(|_| "the bucket's catalog is not current")?;
        if metrics.contains("\ncorelog_tier_unconfirmed 1") {
            return Err(UNCONFIRMED.to_owned());
        }
    }
    run(rig.command(node).arg("--scrub")).map(drop)
}

/// Restarts the node with the remedy applied. Returns the error of a command that refuses.
fn follow(rig: &mut Rig, node: usize, remedy: Remedy) -> Result<String, String> {
    let mut command = rig.command(node);
    let outcome = match remedy {
        Remedy::Replace => return rig.replace(node, true).map(|()| String::new()),
        Remedy::Run(flag) => rig.halt(&[node], Condition::Dead).map(|()| run(command.arg(flag)))?,
        // A member must run, to try its peers' copies.
        Remedy::AcceptLoss => run(command.args(["--losses", "--accept", "all", "--yes"])),
    };
    rig.halt(&[node], Condition::Dead)?;
    rig.revive(node, true).map(|()| outcome.err().unwrap_or_default())
}
