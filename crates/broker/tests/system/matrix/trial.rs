//! Checks one damaged node. It applies the recommended remedies, waits for delayed deletions in the
//! bucket, evicts all segments, and restores a new node from the bucket. It panics at the first
//! check that fails.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use corelog_testkit::wait::within;

use super::case::{Case, Damage, Mode, path_of};
use super::ledger::{Ledger, Messages, describe};
use super::node::{Broker, EVICT, JOURNAL, Node, SEAL};
use super::remedy::Remedy;
use super::snapshot::{Snapshot, segments};
use super::specimen::{OFFSET, OLD_OFFSET, SPARE, SUBJECT, Specimen, published_end};
use crate::client::Client;

const GRACE: &str = "--tier-delete-after 100ms";
/// How long a damaged broker runs before the remedy that it recommends is applied. This is many
/// times the `--tier-delete-after` delay, so that any wrong deletion of objects has time to happen.
const REMEDY_DELAY: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(25);
const REMEDIES_MAX: usize = 8;

/// Damage to these targets may need an operator's decision even if it is the only damage and no
/// message is lost.
const NEEDS_OPERATOR: &[&str] =
    &["catalog", "owner", "origin", "password", "journal", "bucket-lock", "bucket-catalog"];
const MOUNTABLE_TARGETS: &[&str] = &["streams", "partition", "journal", "bucket"];

pub(crate) struct Trial<'a> {
    node: Node,
    case: &'a Case,
    specimen: &'a Specimen,
    ledger: Ledger,
    /// The messages that have an intact copy, and so must be served.
    required: Messages,
    lost: Messages,
    /// Messages that the operator chose not to serve. Their copies must remain.
    set_aside: Messages,
    has_appended: bool,
    /// The remedy to follow first instead of the preferred one.
    alternative: Option<Remedy>,
    pub(crate) applied_remedies: Vec<Remedy>,
    /// The other remedies that were recommended together with the first one applied.
    pub(crate) alternatives: Vec<Remedy>,
}

/// Why a node is not healthy.
struct Problem {
    symptom: String,
    output: String,
    /// What the documentation advises for the symptom.
    documented: &'static [Remedy],
}

impl From<String> for Problem {
    fn from(symptom: String) -> Problem {
        Problem { symptom, output: String::new(), documented: &[] }
    }
}

impl Problem {
    fn advice(&self) -> String {
        format!("{}\n{}", self.symptom, self.output)
    }
}

impl<'a> Trial<'a> {
    pub(crate) fn new(
        mut node: Node,
        case: &'a Case,
        specimen: &'a Specimen,
        damaged: &Snapshot,
        alternative: Option<Remedy>,
    ) -> Self {
        node.flags.push(GRACE);
        node.flags.extend((case.mode == Mode::Journal).then_some(JOURNAL));
        let ledger = specimen.ledger.clone();
        let required = ledger.messages_in(damaged);
        let lost = &ledger.all() - &required;
        node.note(&format!("{case}; without a sound copy: {}", describe(&lost)));
        let (has_appended, applied_remedies, alternatives) = Default::default();
        Trial {
            node,
            case,
            specimen,
            ledger,
            required,
            lost,
            set_aside: Messages::new(),
            has_appended,
            alternative,
            applied_remedies,
            alternatives,
        }
    }

    pub(crate) fn run(&mut self) {
        let (broker, mut client) = self.recover();
        // The scrub fails if it finds damage. The resulting state is checked below.
        let scrubbed = self.node.run("--scrub");
        assert!(scrubbed.is_ok() || !self.case.faults.is_empty(), "a healthy node fails a scrub");
        self.check_reports();
        self.check_users(&broker);
        self.check_offset(&mut client);
        self.pass_grace_period(&mut client);
        self.check_served("after the grace period", &mut client);
        assert!(broker.stop().is_ok(), "the recovered broker does not stop cleanly");
        if self.lost.is_empty() {
            self.node.dump("verify", &self.node.data).expect("the disk is not repaired");
        }
        self.check_copies();
        self.upload_and_evict();
        self.check_restore();
    }

