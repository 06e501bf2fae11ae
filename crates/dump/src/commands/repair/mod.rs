//! `repair` and `index`: the only commands that change files, and only with `--apply`.
//!
//! | step | file |
//! | --- | --- |
//! | files that were named one by one must be all of their log | `alone` |
//! | no journal may hold records of the partition | `journaled` |
//! | nobody else may be at work | `lock` |
//! | every file is walked, and what is to be done is decided | `plan` |
//! | it is done, safely | `apply`, `files` |
//! | and told | here |
//!
//! `docs/dump.md` says what a repair means for offsets, the durable mark, the engine and the
//! reference server.

mod alone;
mod apply;
pub(crate) mod args;
mod files;
pub(crate) mod index_show;
mod journaled;
mod lock;
mod plan;
#[cfg(test)]
mod tests;

use std::io::Write;
use std::path::{Path, PathBuf};

use corelog_format::{gap_file_name, index_file_name, segment_file_name};
use serde_json::{Value, json};

use crate::commands::verify;
use crate::commands::verify::partition_report::Offsets;
use crate::failure::{Failure, Shown};
use crate::output::json;
use crate::scan::durable::{Doubt, Durable};
use crate::scan::index_check::IndexState;
use crate::scan::records;
use crate::scan::tiered::Tiered;
use crate::scan::watch::Watch;
use crate::session::Session;
use crate::source::Access;
use crate::source::discover::{self, Accept, Partition};
use files::Place;
use lock::Taken;
use plan::{Plan, Replace};

/// How a command that may change files is run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct How {
    /// Change files. Otherwise only say what would be done.
    pub(crate) apply: bool,
    /// One JSON document instead of text.
    pub(crate) json: bool,
    /// Also give up offsets that the bucket may have.
    pub(crate) ignore_bucket: bool,
}

/// What was planned for a partition and done about it.
#[derive(Debug)]
struct Done {
    dir: PathBuf,
    plan: Plan,
    /// Copies in quarantine; `None` where nothing was changed.
    kept: Option<Vec<PathBuf>>,
}

/// Repairs partitions, or says what that would be.
pub(crate) fn run(
    session: &mut Session,
    partitions: &[Partition],
    how: How,
) -> Result<(), Failure> {
    let mut documents = Documents::begin(session, how, "partitions")?;
    let mut held = None;
    for partition in partitions {
        let partition = match alone::whole(partition) {
            Ok(Ok(partition)) => partition,
            Ok(Err(why)) => {
                session.refuse(why)?;
                continue;
            }
            Err(failure) => {
                session.fail(failure)?;
                continue;
            }
        };
        match unless_journaled(session, &partition, how) {
            Ok(Outcome::Done(done)) => {
                if done.plan.is_deferred || !done.plan.is_empty() && done.kept.is_none() {
                    session.damage();
                }
                documents.push(session, || done.json(), &*done)?;
            }
            // The partitions of a data directory share its lock.
            Ok(Outcome::Held(path)) if held.as_ref() == Some(&path) => {}
            Ok(Outcome::Held(path)) => refuse(session, held.insert(path).as_path())?,
            Ok(Outcome::Journaled(why)) => session.refuse(why)?,
            Err(failure) => session.fail(failure)?,
        }
    }
    documents.end(session)
}

fn refuse(session: &mut Session, path: &Path) -> Result<(), Failure> {
    let path = Shown(path);
    session.refuse(format_args!(
        "{path}: held by another process; close the engine that has it open and try again"
    ))
}

/// What became of a partition.
enum Outcome {
    Done(Box<Done>),
    /// Another process holds this file.
    Held(PathBuf),
    /// A journal has to be replayed first; why, in words.
    Journaled(String),
}

/// [`one`], unless a journal holds records of the partition.
fn unless_journaled(
    session: &mut Session,
    partition: &Partition,
    how: How,
) -> Result<Outcome, Failure> {
    match journaled::refusal(session, partition)? {
        Some(why) => Ok(lock::holder(partition).map_or(Outcome::Journaled(why), Outcome::Held)),
        None => one(partition, how),
    }
}

/// Plans and, where asked to, applies. The locks are held from before the first look.
fn one(partition: &Partition, How { apply, ignore_bucket, .. }: How) -> Result<Outcome, Failure> {
    let _locks = match locks(partition, apply)? {
        Ok(locks) => locks,
        Err(path) => return Ok(Outcome::Held(path)),
    };
    let durable = match Durable::read(&partition.dir)? {
        (_, Some(Doubt::UnknownVersion(why))) => {
            return Err(Failure::not_ours(&partition.dir.join("manifest"), why));
        }
        (durable, _) => durable,
    };
    let access = Access { ours: apply, ..Access::default() };
    let mut plan = plan::plan(partition, &durable, access)?;
    if !ignore_bucket {
        plan = plan.unless_in_bucket(&Tiered::read(&partition.dir));
    }
    let kept = match apply && !plan.is_empty() {
        true => Some(apply::apply(partition, &plan, &mut |_| Ok(()))?),
        false => None,
    };
    Ok(Outcome::Done(Box::new(Done { dir: partition.dir.clone(), plan, kept })))
}

