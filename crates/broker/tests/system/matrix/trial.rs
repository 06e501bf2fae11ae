//! Checks one damaged node. It applies the recommended remedies, waits for delayed deletions in the
//! bucket, evicts all segments, and restores a new node from the bucket. It panics at the first
//! check that fails.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use corelog_format::names::Entry;
use corelog_testkit::wait::poll_with_timeout;

use super::case::{BrokerMode, DamageCase, FileDamage, damage_target_path};
use super::ledger::{AcknowledgedMessages, PartitionOffsetSet, format_message_ids};
use super::node::{
    BrokerProcess, EVICT_ALL_FLAGS, JOURNAL_FLAGS, NodeUnderTest, SEAL_IMMEDIATELY_FLAGS,
};
use super::remedy::Remedy;
use super::snapshot::{DirSnapshot, segment_base_offsets};
use super::specimen::{
    FINAL_CONSUMER_OFFSET, OLD_CONSUMER_OFFSET, PARTITION_TO_DAMAGE, PARTITION_TO_DELETE,
    UndamagedNodeFixture, published_end_offset,
};
use crate::client::Client;

const SHORT_DELETION_DELAY_FLAGS: &str = "--tier-delete-after 100ms";
/// How long a damaged broker runs before the remedy that it recommends is applied. This is many
/// times the `--tier-delete-after` delay, so that any wrong deletion of objects has time to happen.
const DELAY_BEFORE_REMEDY: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(25);
const REMEDIES_PER_TRIAL_MAX: usize = 8;

/// Damage to these targets may need an operator's decision even if it is the only damage and no
/// message is lost.
const DAMAGE_TARGETS_NEEDING_OPERATOR: &[&str] =
    &["catalog", "owner", "origin", "password", "journal", "bucket-lock", "bucket-catalog"];
const DAMAGE_TARGETS_FIXABLE_BY_REMOUNT: &[&str] = &["streams", "partition", "journal", "bucket"];

pub(crate) struct RecoveryTrial<'a> {
    node: NodeUnderTest,
    case: &'a DamageCase,
    baseline: &'a UndamagedNodeFixture,
    acknowledged: AcknowledgedMessages,
    /// The messages that have an intact copy, and so must be served.
    must_be_served: PartitionOffsetSet,
    without_intact_copy: PartitionOffsetSet,
    /// Messages that the operator chose not to serve. Their copies must remain.
    abandoned_by_operator: PartitionOffsetSet,
    has_appended_after_damage: bool,
    /// The remedy to follow first instead of the preferred one.
    first_remedy_override: Option<Remedy>,
    pub(crate) applied_remedies: Vec<Remedy>,
    /// The other remedies that were recommended together with the first one applied.
    pub(crate) other_recommended_remedies: Vec<Remedy>,
}

/// Why a node is not healthy.
struct HealthProblem {
    symptom: String,
    broker_log: String,
    /// What the documentation advises for the symptom.
    documented_remedies: &'static [Remedy],
}

impl From<String> for HealthProblem {
    fn from(symptom: String) -> HealthProblem {
        HealthProblem { symptom, broker_log: String::new(), documented_remedies: &[] }
    }
}

impl HealthProblem {
    fn symptom_and_log(&self) -> String {
        format!("{}\n{}", self.symptom, self.broker_log)
    }
}

impl<'a> RecoveryTrial<'a> {
    pub(crate) fn new(
        mut node: NodeUnderTest,
        case: &'a DamageCase,
        specimen: &'a UndamagedNodeFixture,
        damaged: &DirSnapshot,
        alternative: Option<Remedy>,
    ) -> Self {
        node.broker_flags.push(SHORT_DELETION_DELAY_FLAGS);
        node.broker_flags.extend((case.mode == BrokerMode::Journal).then_some(JOURNAL_FLAGS));
        let ledger = specimen.acknowledged.clone();
        let required = ledger.intact_messages_in(damaged);
        let lost = &ledger.all_ids() - &required;
        node.append_to_transcript(&format!(
            "{case}; without a sound copy: {}",
            format_message_ids(&lost)
        ));
        let (has_appended, applied_remedies, alternatives) = Default::default();
        RecoveryTrial {
            node,
            case,
            baseline: specimen,
            acknowledged: ledger,
            must_be_served: required,
            without_intact_copy: lost,
            abandoned_by_operator: PartitionOffsetSet::new(),
            has_appended_after_damage: has_appended,
            first_remedy_override: alternative,
            applied_remedies,
            other_recommended_remedies: alternatives,
        }
    }

