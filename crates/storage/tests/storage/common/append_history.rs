//! The appends sent to a log with their replies, and what a crash must leave of them.

use super::*;

/// The lowest acknowledgement level at which a batch must survive a power cut or a kill.
pub fn surviving_level(is_power_cut: bool, config: &LogConfig) -> Ack {
    match (config.enforce_fsync, is_power_cut) {
        (true, _) => Ack::Appended,
        (false, false) => Ack::Written,
        (false, true) => Ack::Durable,
    }
}

/// The appends made so far, each with its level and its reply. Only the last ones may be refused.
#[derive(Default, Clone)]
pub struct AppendHistory {
    appends: Vec<(Bytes, Ack, AppendReply)>,
}

impl AppendHistory {
    pub fn append(&mut self, log: &Log, bytes: Bytes, ack: Ack) {
        let reply = append(log, &bytes, ack);
        self.appends.push((bytes, ack, reply));
    }

    pub fn is_all_acknowledged(&self) -> bool {
        self.appends.iter().all(|(_, _, reply)| reply.ok().is_some())
    }

    /// Returns a model of all appends, which must have been acknowledged.
    pub fn acknowledged(&self) -> LogModel {
        let batches = self.appends.iter().map(|(bytes, _, it)| (bytes.clone(), it.ok().unwrap()));
        LogModel { batches: batches.collect() }
    }

    /// The highest timestamp of any acknowledged batch.
    pub fn max_timestamp(&self) -> u64 {
        self.appends.iter().filter_map(|it| Some(it.2.ok()?.base_timestamp)).max().unwrap_or(0)
    }

    /// Asserts that the log begins with the appends up to the last one that was acknowledged at
    /// level `least` or higher.
    pub async fn assert_survived(&self, log: &Log, least: Ack, context: &str) {
        self.read_back(log, 0..0, least, context).await;
    }

    /// Like `assert_survived` for appends from offset `start` on. Also asserts that the log holds
    /// nothing but the next appends after those. Returns a model of all these batches.
    pub async fn check_log_from(
        &self,
        log: &Log,
        start: u64,
        least: Ack,
        context: &str,
    ) -> LogModel {
        let acknowledged = self.appends.iter().filter_map(|(_, _, reply)| reply.ok());
        assert!(acknowledged.is_sorted_by(|a, b| a.base_offset < b.base_offset), "{context}");
        self.read_back(log, start..log.watermarks().appended(), least, context).await
    }

    /// Compares the appends with the log's batches at `offsets`, and with later ones as long as
    /// appends must survive.
    async fn read_back(
        &self,
        log: &Log,
        offsets: Range<u64>,
        least: Ack,
        context: &str,
    ) -> LogModel {
        let last_required =
            self.appends.iter().rposition(|it| it.1 >= least && it.2.ok().is_some());
        let mut model = LogModel::default();
        let mut next = offsets.start;
        while next < offsets.end || Some(model.batches.len()) <= last_required {
            let context = format!("{context}: the batch at {next}");
            let sent = self.appends.get(model.batches.len());
            let (bytes, _, reply) = sent.unwrap_or_else(|| panic!("{context} was never appended"));
            let got = poll(log, From::Offset(next), u32::MAX, 1).await.expect(&context);
            let batches = got.batches();
            let served = batches.first().unwrap_or_else(|| panic!("{context} is lost"));
            // An append that did not reach its own level has no reply, but may have survived.
            let stored = appended_of(served.header());
            let expected = reply.ok().unwrap_or(stored);
            assert_eq!((stored, stored.base_offset), (expected, next), "{context}");
            assert!(served.bytes()[256..] == bytes[256..], "{context} differs");
            assert_same_batch(served, bytes, stored);
            model.push(bytes.clone(), stored);
            next = model.end_offset();
        }
        model
    }
}