/// The locks for a change, nothing for a plan; else the file that another process holds.
fn locks(
    partition: &Partition,
    apply: bool,
) -> Result<Result<Option<lock::Locks>, PathBuf>, Failure> {
    if !apply {
        return Ok(lock::holder(partition).map_or(Ok(None), Err));
    }
    Ok(match lock::take(partition)? {
        Taken::Ours(locks) => Ok(Some(locks)),
        Taken::Others(path) => Err(path),
    })
}

impl Done {
    fn json(&self) -> Value {
        let plan = &self.plan;
        let action = |action: &str, name: &str| {
            let path = self.dir.join(name);
            json!({"action": action, "path": path.to_string_lossy()})
        };
        let mut actions: Vec<_> = plan.replace.iter().map(replace_json).collect();
        let indexes = plan.reindex.iter().map(|log| index_file_name(*log));
        actions.extend(indexes.map(|name| action("rebuild_index", &name)));
        actions.extend(plan.begin.map(|begin| action("create_segment", &segment_file_name(begin))));
        if let Some(manifest) = &plan.manifest {
            let mut item = action("move_mark", "manifest");
            item["segment"] = json!(manifest.mark.segment);
            item["position"] = json!(manifest.mark.position);
            item["next_offset"] = json!(manifest.mark.next_offset);
            actions.push(item);
        }
        actions.extend(plan.gaps.iter().map(|gap| action("record_gap", &gap_file_name(gap))));
        let quarantined = self.kept.iter().flatten().map(|path| path.to_string_lossy());
        json!({
            "path": self.dir.to_string_lossy(),
            "applied": self.kept.is_some(),
            "actions": actions,
            "lost": plan.lost,
            "left": plan.left,
            "quarantined": Value::from_iter(quarantined),
        })
    }
}

fn replace_json(replace: &Replace) -> Value {
    let action = match (replace.is_cut(), replace.runs.is_empty()) {
        (true, _) => "cut",
        (_, true) => "quarantine",
        _ => "salvage",
    };
    let segments = replace.runs.iter().map(|run| {
        json!({
            "file": segment_file_name(run.offsets.start),
            "from_position": run.range.start,
            "to_position": run.range.end,
            "batches": run.batches,
            "first_offset": run.offsets.start,
            "last_offset": run.offsets.end - 1,
        })
    });
    json!({
        "action": action,
        "path": replace.path.to_string_lossy(),
        "why": replace.why,
        "bytes": replace.len,
        "segments": Value::from_iter(segments),
    })
}

impl std::fmt::Display for Done {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let dir = Shown(&self.dir);
        match (self.plan.is_empty(), &self.kept) {
            _ if self.plan.is_deferred => {
                writeln!(f, "{dir}: damaged, left for the broker to repair")?
            }
            (true, _) => writeln!(f, "{dir}: nothing to repair")?,
            (_, None) => {
                writeln!(f, "{dir}: needs repair; run with --apply to make these changes")?
            }
            (_, Some(_)) => writeln!(f, "{dir}: repaired")?,
        }
        for line in self.plan.lines() {
            writeln!(f, "    {line}")?;
        }
        for Offsets { from, to } in &self.plan.lost {
            match to {
                Some(to) => writeln!(f, "    offsets {from} to {} cannot be recovered", to - 1)?,
                None => writeln!(f, "    offsets {from} and later cannot be recovered")?,
            }
        }
        for line in &self.plan.left {
            writeln!(f, "    {line}")?;
        }
        for path in self.kept.iter().flatten() {
            writeln!(f, "    quarantined: {}", Shown(path))?;
        }
        Ok(())
    }
}

/// A repair as values, for whoever opens what it leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// There was something to do.
    pub needed: bool,
    /// Offsets that no batch holds afterwards: from, and up to where that is known.
    pub lost: Vec<(u64, Option<u64>)>,
    /// What is not as it should be and stays so, in words.
    pub left: Vec<String>,
    /// Copies in quarantine.
    pub quarantined: Vec<PathBuf>,
}