    pub(crate) fn run(&mut self) {
        let (broker, mut client) = self.recover();
        // The scrub fails if it finds damage. The resulting state is checked below.
        let scrubbed = self.node.run_broker_command("scrub");
        assert!(scrubbed.is_ok() || !self.case.faults.is_empty(), "a healthy node fails a scrub");
        self.check_losses_are_reported();
        self.check_users(&broker);
        self.check_consumer_offset(&mut client);
        self.delete_topic_and_await_object_removal(&mut client);
        self.check_messages_are_served("after the grace period", &mut client);
        assert!(broker.stop().is_ok(), "the recovered broker does not stop cleanly");
        if self.without_intact_copy.is_empty() {
            self.node
                .run_dump_command("verify", &self.node.data_dir)
                .expect("the disk is not repaired");
        }
        for path in DirSnapshot::take(&self.node.data_dir).0.keys() {
            assert!(Entry::classify(path).is_some(), "the format does not define {path:?}");
        }
        self.check_intact_copies_remain();
        self.upload_and_evict();
        self.check_restore_from_bucket();
    }

    /// Follows remedies until the broker is healthy.
    fn recover(&mut self) -> (BrokerProcess, Client) {
        let flags: &[&str] =
            if self.case.mode == BrokerMode::Evicting { &[EVICT_ALL_FLAGS] } else { &[] };
        loop {
            let mut problem = match self.node.start(flags) {
                Ok(broker) => match self.await_health_or_recommended_remedy(&broker) {
                    Ok(client) => return (broker, client),
                    Err(problem) => {
                        // A damaged node may also report its damage when it stops.
                        let _ = broker.stop();
                        self.node.append_to_transcript(&problem.symptom);
                        problem
                    }
                },
                Err(output) => {
                    let verified = self.node.run_dump_command("verify", &self.node.data_dir);
                    assert!(verified.is_err(), "verify passes, but the broker refuses: {output}");
                    format!("no start: {output}").into()
                }
            };
            self.check_intact_copies_remain();
            assert!(
                !self.must_recover_without_operator(),
                "not repaired automatically: {}",
                problem.symptom
            );
            while let Err(output) = self.apply_remedy(&problem) {
                problem = format!("the remedy failed: {output}").into();
            }
        }
    }

    /// Waits until the broker is healthy, names a remedy, or times out.
    fn await_health_or_recommended_remedy(
        &mut self,
        broker: &BrokerProcess,
    ) -> Result<Client, HealthProblem> {
        let mut client = self.log_in(broker);
        let began = Instant::now();
        let mut observe = || {
            let Err(mut problem) = self.check_health(broker, client.as_mut()) else {
                return (false, Ok(()));
            };
            problem.broker_log = broker.process.log();
            let is_new = |remedy: &Remedy| {
                *remedy != Remedy::Remount && !self.applied_remedies.contains(remedy)
            };
            (
                !self.must_recover_without_operator()
                    && self.applicable_remedies(&problem).iter().any(is_new),
                Err(problem),
            )
        };
        let mut settle = || {
            let seen = poll_with_timeout(TIMEOUT, &mut observe, |(can_act, health)| {
                *can_act || health.is_ok()
            });
            seen.unwrap_or_else(|last| last)
        };
        let (can_act, mut health) = settle();
        if can_act {
            sleep_until_remedy_is_due(began);
            health = settle().1;
        }
        health.map(|()| client.unwrap())
    }