    /// Follows remedies until the broker is healthy.
    fn recover(&mut self) -> (Broker, Client) {
        let flags: &[&str] = if self.case.mode == Mode::Evicting { &[EVICT] } else { &[] };
        loop {
            let mut problem = match self.node.start(flags) {
                Ok(broker) => match self.await_health_or_remedy(&broker) {
                    Ok(client) => return (broker, client),
                    Err(problem) => {
                        // A damaged node may also report its damage when it stops.
                        let _ = broker.stop();
                        self.node.note(&problem.symptom);
                        problem
                    }
                },
                Err(output) => {
                    let verified = self.node.dump("verify", &self.node.data);
                    assert!(verified.is_err(), "verify passes, but the broker refuses: {output}");
                    format!("no start: {output}").into()
                }
            };
            self.check_copies();
            assert!(!self.must_heal_itself(), "not repaired automatically: {}", problem.symptom);
            while let Err(output) = self.apply_remedy(&problem) {
                problem = format!("the remedy failed: {output}").into();
            }
        }
    }

    /// Waits until the broker is healthy, names a remedy, or times out.
    fn await_health_or_remedy(&mut self, broker: &Broker) -> Result<Client, Problem> {
        let mut client = self.log_in(broker);
        let began = Instant::now();
        let mut observe = || {
            let Err(mut problem) = self.probe(broker, client.as_mut()) else {
                return (false, Ok(()));
            };
            problem.output = broker.process.log();
            let is_new = |remedy: &Remedy| {
                *remedy != Remedy::Remount && !self.applied_remedies.contains(remedy)
            };
            (!self.must_heal_itself() && self.remedies(&problem).iter().any(is_new), Err(problem))
        };
        let mut settle = || {
            let seen =
                within(TIMEOUT, &mut observe, |(can_act, health)| *can_act || health.is_ok());
            seen.unwrap_or_else(|last| last)
        };
        let (can_act, mut health) = settle();
        if can_act {
            wait_for_side_effects(began);
            health = settle().1;
        }
        health.map(|()| client.unwrap())
    }

    fn probe(&mut self, broker: &Broker, client: Option<&mut Client>) -> Result<(), Problem> {
        let Some(client) = client else {
            broker.ready()?;
            let symptom = "root cannot log in".to_owned();
            return Err(Problem { documented: &[Remedy::SetPassword], ..symptom.into() });
        };
        let reading = self.ledger.read(client, &self.required);
        broker.ready()?;
        if !reading.missing.is_empty() {
            let symptom = format!("not served: {}", describe(&reading.missing));
            let is_corrupt = broker.process.log().contains("corelog::damage");
            let documented: &[Remedy] = if is_corrupt { &[Remedy::Repair] } else { &[] };
            return Err(Problem { documented, ..symptom.into() });
        }
        if broker.process.log().contains("tier_unconfirmed") {
            return Err("the directory is not confirmed".to_owned().into());
        }
        let last = self.required.iter().rfind(|(log, _)| *log == SUBJECT);
        if let Some(&(_, last)) = last.filter(|_| !self.has_appended) {
            let sent = self.ledger.append(client, SUBJECT);
            let offset = sent.map_err(|status| format!("a send gets status {status}"))?;
            assert!(offset > last, "offset {offset} is assigned again");
            self.required.insert((SUBJECT, offset));
            self.has_appended = true;
            return self.probe(broker, Some(client));
        }
        if !reading.blocking.is_empty() {
            let symptom = format!("consumers are stuck at {}", describe(&reading.blocking));
            let documented = &[Remedy::AcceptLoss];
            return Err(Problem { documented, ..symptom.into() });
        }
        Ok(())
    }