/// Repairs the partition in `dir` as `corelog-dump repair` does; nothing is changed without `apply`.
///
/// # Errors
/// In words: another process holds one of its files, one cannot be read or written, or the partition
/// has records in a journal or belongs to an incomplete backup.
pub fn repair(dir: &Path, apply: bool) -> Result<Repair, String> {
    let found = discover::accepting(&[dir.to_path_buf()], Accept::InPlace);
    let partition = match (&found.failures[..], &found.partitions[..]) {
        ([], [partition]) => partition,
        ([failure, ..], _) => return Err(failure.to_string()),
        _ => return Err(format!("{}: not a single partition", Shown(dir))),
    };
    if let Some(backup) = records::incomplete_backup_around(&partition.dir) {
        return Err(backup.to_string());
    }
    let how = How { apply, ..How::default() };
    match unless_journaled(&mut Session::silent(Access::default()), partition, how) {
        Ok(Outcome::Done(done)) => {
            let Done { plan, kept, .. } = *done;
            Ok(Repair {
                needed: plan.is_deferred || !plan.is_empty(),
                lost: plan.lost.iter().map(|lost| (lost.from, lost.to)).collect(),
                left: plan.left,
                quarantined: kept.unwrap_or_default(),
            })
        }
        Ok(Outcome::Held(path)) => Err(format!("{}: held by another process", Shown(&path))),
        Ok(Outcome::Journaled(why)) => Err(why),
        Err(failure) => Err(failure.to_string()),
    }
}

/// The list of one document, or lines of text.
struct Documents {
    json: bool,
    separator: &'static str,
}

impl Documents {
    fn begin(session: &mut Session, how: How, list: &str) -> Result<Documents, Failure> {
        if how.json {
            write!(session.out, "{{\"schema\":1,\"{list}\":[")?;
        }
        Ok(Documents { json: how.json, separator: "\n" })
    }

    fn push(
        &mut self,
        session: &mut Session,
        json: impl FnOnce() -> Value,
        text: &dyn std::fmt::Display,
    ) -> Result<(), Failure> {
        if self.json {
            write!(session.out, "{}", self.separator)?;
            self.separator = ",\n";
            json::write(&mut session.out, &json())?;
        } else {
            write!(session.out, "{text}")?;
        }
        Ok(())
    }

    fn end(self, session: &mut Session) -> Result<(), Failure> {
        if self.json {
            writeln!(session.out, "]}}")?;
        }
        Ok(())
    }
}

/// `index check` and `index rebuild`: reports the state of each index. A rebuild replaces the faulty
/// ones, and also writes the pending ones.
pub(crate) fn indexes(
    session: &mut Session,
    partitions: &[Partition],
    how: How,
    rebuild: bool,
) -> Result<(), Failure> {
    let mut documents = Documents::begin(session, how, "indexes")?;
    // The partitions of a data directory share its lock, so they would all report the same refusal.
    session.suppress_repeats();
    let watch = &mut Watch::new(partitions);
    for partition in partitions {
        let locks = match rebuild {
            true => locks(partition, how.apply)?,
            false => Ok(None),
        };
        let _locks = match locks {
            Ok(locks) => locks,
            Err(path) => {
                refuse(session, &path)?;
                continue;
            }
        };
        let Some((reports, _)) = verify::watched_reports(session, watch, partition)? else {
            continue;
        };
        for report in reports {
            let is_faulty = report.index.is_faulty();
            let is_wanted = is_faulty || report.index != IndexState::Ok && report.batches > 0;
            let mut made = false;
            if let (true, true, Some(log)) = (is_wanted, rebuild && how.apply, report.named_offset)
            {
                let place = Place::prepare(&partition.dir)?;
                apply::reindex(&place, partition, log)?;
                made = true;
            }
            if is_faulty && !made {
                session.damage();
            }
            if let (true, true, None) = (is_faulty, rebuild, report.named_offset) {
                session.say(match partition.has_export() {
                    true => format!("{}: an export has no index", Shown(&report.path)),
                    false => alone::unnamed(&report.path, report.first_offset).to_string(),
                })?;
            }
            let path = report.path.with_extension("index");
            let state = if made { "rebuilt" } else { report.index.word() };
            let (name, batches) = (path.to_string_lossy(), report.batches);
            let json = || {
                let object = |state| json!({"path": name, "index": state, "batches": batches});
                match made {
                    true => object(state),
                    false => report.index.flag(object(report.index.of_file().word())),
                }
            };
            let is_due = rebuild && is_faulty && !made && report.named_offset.is_some();
            let hint = if is_due { "; run with --apply to rebuild it" } else { "" };
            documents.push(session, json, &format!("{state:<9} {}{hint}\n", Shown(&path)))?;
        }
    }
    documents.end(session)
}