    fn check_health(
        &mut self,
        broker: &BrokerProcess,
        client: Option<&mut Client>,
    ) -> Result<(), HealthProblem> {
        let Some(client) = client else {
            broker.check_ready()?;
            let symptom = "root cannot log in".to_owned();
            return Err(HealthProblem {
                documented_remedies: &[Remedy::SetPassword],
                ..symptom.into()
            });
        };
        let reading = self.acknowledged.poll_and_verify(client, &self.must_be_served);
        broker.check_ready()?;
        if !reading.required_but_not_served.is_empty() {
            let symptom =
                format!("not served: {}", format_message_ids(&reading.required_but_not_served));
            let is_corrupt = broker.process.log().contains("corelog::damage");
            let documented: &[Remedy] = if is_corrupt { &[Remedy::Repair] } else { &[] };
            return Err(HealthProblem { documented_remedies: documented, ..symptom.into() });
        }
        if broker.process.log().contains("tier_unconfirmed") {
            return Err("the directory is not confirmed".to_owned().into());
        }
        let last = self.must_be_served.iter().rfind(|(log, _)| *log == PARTITION_TO_DAMAGE);
        if let Some(&(_, last)) = last.filter(|_| !self.has_appended_after_damage) {
            let sent = self.acknowledged.send_and_record(client, PARTITION_TO_DAMAGE);
            let offset = sent.map_err(|status| format!("a send gets status {status}"))?;
            assert!(offset > last, "offset {offset} is assigned again");
            self.must_be_served.insert((PARTITION_TO_DAMAGE, offset));
            self.has_appended_after_damage = true;
            return self.check_health(broker, Some(client));
        }
        if !reading.lost_and_blocking_consumers.is_empty() {
            let symptom = format!(
                "consumers are stuck at {}",
                format_message_ids(&reading.lost_and_blocking_consumers)
            );
            let documented = &[Remedy::AcceptLoss];
            return Err(HealthProblem { documented_remedies: documented, ..symptom.into() });
        }
        Ok(())
    }

    /// Returns the applicable remedies, beginning with those that have not been applied yet.
    fn applicable_remedies(&self, problem: &HealthProblem) -> Vec<Remedy> {
        let mut remedies = Remedy::recommended_in(&problem.symptom_and_log());
        remedies.retain(|remedy| !problem.documented_remedies.contains(remedy));
        remedies.extend(problem.documented_remedies);
        let uses =
            |remedy: &Remedy| self.applied_remedies.iter().filter(|it| *it == remedy).count();
        remedies.retain(|remedy| match remedy {
            Remedy::Remount => self.lost_path_fixable_by_remount().is_some(),
            // Accepting a loss may be needed once for each fault that destroys a journal or a
            // directory, and once more for the messages that then turn out to be missing.
            Remedy::AcceptLoss => uses(remedy) <= self.case.faults.len(),
            Remedy::Restore => uses(remedy) == 0,
            _ => uses(remedy) < self.case.faults.len(),
        });
        remedies.sort_by_key(|remedy| (*remedy == Remedy::Restore, uses(remedy)));
        remedies
    }