    /// Returns the applicable remedies, beginning with those that have not been applied yet.
    fn remedies(&self, problem: &Problem) -> Vec<Remedy> {
        let mut remedies = Remedy::named_in(&problem.advice());
        remedies.retain(|remedy| !problem.documented.contains(remedy));
        remedies.extend(problem.documented);
        let uses =
            |remedy: &Remedy| self.applied_remedies.iter().filter(|it| *it == remedy).count();
        remedies.retain(|remedy| match remedy {
            Remedy::Remount => self.unmounted_path().is_some(),
            // Accepting a loss may be needed once for each fault that destroys a journal or a
            // directory, and once more for the messages that then turn out to be missing.
            Remedy::AcceptLoss => uses(remedy) <= self.case.faults.len(),
            Remedy::Restore => uses(remedy) == 0,
            _ => uses(remedy) < self.case.faults.len(),
        });
        remedies.sort_by_key(|remedy| (*remedy == Remedy::Restore, uses(remedy)));
        remedies
    }

    fn apply_remedy(&mut self, problem: &Problem) -> Result<(), String> {
        let mut offered = self.remedies(problem);
        let alternative = self.alternative.take().filter(|remedy| offered.contains(remedy));
        // A lost volume may never return, so remounting must not be the only remedy.
        let preferred = offered.iter().copied().find(|remedy| *remedy != Remedy::Remount);
        let remedy =
            alternative.or(preferred).filter(|_| self.applied_remedies.len() < REMEDIES_MAX);
        let remedy = remedy.unwrap_or_else(|| panic!("no remedy: {}", problem.symptom));
        if self.applied_remedies.is_empty() {
            offered.retain(|other| *other != remedy);
            self.alternatives = offered;
        }
        self.applied_remedies.push(remedy);
        let path = self.unmounted_path();
        let unmounted = path.as_deref().map(|path| (path, self.specimen.files.subtree(path)));
        remedy.apply(&mut self.node, unmounted)?;
        // If the local files were rolled back and an evicted segment's object is damaged, the
        // broker cannot check that the local log matches the bucket's. The operator must then
        // choose which of the two to keep.
        let must_choose = remedy == Remedy::KeepLocal
            && matches!(self.case.faults[..], [local, object]
                if local.damage == Damage::Older && object.target == "bucket-evicted-log");
        match alternative.or(must_choose.then_some(remedy)) {
            // An operator who chooses a restore accepts the loss of messages that were not
            // uploaded.
            Some(Remedy::Restore) => {
                let uploaded = self.ledger.messages_in(&Snapshot::take(&self.node.bucket()));
                self.abandon(&self.required - &uploaded);
            }
            // An operator who keeps the local logs abandons the bucket's messages beyond their
            // ends.
            Some(Remedy::KeepLocal) => {
                let local = self.ledger.messages_in(&Snapshot::take(&self.node.data));
                let beyond = self.required.iter().copied().filter(|&(log, offset)| {
                    local.range((log, offset)..(log, u64::MAX)).next().is_none()
                        && segments(&self.node.partition(log)).iter().all(|base| *base <= offset)
                });
                let beyond: super::ledger::Messages = beyond.collect();
                let kept = self.ledger.messages_in(&Snapshot::take(&self.node.bucket()));
                assert!(!must_choose || beyond.is_subset(&kept), "the other history was not kept");
                self.abandon(beyond);
            }
            Some(Remedy::Remount) => {
                self.required.extend(self.ledger.messages_in(&Snapshot::take(&self.node.root)));
                self.lost = &self.lost - &self.required;
            }
            _ => {}
        }
        // These remedies may give partitions new ids, but only if the bucket's catalog was damaged.
        if matches!(remedy, Remedy::TakeOver | Remedy::KeepLocal | Remedy::Restore)
            && self.damage_to("bucket-catalog").is_some()
        {
            for (from, to) in self.specimen.moved_logs(&self.node) {
                self.ledger.rename(from, to, &mut self.required);
            }
        }
        Ok(())
    }

    fn abandon(&mut self, messages: Messages) {
        self.required = &self.required - &messages;
        self.set_aside = &(&messages & &self.specimen.ledger.all()) - &self.lost;
    }

