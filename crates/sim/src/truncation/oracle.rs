//! The logs that a recovery may find: the one before a change, the one after it, or either while the
//! change is unacknowledged. Nothing in between is allowed.

use corelog_storage::Ack;

use super::CheckResult;

/// A request that deletes messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Truncate(u64),
    Restart(u64),
    Trim(u64),
}

/// A log, of which a crash may leave only a prefix.
#[derive(Debug, Clone, Default)]
pub(super) struct LogModel {
    pub(super) start: u64,
    /// The id of each message. No id is used twice in a run.
    pub(super) ids: Vec<u128>,
    /// The messages below these offsets survive a kill and a power cut.
    written: u64,
    pub(super) durable: u64,
    /// The offsets that the consumer may have stored.
    commits: Vec<Option<u64>>,
}

impl LogModel {
    pub(super) fn end(&self) -> u64 {
        self.start + self.ids.len() as u64
    }

    fn after(mut self, change: Change) -> LogModel {
        match change {
            Change::Truncate(end) => {
                self.ids.truncate((end - self.start) as usize);
                self.written = self.written.min(end);
                self.durable = self.durable.min(end);
                self.commits.iter_mut().for_each(|it| *it = (*it).min(end.checked_sub(1)));
            }
            Change::Restart(start) | Change::Trim(start) => {
                self.ids.drain(..(start.min(self.end()) - self.start) as usize);
                self.start = start;
            }
        }
        self
    }

    fn allows(&self, start: u64, ids: &[u128], commit: Option<u64>) -> bool {
        start == self.start
            && self.ids.starts_with(ids)
            && start + ids.len() as u64 >= self.written
            && self.commits.contains(&commit)
    }
}

#[derive(Debug)]
pub(super) struct Oracle {
    /// The log if every request succeeds.
    pub(super) log: LogModel,
    /// The log before an unacknowledged change.
    unchanged: Option<LogModel>,
}

impl Default for Oracle {
    fn default() -> Self {
        Oracle { log: LogModel { commits: vec![None], ..LogModel::default() }, unchanged: None }
    }
}

impl Oracle {
    pub(super) fn has_unacknowledged_change(&self) -> bool {
        self.unchanged.is_some()
    }

    pub(super) fn record_change(&mut self, change: Change) {
        self.unchanged = Some(self.log.clone());
        self.log = self.log.clone().after(change);
    }

    pub(super) fn record_change_acknowledged(&mut self) {
        self.unchanged = None;
    }

    /// Records the acknowledgement of the message `id` at `offset`, in each log that has it.
    pub(super) fn record_acknowledged(&mut self, offset: u64, id: u128, ack: Ack) {
        for log in self.unchanged.iter_mut().chain([&mut self.log]) {
            let index = offset.checked_sub(log.start);
            if index.and_then(|index| log.ids.get(index as usize)) != Some(&id) {
                continue;
            }
            if ack >= Ack::Written {
                log.written = log.written.max(offset + 1);
            }
            if ack == Ack::Durable {
                log.durable = log.durable.max(offset + 1);
            }
        }
    }

    pub(super) fn record_commit(&mut self, offset: u64) {
        self.log.commits.push(Some(offset));
    }

    pub(super) fn record_commit_acknowledged(&mut self, offset: u64) {
        self.log.commits = vec![Some(offset)];
    }

    pub(super) fn record_power_cut(&mut self) {
        for log in self.unchanged.iter_mut().chain([&mut self.log]) {
            log.written = log.durable;
        }
    }

    /// Checks a recovered log, which is durable from then on. Returns whether the last change is in it.
    pub(super) fn check_recovered(
        &mut self,
        start: u64,
        ids: Vec<u128>,
        commit: Option<u64>,
    ) -> CheckResult<bool> {
        let allows = |log: &LogModel| log.allows(start, &ids, commit);
        let is_changed = allows(&self.log);
        if !is_changed && !self.unchanged.as_ref().is_some_and(allows) {
            return Err(format!(
                "recovery found {ids:?} from {start}, commit {commit:?}; {self:?}"
            ));
        }
        let end = start + ids.len() as u64;
        // A commit that was never acknowledged may have been read from a cache.
        let earlier = self.unchanged.take().into_iter().flat_map(|log| log.commits);
        let mut commits = Vec::from_iter(earlier.chain(self.log.commits.drain(..)));
        commits.retain(|it| *it < Some(end));
        self.log = LogModel { start, ids, written: end, durable: end, commits };
        Ok(is_changed)
    }

    /// Checks the log of a running partition, in which every request has succeeded.
    pub(super) fn check_live(&self, start: u64, ids: &[u128], commit: Option<u64>) -> CheckResult {
        match self.log.allows(start, ids, commit) && ids.len() == self.log.ids.len() {
            true => Ok(()),
            false => Err(format!("polls found {ids:?} from {start}, commit {commit:?}; {self:?}")),
        }
    }
}
