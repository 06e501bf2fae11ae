//! A test case: one injected fault, with a one-line text form that replays it.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::corruption::Corruption;
use super::expected_damage::ExpectedDamage;
use super::journal_fault::JournalFault;
use super::file_fault::FileFault;
use super::reference_dir::ReferenceDir;

/// One fault to inject into a data directory. Passing its `Display` form to `--case` reproduces it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Case(pub(super) Fault);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fault {
    Corruption(Corruption),
    Misplaced(FileFault),
    Journal(JournalFault),
}

impl Case {
    /// Returns `false` if the case damages a journal that `reference` does not have.
    pub fn applies_to(&self, reference: &ReferenceDir) -> bool {
        self.as_journal_fault().is_none_or(|fault| fault.applies_to(reference))
    }

    pub(super) fn as_journal_fault(&self) -> Option<&JournalFault> {
        match &self.0 {
            Fault::Journal(fault) => Some(fault),
            Fault::Corruption(_) | Fault::Misplaced(_) => None,
        }
    }

    pub(super) fn apply(&self, reference: &ReferenceDir, dir: &Path) -> io::Result<()> {
        match &self.0 {
            Fault::Corruption(fault) => fault.apply(dir),
            Fault::Misplaced(misplaced) => misplaced.apply(reference, dir),
            Fault::Journal(fault) => fault.apply(reference, dir),
        }
    }

    /// Returns the files and directories that the case changes, relative to the data directory.
    pub(super) fn affected_paths(&self, reference: &ReferenceDir) -> Vec<PathBuf> {
        match &self.0 {
            Fault::Corruption(fault) => vec![fault.file().to_owned()],
            Fault::Misplaced(misplaced) => misplaced.affected_paths(reference),
            Fault::Journal(fault) => vec![fault.file(reference)],
        }
    }

    /// Returns the damage that the case may cause, by partition index. Returns `None` if it damages
    /// a top-level file, which belongs to no partition.
    pub(super) fn expected_damage(
        &self,
        reference: &ReferenceDir,
    ) -> Option<Vec<(usize, ExpectedDamage)>> {
        match &self.0 {
            Fault::Corruption(fault) => fault.expected_damage(reference).map(|one| vec![one]),
            Fault::Misplaced(misplaced) => misplaced.expected_damage(reference),
            Fault::Journal(fault) => Some(fault.expected_damage(reference)),
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Fault::Corruption(fault) => fault.fmt(f),
            Fault::Misplaced(misplaced) => misplaced.fmt(f),
            Fault::Journal(fault) => fault.fmt(f),
        }
    }
}

impl FromStr for Case {
    type Err = String;

    fn from_str(text: &str) -> Result<Case, String> {
        let fault = Corruption::parse(text).map(Fault::Corruption);
        let parsed = fault.or_else(|| FileFault::parse(text).map(Fault::Misplaced));
        let parsed = parsed.or_else(|| JournalFault::parse(text).map(Fault::Journal));
        parsed.map(Case).ok_or_else(|| format!("unknown case {text:?}"))
    }
}