    fn unmounted_path(&self) -> Option<PathBuf> {
        let mut lost = self.case.faults.iter().filter(|fault| fault.damage == Damage::Lost);
        Some(lost.find(|fault| MOUNTABLE_TARGETS.contains(&fault.target))?.path(self.specimen))
    }

    fn must_heal_itself(&self) -> bool {
        let faults = &self.case.faults;
        // Damage to the whole data directory includes the `catalog` and `owner` targets, which need
        // an operator.
        let needs_operator = |target| target == "data" || NEEDS_OPERATOR.contains(&target);
        self.lost.is_empty() && faults.iter().all(|fault| !needs_operator(fault.target))
    }

    /// The damage to a target or to a directory above it.
    fn damage_to(&self, target: &str) -> Option<Damage> {
        let path = path_of(target, self.specimen);
        let mut faults = self.case.faults.iter();
        Some(faults.rfind(|fault| path.starts_with(fault.path(self.specimen)))?.damage)
    }

    fn log_in(&self, broker: &Broker) -> Option<Client> {
        let by_token = || broker.log_in(&[&self.specimen.root_token]);
        self.damage_to("password").is_none().then(by_token).flatten().or_else(|| broker.root())
    }

    fn check_copies(&self) {
        let files = Snapshot::take(&self.node.root);
        let mut destroyed = &self.required - &self.ledger.messages_in(&files);
        if !self.set_aside.is_empty() {
            destroyed.extend(&self.set_aside - &self.specimen.ledger.messages_in(&files));
        }
        assert!(destroyed.is_empty(), "the last sound copy is destroyed: {}", describe(&destroyed));
    }

    fn check_served(&self, when: &str, client: &mut Client) {
        eventually(&format!("not served {when}"), || {
            let reading = self.ledger.read(client, &self.required);
            let failed = &reading.missing | &reading.blocking;
            if failed.is_empty() { Ok(()) } else { Err(describe(&failed)) }
        });
    }

    /// Checks that a loss is reported, and that a healthy node reports nothing.
    fn check_reports(&self) {
        let is_reported = || {
            let transcript = fs::read_to_string(self.node.transcript()).unwrap();
            [" ERROR ", "WARN corelog::damage"].iter().any(|it| transcript.contains(it))
        };
        assert!(!is_reported() || !self.case.faults.is_empty(), "a healthy node reports damage");
        let unreported = &self.lost & &self.traceable_messages();
        eventually("a loss is not reported", || {
            let holds = unreported.is_empty() || is_reported() || !self.applied_remedies.is_empty();
            if holds { Ok(()) } else { Err(describe(&unreported)) }
        });
    }

    /// Returns the messages whose existence is still recorded somewhere. Without such a record, the
    /// node is indistinguishable from one that never received them.
    fn traceable_messages(&self) -> Messages {
        let held_by = |path| self.specimen.ledger.messages_in(&self.specimen.files.subtree(path));
        let mut messages = Messages::new();
        if self.damage_to("manifest").is_none() {
            messages.extend(&held_by("data/streams") | &held_by("bucket"));
        }
        if self.damage_to("tier-manifest").and(self.damage_to("bucket-manifest")).is_none() {
            messages.extend(held_by("bucket"));
        }
        if self.damage_to("journal") != Some(Damage::Older) {
            messages.extend(held_by("data/journal"));
        }
        messages
    }

    fn check_users(&self, broker: &Broker) {
        let in_bucket = self.damage_to("bucket-catalog").is_none();
        let must_exist = match self.damage_to("users") {
            None => in_bucket || !self.applied_remedies.contains(&Remedy::Restore),
            // The broker keeps a valid older users file, because an operator may have restored it
            // on purpose. The user, who was created later, may then be missing.
            Some(Damage::Older) => false,
            Some(_) => in_bucket,
        };
        let exists = broker.log_in(&[&self.specimen.user_token]).is_some();
        assert!(exists || !must_exist, "a user is lost");
    }

