//! Tests the protocol between the catalog and the directories, with a simulated crash after every
//! step.

use std::collections::BTreeMap;

use corelog_format::Identifier;
use corelog_storage::InitialHold;

use super::*;
use crate::catalog::error::ChangeError;
use crate::catalog::plan::ChangePlan;
use crate::catalog::row::Row;
use crate::topic::{TopicConfig, TopicOptions};

/// A simulated machine: its durable state, and the partitions that it serves. A directory is
/// represented by the incarnation in its manifest.
#[derive(Default)]
struct SimulatedMachine {
    committed_catalog_rows: Vec<Row>,
    directory_incarnations: BTreeMap<PartitionId, u64>,
    trashed_incarnations: Vec<u64>,
    served_incarnations: BTreeMap<PartitionId, u64>,
}

impl SimulatedMachine {
    fn new() -> SimulatedMachine {
        let rows = vec![Row::FirstIncarnation(100), Row::NextIncarnation(100)];
        SimulatedMachine { committed_catalog_rows: rows, ..SimulatedMachine::default() }
    }

    /// Builds the model by applying all committed rows in order, and panics if one is inconsistent.
    fn build_catalog_model(&self) -> CatalogModel {
        let mut model = CatalogModel::default();
        for row in &self.committed_catalog_rows {
            model.apply(row.clone()).unwrap();
        }
        model
    }

    fn execute(&mut self, step: DirectoryStep) {
        match step {
            DirectoryStep::ClosePartition(id) => drop(self.served_incarnations.remove(&id)),
            DirectoryStep::MoveToTrash(ended) => self.move_to_trash(ended.id, ended.incarnation),
            DirectoryStep::OpenPartition(entry) => {
                let found = self.directory_incarnations.insert(entry.id, entry.incarnation);
                assert!(found.is_none_or(|found| found == entry.incarnation), "no tombstone");
                self.served_incarnations.insert(entry.id, entry.incarnation);
            }
        }
    }

    fn move_to_trash(&mut self, id: PartitionId, incarnation: u64) {
        assert!(
            !self.served_incarnations.contains_key(&id),
            "{id} is moved away while it is served"
        );
        if self.directory_incarnations.get(&id) == Some(&incarnation) {
            self.directory_incarnations.remove(&id);
            self.trashed_incarnations.push(incarnation);
        }
    }

    /// Simulates a power cut followed by a startup.
    fn crash_and_restart(&mut self) {
        self.served_incarnations.clear();
        let model = self.build_catalog_model();
        for step in startup_steps(&model) {
            self.execute(step);
        }
    }

    /// Asserts that exactly the catalog's partitions are served and have a directory, each with the
    /// incarnation that the catalog records.
    fn assert_partitions_match_catalog(&self, why: &str) {
        let model = self.build_catalog_model();
        let wanted: BTreeMap<_, _> = model
            .partition_entries()
            .into_iter()
            .map(|entry| (entry.id, entry.incarnation))
            .collect();
        assert_eq!(self.served_incarnations, wanted, "{why}");
        assert_eq!(self.directory_incarnations, wanted, "{why}");
        for incarnation in self.served_incarnations.values() {
            assert!(
                !self.trashed_incarnations.contains(incarnation),
                "{why}: incarnation {incarnation} is served and in the trash"
            );
        }
    }
}

type ChangePlanner = fn(&CatalogModel) -> Result<ChangePlan, ChangeError>;

fn numeric_identifier(number: u32) -> Identifier<'static> {
    Identifier::Numeric(number)
}

fn plan_topic_creation(
    model: &CatalogModel,
    name: &str,
    partitions: u32,
) -> Result<ChangePlan, ChangeError> {
    let options = TopicOptions::from(TopicConfig { partitions, ..TopicConfig::default() });
    model.plan_create_topic(numeric_identifier(0), name, &options, 1).map(|(_, plan)| plan)
}

