//! Forwards a shard's timings to its meter, and logs its notices as events.

use std::rc::Rc;
use std::sync::Arc;

use corelog_shard::{FailureReason, Observer, PartitionId, ShardNotice, Took};
use corelog_storage::{Ack, JournalNotice, Notice, OpenError};

use super::panics::PanicStats;
use super::{Faults, ShardLatencyMeter, Timed};

/// The observer of one shard. Local to the shard's thread.
pub(crate) struct ShardObserver {
    meter: Rc<ShardLatencyMeter>,
    panics: Arc<PanicStats>,
    faults: Arc<Faults>,
}

impl ShardObserver {
    pub(crate) fn new(meter: Rc<ShardLatencyMeter>, panics: Arc<PanicStats>) -> ShardObserver {
        ShardObserver { meter, panics, faults: Arc::default() }
    }

    pub(crate) fn reporting_to(self, faults: Arc<Faults>) -> ShardObserver {
        ShardObserver { faults, ..self }
    }

    fn log_notice(&self, id: PartitionId, notice: &Notice<'_>) {
        let shard = self.meter.shard();
        let events = self.meter.events();
        match notice {
            Notice::Poisoned(fault) => events.log_partition_poisoned(shard, id, fault),
            Notice::StorageFull(error) => events.log_storage_full(shard, id, error),
            Notice::SpaceIsBack => events.log_disk_space_available_again(shard, id),
            Notice::OffsetsUnread(error) => {
                events.log_consumer_offsets_unreadable(shard, id, error)
            }
            Notice::OffsetsRead { damaged } => {
                events.log_consumer_offsets_readable_again(shard, id, *damaged)
            }
            Notice::FilesRemoved(path) => events.log_files_removed_externally(shard, id, path),
            Notice::FilesReturned => events.log_removed_files_reappeared(shard, id),
            Notice::NoFile(error) => events.log_segment_open_failed(shard, id, error),
            Notice::GapSkipped { from, resume } => {
                events.log_poll_skipped_gap(shard, id, *from, *resume)
            }
            Notice::AppendsRefused(holder) => events.log_appends_refused(shard, id, holder),
            Notice::RetentionBlocked(hold) => events.log_retention_blocked(shard, id, *hold),
            Notice::ConsumerOvertaken { consumer, offset } => {
                events.log_retention_deleted_unread_messages(shard, id, *consumer, *offset)
            }
            Notice::TimestampsAhead { by_us } => {
                events.log_timestamps_ahead_of_clock(shard, id, *by_us)
            }
            Notice::MarkLags(error) => events.log_durable_mark_write_failed(shard, id, error),
            Notice::Sealed { segment, bytes, next } => {
                events.log_segment_sealed(shard, id, *segment, *bytes, *next);
            }
            Notice::TierFailed(error) => events.log_tiering_failed(shard, id, error),
            Notice::UploadedDamaged { segment } => {
                events.log_corrupt_segment_uploaded(shard, id, *segment)
            }
            Notice::RemoteManifestReplaced => events.log_bucket_manifest_replaced(shard, id),
            Notice::Evicted { local_start, segments } => {
                events.log_segments_evicted(shard, id, *local_start, *segments);
            }
            Notice::Dropped { start, segments } => {
                events.log_segments_trimmed(shard, id, *start, *segments);
            }
            other => events.log_repair_notice(shard, id, other),
        }
    }
}

impl Observer for ShardObserver {
    fn took(&self, operation: Took, ns: u64) {
        self.took_weighted(operation, ns, 1);
    }

    fn took_weighted(&self, operation: Took, ns: u64, weight: u32) {
        let operation = match operation {
            Took::Crossing => Timed::Crossing,
            Took::Append(Ack::Appended) => Timed::AppendAppended,
            Took::Append(Ack::Written) => Timed::AppendWritten,
            Took::Append(Ack::Durable) => Timed::AppendDurable,
            Took::PollOfMemory => Timed::PollMemory,
            Took::PollOfFiles => Timed::PollFiles,
            _ => return,
        };
        (0..weight).for_each(|_| self.meter.record_latency(operation, ns));
    }