    fn check_offset(&self, client: &mut Client) {
        let in_bucket = self.damage_to("bucket-manifest").is_none();
        let lowest = match self.damage_to("offsets") {
            _ if !self.required.contains(&(SUBJECT, OFFSET)) => None,
            None if in_bucket || !self.applied_remedies.contains(&Remedy::Restore) => Some(OFFSET),
            Some(Damage::Lost) if in_bucket => Some(OFFSET),
            // After a rollback of the offsets file, or damage to the newer of its two slots, the
            // broker reads the old offset. It cannot tell that from a consumer that has rewound, so
            // the old offset is allowed.
            Some(_) if in_bucket => Some(OLD_OFFSET),
            _ => None,
        };
        eventually("wrong consumer offset", || match client.stored_offset(SUBJECT) {
            stored if (lowest..=Some(OFFSET)).contains(&stored) => Ok(()),
            stored => Err(format!("{stored:?}")),
        });
    }

    /// Deletes a topic and waits until its objects are removed, which also shows that this node may
    /// delete objects.
    fn pass_grace_period(&mut self, client: &mut Client) {
        if !self.required.remove(&(SPARE, 0)) {
            return wait_for_side_effects(Instant::now());
        }
        client.delete_topic(SPARE.0);
        let prefix = self.node.root.join(self.specimen.bucket_prefix(SPARE));
        eventually("a deleted topic keeps its objects", || match segments(&prefix) {
            left if left.is_empty() => Ok(()),
            left => Err(format!("{left:?}")),
        });
    }

    fn upload_and_evict(&self) {
        let broker =
            self.node.start(&[SEAL, EVICT]).expect("the recovered broker does not restart");
        for (log, last) in self.required.iter().copied().collect::<BTreeMap<_, _>>() {
            eventually("tiering does not resume", || {
                let (end, local) =
                    (published_end(&self.node, log), segments(&self.node.partition(log)));
                match end > Some(last) && local.iter().all(|base| *base > last) {
                    true => Ok(()),
                    false => {
                        Err(format!("{log:?} is published to {end:?}, with {local:?} on disk"))
                    }
                }
            });
        }
        eventually("not ready after a restart", || broker.ready());
        // If a restore was chosen as the remedy, the only intact copy of a damaged object may be in
        // the data directory that was given up. The bucket then cannot be repaired, so it is not
        // verified.
        let uploaded = self.specimen.ledger.messages_in(&self.specimen.files.subtree("bucket"));
        let is_abandoned = self.applied_remedies.contains(&Remedy::Restore)
            && !self.set_aside.is_disjoint(&uploaded);
        if self.lost.is_empty() && !is_abandoned {
            let verify = || self.node.dump("bucket --verify", &self.node.bucket());
            eventually("the bucket is not repaired", verify);
        }
        assert!(broker.stop().is_ok(), "the restarted broker does not stop cleanly");
        self.check_copies();
    }

    /// Restores a new node from the bucket alone, and checks that it has all data.
    fn check_restore(&self) {
        let node = Node { data: self.node.root.join("restored"), ..self.node.clone() };
        node.run("--restore").expect("the final restore fails");
        let broker = node.start(&[]).expect("the restored broker does not start");
        let mut client = self.log_in(&broker).expect("root cannot log in after a restore");
        self.check_served("after a restore", &mut client);
        self.check_users(&broker);
        self.check_offset(&mut client);
    }
}

/// Waits until `check` succeeds. Panics with a short message, because the campaign prints one line
/// per failed case.
fn eventually(violation: &str, check: impl FnMut() -> Result<(), String>) {
    if let Err(Err(detail)) = within(TIMEOUT, check, Result::is_ok) {
        panic!("{violation}: {detail}");
    }
}

/// Waits until `DELAY_BEFORE_REMEDY` has passed since `since`, so that any wrong action of a
/// damaged node, such as deleting objects, has time to happen.
fn wait_for_side_effects(since: Instant) {
    std::thread::sleep(REMEDY_DELAY.saturating_sub(since.elapsed()));
}
