//! A test case: one injected fault, with a one-line text form that replays it.

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use derive_more::Display;

use super::corruption::Corruption;
use super::expected_damage::ExpectedDamage;
use super::file_fault::FileFault;
use super::journal_fault::JournalFault;
use super::reference_dir::ReferenceDir;

/// One fault to inject into a data directory. Passing its `Display` form to `--case` reproduces it.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub struct FaultCase(pub(super) Fault);

#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub(super) enum Fault {
    Corruption(Corruption),
    WholeFile(FileFault),
    Journal(JournalFault),
}

impl FaultCase {
    /// Returns `false` if the case damages a journal that `reference` does not have.
    pub fn applies_to(&self, reference: &ReferenceDir) -> bool {
        self.as_journal_fault().is_none_or(|fault| fault.applies_to(reference))
    }

    pub(super) fn as_journal_fault(&self) -> Option<&JournalFault> {
        match &self.0 {
            Fault::Journal(fault) => Some(fault),
            Fault::Corruption(_) | Fault::WholeFile(_) => None,
        }
    }

    pub(super) fn apply(&self, reference: &ReferenceDir, dir: &Path) -> io::Result<()> {
        match &self.0 {
            Fault::Corruption(fault) => fault.apply(dir),
            Fault::WholeFile(misplaced) => misplaced.apply(reference, dir),
            Fault::Journal(fault) => fault.apply(reference, dir),
        }
    }

    /// Returns the files and directories that the case changes, relative to the data directory.
    pub(super) fn affected_paths(&self, reference: &ReferenceDir) -> Vec<PathBuf> {
        match &self.0 {
            Fault::Corruption(fault) => vec![fault.file().to_owned()],
            Fault::WholeFile(misplaced) => misplaced.affected_paths(reference),
            Fault::Journal(fault) => vec![fault.file(reference)],
        }
    }

    /// Returns the damage that the case may cause, by partition index. Returns `None` if it damages
    /// a top-level file, which belongs to no partition.
    pub(super) fn expected_damage_by_partition(
        &self,
        reference: &ReferenceDir,
    ) -> Option<Vec<(usize, ExpectedDamage)>> {
        match &self.0 {
            Fault::Corruption(fault) => {
                fault.partition_and_expected_damage(reference).map(|one| vec![one])
            }
            Fault::WholeFile(misplaced) => misplaced.expected_damage_by_partition(reference),
            Fault::Journal(fault) => Some(fault.expected_damage_by_partition(reference)),
        }
    }
}

impl FromStr for FaultCase {
    type Err = String;

    fn from_str(text: &str) -> Result<FaultCase, String> {
        let fault = Corruption::parse(text).map(Fault::Corruption);
        let parsed = fault.or_else(|| FileFault::parse(text).map(Fault::WholeFile));
        let parsed = parsed.or_else(|| JournalFault::parse(text).map(Fault::Journal));
        parsed.map(FaultCase).ok_or_else(|| format!("unknown case {text:?}"))
    }
}