    fn journal(&self, notice: &JournalNotice<'_>) {
        let shard = self.meter.shard();
        let events = self.meter.events();
        match notice {
            JournalNotice::Failed(error) => events.log_journal_failed(shard, error),
            JournalNotice::Stalled => events.log_journal_stalled(shard),
            JournalNotice::Resumed => events.log_journal_resumed(shard),
            _ => {}
        }
    }

    fn notice(&self, id: PartitionId, notice: &ShardNotice<'_>) {
        self.faults.observe(id, notice);
        let shard = self.meter.shard();
        let events = self.meter.events();
        match notice {
            ShardNotice::Opened { report, reopened } => {
                events.log_partition_opened(shard, id, report, *reopened);
            }
            ShardNotice::Failed(failure) => match &failure.reason {
                FailureReason::Panicked(message) => {
                    self.panics.record(shard, message);
                    events.log_partition_panicked(shard, id, message);
                }
                // `PartitionOpener` retries while a segment file is locked, and logs the failure
                // itself if it gives up.
                FailureReason::Open(error) if matches!(**error, OpenError::Locked { .. }) => {}
                FailureReason::Open(error) => events.log_partition_open_failed(shard, id, error),
                _ => {}
            },
            ShardNotice::Damaged(error) => events.log_damage_found_by_poll(shard, id, error),
            ShardNotice::NotTrimmed(error) => events.log_trim_failed(shard, id, error),
            ShardNotice::Log(notice) => self.log_notice(id, notice),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;
    use std::sync::Mutex;

    use corelog_shard::PartitionFailure;
    use tracing::field::{Field, Visit};
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::super::EventLogger;
    use super::*;

    /// A subscriber that records the name, target, level and fields of each event. It panics on the
    /// event `storage_back`.
    #[derive(Clone, Default)]
    struct RecordingSubscriber(Arc<Mutex<Vec<String>>>, Arc<Mutex<RecordedFields>>);

    /// The recorded field names and values.
    #[derive(Debug, Default)]
    struct RecordedFields(Vec<(&'static str, String)>);

    impl Visit for RecordedFields {
        fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
            self.0.push((field.name(), format!("{value:?}")));
        }
    }

    impl Subscriber for RecordingSubscriber {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            metadata.target().starts_with("corelog::")
        }

        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }

        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}

        fn event(&self, event: &Event<'_>) {
            let metadata = event.metadata();
            let name = metadata.name();
            let target = metadata.target();
            let level = metadata.level();
            self.0.lock().unwrap().push(format!("{name} {target} {level}"));
            event.record(&mut *self.1.lock().unwrap());
            assert_ne!(name, "storage_back", "a subscriber that panics");
        }
    }

    /// No input is known to make a partition panic, but such a panic must be logged and counted. A
    /// panic in the embedder's subscriber must have no other effect.
    #[test]
    fn a_partition_panic_is_logged_and_a_subscriber_panic_is_caught() {
        let subscriber = RecordingSubscriber::default();
        let panics = Arc::new(PanicStats::default());
        let observer = ShardObserver::new(
            Rc::new(ShardLatencyMeter::new(2, EventLogger::for_test())),
            Arc::clone(&panics),
        );
        let partition = PartitionId::new(0, 1, 2);
        tracing::subscriber::with_default(subscriber.clone(), || {
            observer.notice(partition, &ShardNotice::Log(&Notice::SpaceIsBack));
            let reason = FailureReason::Panicked("a bug".into());
            let failure = PartitionFailure { partition, reason };
            observer.notice(partition, &ShardNotice::Failed(&failure));
        });
        assert_eq!(
            *subscriber.0.lock().unwrap_or_else(|e| e.into_inner()),
            ["storage_back corelog::space INFO", "partition_panicked corelog::panic ERROR"]
        );
        let fields = subscriber.1.lock().unwrap_or_else(|e| e.into_inner());
        for (field, value) in [
            ("shard", "2"),
            ("stream", "0"),
            ("topic", "1"),
            ("partition", "2"),
            ("panic", "\"a bug\""),
        ] {
            assert!(fields.0.contains(&(field, value.to_owned())), "{field}: {fields:?}");
        }
        let panics = panics.snapshot();
        assert_eq!((panics.count, panics.last_message.as_deref()), (1, Some("shard 2: a bug")));
    }
}