    fn apply_remedy(&mut self, problem: &HealthProblem) -> Result<(), String> {
        let mut offered = self.applicable_remedies(problem);
        let alternative =
            self.first_remedy_override.take().filter(|remedy| offered.contains(remedy));
        // A lost volume may never return, so remounting must not be the only remedy.
        let preferred = offered.iter().copied().find(|remedy| *remedy != Remedy::Remount);
        let remedy = alternative
            .or(preferred)
            .filter(|_| self.applied_remedies.len() < REMEDIES_PER_TRIAL_MAX);
        let remedy = remedy.unwrap_or_else(|| panic!("no remedy: {}", problem.symptom));
        if self.applied_remedies.is_empty() {
            offered.retain(|other| *other != remedy);
            self.other_recommended_remedies = offered;
        }
        self.applied_remedies.push(remedy);
        let path = self.lost_path_fixable_by_remount();
        let unmounted = path.as_deref().map(|path| (path, self.baseline.files.subtree(path)));
        remedy.apply(&mut self.node, unmounted)?;
        // If the local files were rolled back and an evicted segment's object is damaged, the
        // broker cannot check that the local log matches the bucket's. The operator must then
        // choose which of the two to keep.
        let must_choose = remedy == Remedy::KeepLocal
            && matches!(self.case.faults[..], [local, object]
                if local.damage == FileDamage::Older && object.target_name == "bucket-evicted-log");
        match alternative.or(must_choose.then_some(remedy)) {
            // An operator who chooses a restore accepts the loss of messages that were not
            // uploaded.
            Some(Remedy::Restore) => {
                let uploaded = self
                    .acknowledged
                    .intact_messages_in(&DirSnapshot::take(&self.node.bucket_dir()));
                self.mark_abandoned_by_operator(&self.must_be_served - &uploaded);
            }
            // An operator who keeps the local logs abandons the bucket's messages beyond their
            // ends.
            Some(Remedy::KeepLocal) => {
                let local =
                    self.acknowledged.intact_messages_in(&DirSnapshot::take(&self.node.data_dir));
                let beyond = self.must_be_served.iter().copied().filter(|&(log, offset)| {
                    local.range((log, offset)..(log, u64::MAX)).next().is_none()
                        && segment_base_offsets(&self.node.partition_dir(log))
                            .iter()
                            .all(|base| *base <= offset)
                });
                let beyond: super::ledger::PartitionOffsetSet = beyond.collect();
                let kept = self
                    .acknowledged
                    .intact_messages_in(&DirSnapshot::take(&self.node.bucket_dir()));
                assert!(!must_choose || beyond.is_subset(&kept), "the other history was not kept");
                self.mark_abandoned_by_operator(beyond);
            }
            Some(Remedy::Remount) => {
                self.must_be_served.extend(
                    self.acknowledged.intact_messages_in(&DirSnapshot::take(&self.node.root)),
                );
                self.without_intact_copy = &self.without_intact_copy - &self.must_be_served;
            }
            _ => {}
        }
        // These remedies may give partitions new ids, but only if the bucket's catalog was damaged.
        if matches!(remedy, Remedy::TakeOver | Remedy::KeepLocal | Remedy::Restore)
            && self.damage_to("bucket-catalog").is_some()
        {
            for (from, to) in self.baseline.old_to_new_partition_ids(&self.node) {
                self.acknowledged.reassign_partition(from, to, &mut self.must_be_served);
            }
        }
        Ok(())
    }

    fn mark_abandoned_by_operator(&mut self, messages: PartitionOffsetSet) {
        self.must_be_served = &self.must_be_served - &messages;
        self.abandoned_by_operator =
            &(&messages & &self.baseline.acknowledged.all_ids()) - &self.without_intact_copy;
    }

    fn lost_path_fixable_by_remount(&self) -> Option<PathBuf> {
        let mut lost = self.case.faults.iter().filter(|fault| fault.damage == FileDamage::Lost);
        Some(
            lost.find(|fault| DAMAGE_TARGETS_FIXABLE_BY_REMOUNT.contains(&fault.target_name))?
                .path(self.baseline),
        )
    }

    fn must_recover_without_operator(&self) -> bool {
        let faults = &self.case.faults;
        // Damage to the whole data directory includes the `catalog` and `owner` targets, which need
        // an operator.
        let needs_operator =
            |target| target == "data" || DAMAGE_TARGETS_NEEDING_OPERATOR.contains(&target);
        self.without_intact_copy.is_empty()
            && faults.iter().all(|fault| !needs_operator(fault.target_name))
    }

    /// The damage to a target or to a directory above it.
    fn damage_to(&self, target: &str) -> Option<FileDamage> {
        let path = damage_target_path(target, self.baseline);
        let mut faults = self.case.faults.iter();
        Some(faults.rfind(|fault| path.starts_with(fault.path(self.baseline)))?.damage)
    }

    fn log_in(&self, broker: &BrokerProcess) -> Option<Client> {
        let by_token = || broker.log_in(&[&self.baseline.root_token]);
        self.damage_to("password")
            .is_none()
            .then(by_token)
            .flatten()
            .or_else(|| broker.log_in_as_root())
    }

