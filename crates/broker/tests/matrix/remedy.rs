//! What an operator does on reading an error, the log or `/ready`. Advice to discard data, such as
//! purging a topic, does not count as a remedy.

use std::fs;
use std::path::Path;

use crate::node::Node;
use crate::snapshot::{Snapshot, clear};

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
    /// The runbook's remedy for status 4011.
    Repair,
    /// The remedy for status 4011 that also covers the bucket.
    SkipDamage,
}

/// Each remedy with the phrases that name it, in order of preference.
const PHRASES: &[(Remedy, &[&str])] = &[
    (Remedy::RebuildCatalog, &["--rebuild-catalog"]),
    (Remedy::Claim, &["tier-claim"]),
    (Remedy::TakeOver, &["--take-over"]),
    (Remedy::KeepLocal, &["--keep-local"]),
    (Remedy::AcceptLoss, &["accept-loss"]),
    (Remedy::Confirm, &["tier-confirm"]),
    (Remedy::Restore, &["--restore", "restore from the bucket"]),
    (Remedy::RemoveUsers, &["move it away to start with only the root user"]),
    (Remedy::SetPassword, &["CORELOG_ROOT_PASSWORD"]),
    (Remedy::Repair, &["corelog-dump repair"]),
    (Remedy::Remount, &["mount", "restore the journal"]),
];

impl Remedy {
    pub(crate) fn named_in(text: &str) -> Vec<Remedy> {
        let text = text.replace("--take-over --keep-local", "--keep-local");
        let named = PHRASES.iter().filter(|(_, any)| any.iter().any(|it| text.contains(it)));
        named.map(|(remedy, _)| *remedy).collect()
    }

    /// Follows `advice` on a stopped node. Returns the output of a command that fails.
    pub(crate) fn follow(
        self,
        node: &mut Node,
        advice: &str,
        unmounted: Option<(&Path, Snapshot)>,
    ) -> Result<(), String> {
        node.note(&format!("remedy: {self:?}"));
        match self {
            Remedy::RebuildCatalog => node.run("--rebuild-catalog")?,
            Remedy::Claim => fs::create_dir_all(node.data.join("tier-claim")).unwrap(),
            Remedy::TakeOver => node.run("--take-over")?,
            Remedy::KeepLocal => node.run("--take-over --keep-local")?,
            Remedy::AcceptLoss => accept_loss(&node.data, advice),
            Remedy::Confirm => fs::create_dir_all(node.data.join("tier-confirm")).unwrap(),
            Remedy::Restore => {
                let new = Node { data: node.root.join("replacement"), ..node.clone() };
                new.run("--restore")?;
                *node = new;
            }
            Remedy::RemoveUsers => fs::remove_file(node.data.join("users")).unwrap(),
            Remedy::SetPassword => node.sets_password = true,
            Remedy::Remount => {
                let (path, files) = unmounted.unwrap();
                clear(&node.root.join(path));
                files.write(&node.root);
            }
            // It exits with 1 if a gap remains. The next polls show whether it has worked.
            Remedy::Repair => drop(node.dump("repair --apply", &node.data)),
            Remedy::SkipDamage => node.flags.push("--skip-damage"),
        }
        Ok(())
    }
}

/// Creates the marker in every directory that is named together with it.
fn accept_loss(data: &Path, advice: &str) {
    for line in advice.lines().filter(|line| line.contains("accept-loss")) {
        for rest in line.split(&format!("{}/", data.display())).skip(1) {
            let path = rest.split([' ', ',', ';', ':', '`', '"', ')']).next().unwrap();
            let dir = Path::new(path.trim_end_matches("/accept-loss"));
            if dir.ends_with("journal") || dir.parent().is_some_and(|it| it.ends_with("partitions"))
            {
                fs::create_dir_all(data.join(dir).join("accept-loss")).unwrap();
            }
        }
    }
}
