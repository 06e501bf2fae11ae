//! The actions that an operator takes after reading an error, the log or `/ready`. Advice to
//! discard data, such as purging a topic, does not count as a remedy.

use std::fs;
use std::path::Path;

use super::node::NodeUnderTest;
use super::snapshot::{DirSnapshot, clear_dir};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Remedy {
    RebuildCatalog,
    Claim,
    TakeOver,
    KeepLocal,
    AcceptLoss,
    Confirm,
    Restore,
    RemoveUsers,
    SetPassword,
    /// Puts back a lost directory or journal.
    Remount,
    /// Repairs a damaged segment with `corelog-dump repair`.
    Repair,
}

/// Each remedy with the phrases that name it, in order of preference.
const REMEDY_PHRASES: &[(Remedy, &[&str])] = &[
    (Remedy::RebuildCatalog, &["corelog-broker rebuild-catalog"]),
    (Remedy::Claim, &["tier claim"]),
    (Remedy::TakeOver, &["tier take-over"]),
    (Remedy::KeepLocal, &["--keep-local"]),
    (Remedy::AcceptLoss, &["loss with `corelog-broker losses`"]),
    (Remedy::Confirm, &["tier confirm"]),
    (Remedy::Restore, &["tier restore", "restore from the bucket"]),
    (Remedy::RemoveUsers, &["move it away to start with only the root user"]),
    (Remedy::SetPassword, &["CORELOG_ROOT_PASSWORD"]),
    (Remedy::Repair, &["corelog-dump repair"]),
    (Remedy::Remount, &["mount", "restore the journal"]),
];

impl Remedy {
    pub(crate) fn recommended_in(text: &str) -> Vec<Remedy> {
        let text = text.replace("tier take-over --keep-local", "--keep-local");
        let named = REMEDY_PHRASES.iter().filter(|(_, any)| any.iter().any(|it| text.contains(it)));
        named.map(|(remedy, _)| *remedy).collect()
    }

    /// Applies the remedy to a stopped node. Returns the output of a command that fails.
    pub(crate) fn apply(
        self,
        node: &mut NodeUnderTest,
        unmounted: Option<(&Path, DirSnapshot)>,
    ) -> Result<(), String> {
        node.append_to_transcript(&format!("remedy: {self:?}"));
        match self {
            Remedy::RebuildCatalog => node.run_broker_command("rebuild-catalog")?,
            Remedy::Claim => node.run_broker_command("tier claim")?,
            Remedy::TakeOver => node.run_broker_command("tier take-over")?,
            Remedy::KeepLocal => node.run_broker_command("tier take-over --keep-local")?,
            // The command may refuse, with the advice to start the broker and to try again.
            Remedy::AcceptLoss => {
                node.run_broker_command("losses --accept all --yes").or_else(|output| {
                    if output.contains("Run this again once") { Ok(()) } else { Err(output) }
                })?
            }
            Remedy::Confirm => node.run_broker_command("tier confirm")?,
            Remedy::Restore => {
                let new = NodeUnderTest { data_dir: node.root.join("replacement"), ..node.clone() };
                new.run_broker_command("tier restore")?;
                *node = new;
            }
            Remedy::RemoveUsers => fs::remove_file(node.data_dir.join("users")).unwrap(),
            Remedy::SetPassword => node.sets_root_password_variable = true,
            Remedy::Remount => {
                let (path, files) = unmounted.unwrap();
                clear_dir(&node.root.join(path));
                files.write_to_dir(&node.root);
            }
            // The repair exits with 1 if a gap remains. The next polls show whether it has worked.
            Remedy::Repair => drop(node.run_dump_command("repair --apply", &node.data_dir)),
        }
        Ok(())
    }
}