    fn check_intact_copies_remain(&self) {
        let files = DirSnapshot::take(&self.node.root);
        let mut destroyed = &self.must_be_served - &self.acknowledged.intact_messages_in(&files);
        if !self.abandoned_by_operator.is_empty() {
            destroyed.extend(
                &self.abandoned_by_operator
                    - &self.baseline.acknowledged.intact_messages_in(&files),
            );
        }
        assert!(
            destroyed.is_empty(),
            "the last sound copy is destroyed: {}",
            format_message_ids(&destroyed)
        );
    }

    fn check_messages_are_served(&self, when: &str, client: &mut Client) {
        assert_eventually(&format!("not served {when}"), || {
            let reading = self.acknowledged.poll_and_verify(client, &self.must_be_served);
            let failed = &reading.required_but_not_served | &reading.lost_and_blocking_consumers;
            if failed.is_empty() { Ok(()) } else { Err(format_message_ids(&failed)) }
        });
    }

    /// Checks that a loss is reported, and that a healthy node reports nothing.
    fn check_losses_are_reported(&self) {
        let is_reported = || {
            let transcript = fs::read_to_string(self.node.transcript_path()).unwrap();
            [" ERROR ", "WARN corelog::damage"].iter().any(|it| transcript.contains(it))
        };
        assert!(!is_reported() || !self.case.faults.is_empty(), "a healthy node reports damage");
        let unreported = &self.without_intact_copy & &self.messages_whose_loss_is_detectable();
        assert_eventually("a loss is not reported", || {
            let holds = unreported.is_empty() || is_reported() || !self.applied_remedies.is_empty();
            if holds { Ok(()) } else { Err(format_message_ids(&unreported)) }
        });
    }

    /// Returns the messages whose existence is still recorded somewhere. Without such a record, the
    /// node is indistinguishable from one that never received them.
    fn messages_whose_loss_is_detectable(&self) -> PartitionOffsetSet {
        let held_by = |path| {
            self.baseline.acknowledged.intact_messages_in(&self.baseline.files.subtree(path))
        };
        let mut messages = PartitionOffsetSet::new();
        if self.damage_to("manifest").is_none() {
            messages.extend(&held_by("data/streams") | &held_by("bucket"));
        }
        if self.damage_to("tier-manifest").and(self.damage_to("bucket-manifest")).is_none() {
            messages.extend(held_by("bucket"));
        }
        if self.damage_to("journal") != Some(FileDamage::Older) {
            messages.extend(held_by("data/journal"));
        }
        messages
    }

    fn check_users(&self, broker: &BrokerProcess) {
        let in_bucket = self.damage_to("bucket-catalog").is_none();
        let must_exist = match self.damage_to("users") {
            None => in_bucket || !self.applied_remedies.contains(&Remedy::Restore),
            // The broker keeps a valid older users file, because an operator may have restored it
            // on purpose. The user, who was created later, may then be missing.
            Some(FileDamage::Older) => false,
            Some(_) => in_bucket,
        };
        let exists = broker.log_in(&[&self.baseline.user_token]).is_some();
        assert!(exists || !must_exist, "a user is lost");
    }

    fn check_consumer_offset(&self, client: &mut Client) {
        let in_bucket = self.damage_to("bucket-manifest").is_none();
        let lowest = match self.damage_to("offsets") {
            _ if !self.must_be_served.contains(&(PARTITION_TO_DAMAGE, FINAL_CONSUMER_OFFSET)) => {
                None
            }
            None if in_bucket || !self.applied_remedies.contains(&Remedy::Restore) => {
                Some(FINAL_CONSUMER_OFFSET)
            }
            Some(FileDamage::Lost) if in_bucket => Some(FINAL_CONSUMER_OFFSET),
            // After a rollback of the offsets file, or damage to the newer of its two slots, the
            // broker reads the old offset. It cannot tell that from a consumer that has rewound, so
            // the old offset is allowed.
            Some(_) if in_bucket => Some(OLD_CONSUMER_OFFSET),
            _ => None,
        };
        assert_eventually("wrong consumer offset", || {
            match client.stored_offset(PARTITION_TO_DAMAGE) {
                stored if (lowest..=Some(FINAL_CONSUMER_OFFSET)).contains(&stored) => Ok(()),
                stored => Err(format!("{stored:?}")),
            }
        });
    }