/// A sequence of changes that covers the different kinds.
const CHANGES: [(&str, ChangePlanner); 14] = [
    ("create a stream", |m| m.plan_create_stream("a", 1).map(|(_, plan)| plan)),
    ("create a topic", |m| plan_topic_creation(m, "x", 3)),
    ("create a second one", |m| plan_topic_creation(m, "y", 2)),
    ("create a group", |m| {
        m.plan_create_group(
            numeric_identifier(0),
            numeric_identifier(1),
            "g",
            InitialHold::Everywhere,
            1,
        )
        .map(|(_, plan)| plan)
    }),
    ("add partitions", |m| {
        m.plan_add_partitions(numeric_identifier(0), numeric_identifier(0), 2, 1)
            .map(|(_, plan)| plan)
    }),
    ("purge a topic", |m| {
        m.plan_purge_topic(numeric_identifier(0), numeric_identifier(0)).map(|(_, plan)| plan)
    }),
    ("remove partitions", |m| {
        m.plan_remove_partitions(numeric_identifier(0), numeric_identifier(0), 3)
            .map(|(_, plan)| plan)
    }),
    ("add them again", |m| {
        m.plan_add_partitions(numeric_identifier(0), numeric_identifier(0), 3, 1)
            .map(|(_, plan)| plan)
    }),
    ("rename the stream", |m| {
        m.plan_rename_stream(numeric_identifier(0), "b").map(|(_, plan)| plan)
    }),
    ("delete a topic", |m| {
        m.plan_delete_topic(numeric_identifier(0), numeric_identifier(0)).map(|(_, plan)| plan)
    }),
    ("create one in its place", |m| plan_topic_creation(m, "x", 1)),
    ("purge the stream", |m| m.plan_purge_stream(numeric_identifier(0)).map(|(_, plan)| plan)),
    ("delete the stream", |m| m.plan_delete_stream(numeric_identifier(0)).map(|(_, plan)| plan)),
    ("create one in its place", |m| m.plan_create_stream("c", 1).map(|(_, plan)| plan)),
];

/// Runs all changes, and crashes during change number `crashing_change` after `steps_before_crash`
/// steps. The commit counts as the first step, so 0 crashes before the rows are durable. Returns
/// false if that change has fewer steps.
fn try_run_changes_with_crash(crashing_change: usize, steps_before_crash: usize) -> bool {
    let mut machine = SimulatedMachine::new();
    let mut crashed = false;
    for (number, (what, change)) in CHANGES.iter().enumerate() {
        let plan = change(&machine.build_catalog_model())
            .unwrap_or_else(|error| panic!("{what}: {error}"));
        let steps = steps_after_change(&plan);
        if number != crashing_change {
            machine.committed_catalog_rows.extend(plan.rows);
            steps.into_iter().for_each(|step| machine.execute(step));
            machine.assert_partitions_match_catalog(what);
            continue;
        }
        if steps_before_crash > 1 + steps.len() {
            return false;
        }
        crashed = true;
        if steps_before_crash > 0 {
            machine.committed_catalog_rows.extend(plan.rows.clone());
            steps.into_iter().take(steps_before_crash - 1).for_each(|step| machine.execute(step));
        }
        machine.crash_and_restart();
        machine.assert_partitions_match_catalog(what);
        // Startup can be repeated after another crash.
        machine.crash_and_restart();
        machine.assert_partitions_match_catalog(what);
        if steps_before_crash == 0 {
            // The change was not committed, so it can be retried.
            let plan = change(&machine.build_catalog_model()).unwrap();
            let steps = steps_after_change(&plan);
            machine.committed_catalog_rows.extend(plan.rows);
            steps.into_iter().for_each(|step| machine.execute(step));
            machine.assert_partitions_match_catalog(what);
        }
    }
    crashed
}

#[test]
fn startup_makes_the_directories_match_the_catalog_after_a_crash_at_any_step() {
    let mut crashes = 0;
    for change in 0..CHANGES.len() {
        let mut taken = 0;
        while try_run_changes_with_crash(change, taken) {
            taken += 1;
        }
        assert!(taken >= 2, "at least one crash before the commit and one after it");
        crashes += taken;
    }
    assert!(crashes > 50, "{crashes}");
}

#[test]
fn only_directories_with_a_tombstone_are_deleted() {
    let mut machine = SimulatedMachine::new();
    for (_, change) in &CHANGES[..2] {
        let plan = change(&machine.build_catalog_model()).unwrap();
        let steps = steps_after_change(&plan);
        machine.committed_catalog_rows.extend(plan.rows);
        steps.into_iter().for_each(|step| machine.execute(step));
    }
    machine.directory_incarnations.insert(PartitionId::new(0, 0, 7), 101);
    machine.directory_incarnations.insert(PartitionId::new(9, 9, 9), 99);
    let (_, plan) = machine
        .build_catalog_model()
        .plan_remove_partitions(numeric_identifier(0), numeric_identifier(0), 1)
        .unwrap();
    machine.committed_catalog_rows.extend(plan.rows);
    machine.crash_and_restart();
    assert_eq!(
        (&machine.trashed_incarnations[..], machine.directory_incarnations.len()),
        (&[102][..], 4)
    );
    machine
        .committed_catalog_rows
        .extend(ChangePlan::default().with_tombstones_dropped(plan.ended_incarnations).rows);
    assert_eq!(machine.build_catalog_model().directory_tombstones().count(), 0);
}
