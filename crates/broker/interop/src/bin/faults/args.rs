//! The command line, and the canaries that it can select. A canary is a deliberately planted bug
//! that the campaign must catch.

use std::time::SystemTime;

use corelog_interop::program;

use crate::fault::{Fault, SCENARIOS, TRANSIENT};
use crate::partition_model::LOST_BATCH;
use crate::damage_matrix::{self, DamageCase};
use crate::damage_recovery::UNREPAIRED;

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
    ("early-ack", "IsolateAndKillLeader", LOST_BATCH),
    ("local-retention", "MissLongerExpiry", LOST_BATCH),
    ("trusted-damage", "DamageVoter", LOST_BATCH),
    ("no-repair", "RotEverywhere", UNREPAIRED),
];

#[derive(Default)]
pub struct Args {
    pub broker: String,
    pub faults: usize,
    pub seed: u64,
    pub has_disks: bool,
    pub nodes: Option<usize>,
    pub pace: u32,
    /// The kinds of fault to inject, with their weights.
    pub kinds: Vec<(Fault, usize)>,
    pub cases: Vec<DamageCase>,
    pub canary: Option<&'static str>,
    /// The prefix of the violation that the canary must cause. Empty without a canary.
    pub expected_violation: &'static str,
}

impl Args {
    pub fn parse() -> Option<Args> {
        let (mut args, mut numbers) = (Args { pace: 1, ..Args::default() }, Vec::new());
        let mut only = None;
        for word in std::env::args().skip(1) {
            match word.split_once('=') {
                None if word == "--power-cuts" => args.has_disks = true,
                Some(("--nodes", count @ ("3" | "5"))) => args.nodes = count.parse().ok(),
                Some(("--pace", factor)) => args.pace = factor.parse().ok()?,
                Some(("--only", names)) => only = Some(names.to_owned()),
                Some(("--canary", name)) => {
                    let (name, kinds, expected) = CANARIES.into_iter().find(|it| it.0 == name)?;
                    (args.canary, args.expected_violation) = (Some(name), expected);
                    only.get_or_insert(kinds.to_owned());
                }
                _ => numbers.push(word.parse::<u64>().ok()?),
            }
        }
        match only {
            Some(names) => names.split(',').try_for_each(|name| args.select(name))?,
            None => args.kinds = [TRANSIENT, SCENARIOS].concat(),
        }
        if args.cases.is_empty() {
            args.cases = damage_matrix::cases();
        }
        args.kinds.retain(|(fault, _)| args.has_disks || !fault.needs_disks());
        args.faults = numbers.first().map_or(500, |&faults| faults as usize);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        args.seed = numbers.get(1).copied().unwrap_or(now);
        let is_valid = numbers.len() <= 2 && args.faults > 0 && !args.kinds.is_empty();
        is_valid.then(|| Args { broker: program("CORELOG_BROKER"), ..args })
    }

    /// Whether `violations` end the campaign. Without a canary any violation does. With a canary,
    /// only the expected violation does.
    pub fn should_stop_for(&self, violations: &[String]) -> bool {
        violations.iter().any(|what| what.starts_with(self.expected_violation))
    }

    fn select(&mut self, name: &str) -> Option<()> {
        let mut kinds = TRANSIENT.iter().chain(SCENARIOS);
        if name == "transient" {
            self.kinds.extend(TRANSIENT);
        } else if let Some(kind) = kinds.find(|(fault, _)| format!("{fault:?}") == name) {
            self.kinds.push(*kind);
        } else {
            self.cases.push(damage_matrix::cases().into_iter().find(|case| case.to_string() == name)?);
            self.kinds.push((Fault::Damage, 1));
        }
        Some(())
    }
}