    /// Deletes a topic and waits until its objects are removed, which also shows that this node may
    /// delete objects.
    fn delete_topic_and_await_object_removal(&mut self, client: &mut Client) {
        if !self.must_be_served.remove(&(PARTITION_TO_DELETE, 0)) {
            return sleep_until_remedy_is_due(Instant::now());
        }
        client.delete_topic(PARTITION_TO_DELETE.0);
        let prefix = self.node.root.join(self.baseline.bucket_prefix(PARTITION_TO_DELETE));
        assert_eventually("a deleted topic keeps its objects", || {
            match segment_base_offsets(&prefix) {
                left if left.is_empty() => Ok(()),
                left => Err(format!("{left:?}")),
            }
        });
    }

    fn upload_and_evict(&self) {
        let broker = self
            .node
            .start(&[SEAL_IMMEDIATELY_FLAGS, EVICT_ALL_FLAGS])
            .expect("the recovered broker does not restart");
        for (log, last) in self.must_be_served.iter().copied().collect::<BTreeMap<_, _>>() {
            assert_eventually("tiering does not resume", || {
                let end = published_end_offset(&self.node, log);
                let local = segment_base_offsets(&self.node.partition_dir(log));
                match end > Some(last) && local.iter().all(|base| *base > last) {
                    true => Ok(()),
                    false => {
                        Err(format!("{log:?} is published to {end:?}, with {local:?} on disk"))
                    }
                }
            });
        }
        assert_eventually("not ready after a restart", || broker.check_ready());
        // If a restore was chosen as the remedy, the only intact copy of a damaged object may be in
        // the data directory that was given up. The bucket then cannot be repaired, so it is not
        // verified.
        let uploaded =
            self.baseline.acknowledged.intact_messages_in(&self.baseline.files.subtree("bucket"));
        let is_abandoned = self.applied_remedies.contains(&Remedy::Restore)
            && !self.abandoned_by_operator.is_disjoint(&uploaded);
        if self.without_intact_copy.is_empty() && !is_abandoned {
            let verify = || self.node.run_dump_command("bucket --verify", &self.node.bucket_dir());
            assert_eventually("the bucket is not repaired", verify);
        }
        assert!(broker.stop().is_ok(), "the restarted broker does not stop cleanly");
        self.check_intact_copies_remain();
    }

    /// Restores a new node from the bucket alone, and checks that it has all data.
    fn check_restore_from_bucket(&self) {
        let node = NodeUnderTest { data_dir: self.node.root.join("restored"), ..self.node.clone() };
        node.run_broker_command("tier restore").expect("the final restore fails");
        let broker = node.start(&[]).expect("the restored broker does not start");
        let mut client = self.log_in(&broker).expect("root cannot log in after a restore");
        self.check_messages_are_served("after a restore", &mut client);
        self.check_users(&broker);
        self.check_consumer_offset(&mut client);
    }
}

/// Waits until `check` succeeds. Panics with a short message, because the campaign prints one line
/// per failed case.
fn assert_eventually(violation: &str, check: impl FnMut() -> Result<(), String>) {
    if let Err(Err(detail)) = poll_with_timeout(TIMEOUT, check, Result::is_ok) {
        panic!("{violation}: {detail}");
    }
}

/// Waits until `DELAY_BEFORE_REMEDY` has passed since `since`, so that any wrong action of a
/// damaged node, such as deleting objects, has time to happen.
fn sleep_until_remedy_is_due(since: Instant) {
    std::thread::sleep(DELAY_BEFORE_REMEDY.saturating_sub(since.elapsed()));
}
