//! The command line, and the canaries that it can select. A canary is a deliberately planted bug
//! that the campaign must catch.

use std::time::SystemTime;

use corelog_interop::program_path_from_env;

use crate::damage_matrix::{self, DamageCase};
use crate::damage_recovery::UNREPAIRED_DAMAGE_VIOLATION;
use crate::fault::{Fault, SCENARIO_FAULT_WEIGHTS, TRANSIENT_FAULT_WEIGHTS};
use crate::partition_model::LOST_BATCH_VIOLATION;

pub const USAGE: &str = "\
Usage: faults [OPTIONS] [FAULTS [SEED]], with CORELOG_BROKER as scripts/cluster-faults.sh sets it
  FAULTS        how many faults to make [500]
  SEED          of the first round; each further round has the next one [the time]
  --power-cuts  also power cuts and full disks; needs root
  --nodes=N     3 or 5 [5 if the round's seed is a multiple of 4]
  --pace=N      clients pause N times as long [1]
  --only=A,B    kinds of fault (KillLeader), cases of damage (manifest.lost), or `transient`
  --canary=BUG  succeed only if this planted bug is caught: early-ack, local-retention,
                trusted-damage or no-repair";

/// Each canary's name, the faults that expose it, and the prefix of the violation that it causes.
const CANARIES: [(&str, &str, &str); 4] = [
    ("early-ack", "IsolateAndKillLeader", LOST_BATCH_VIOLATION),
    ("local-retention", "MissLongerExpiry", LOST_BATCH_VIOLATION),
    ("trusted-damage", "DamageVoter", LOST_BATCH_VIOLATION),
    ("no-repair", "RotEverywhere", UNREPAIRED_DAMAGE_VIOLATION),
];

#[derive(Default)]
pub struct Args {
    pub broker_executable: String,
    pub fault_count: usize,
    pub seed: u64,
    pub uses_simulated_disks: bool,
    pub nodes: Option<usize>,
    pub client_think_time_multiplier: u32,
    /// The kinds of fault to inject, with their weights.
    pub weighted_fault_kinds: Vec<(Fault, usize)>,
    pub damage_cases: Vec<DamageCase>,
    pub canary: Option<&'static str>,
    /// The prefix of the violation that the canary must cause. Empty without a canary.
    pub canary_violation_prefix: &'static str,
}

impl Args {
    pub fn parse() -> Option<Args> {
        let mut args = Args { client_think_time_multiplier: 1, ..Args::default() };
        let mut numbers = Vec::new();
        let mut only = None;
        for word in std::env::args().skip(1) {
            match word.split_once('=') {
                None if word == "--power-cuts" => args.uses_simulated_disks = true,
                Some(("--nodes", count @ ("3" | "5"))) => args.nodes = count.parse().ok(),
                Some(("--pace", factor)) => {
                    args.client_think_time_multiplier = factor.parse().ok()?
                }
                Some(("--only", names)) => only = Some(names.to_owned()),
                Some(("--canary", name)) => {
                    let (name, kinds, expected) = CANARIES.into_iter().find(|it| it.0 == name)?;
                    (args.canary, args.canary_violation_prefix) = (Some(name), expected);
                    only.get_or_insert(kinds.to_owned());
                }
                _ => numbers.push(word.parse::<u64>().ok()?),
            }
        }
        match only {
            Some(names) => {
                names.split(',').try_for_each(|name| args.select_faults_by_name(name))?
            }
            None => {
                args.weighted_fault_kinds =
                    [TRANSIENT_FAULT_WEIGHTS, SCENARIO_FAULT_WEIGHTS].concat()
            }
        }
        if args.damage_cases.is_empty() {
            args.damage_cases = damage_matrix::cases();
        }
        args.weighted_fault_kinds
            .retain(|(fault, _)| args.uses_simulated_disks || !fault.needs_simulated_disks());
        args.fault_count = numbers.first().map_or(500, |&faults| faults as usize);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        args.seed = numbers.get(1).copied().unwrap_or(now);
        let is_valid =
            numbers.len() <= 2 && args.fault_count > 0 && !args.weighted_fault_kinds.is_empty();
        is_valid
            .then(|| Args { broker_executable: program_path_from_env("CORELOG_BROKER"), ..args })
    }

    /// Whether `violations` end the campaign. Without a canary any violation does. With a canary,
    /// only the expected violation does.
    pub fn should_stop_for(&self, violations: &[String]) -> bool {
        violations.iter().any(|what| what.starts_with(self.canary_violation_prefix))
    }

    fn select_faults_by_name(&mut self, name: &str) -> Option<()> {
        let mut kinds = TRANSIENT_FAULT_WEIGHTS.iter().chain(SCENARIO_FAULT_WEIGHTS);
        if name == "transient" {
            self.weighted_fault_kinds.extend(TRANSIENT_FAULT_WEIGHTS);
        } else if let Some(kind) = kinds.find(|(fault, _)| format!("{fault:?}") == name) {
            self.weighted_fault_kinds.push(*kind);
        } else {
            self.damage_cases
                .push(damage_matrix::cases().into_iter().find(|case| case.to_string() == name)?);
            self.weighted_fault_kinds.push((Fault::Damage, 1));
        }
        Some(())
    }
}
