//! The types that other crates contribute to `corelog`'s signatures can be named through `corelog::`.
//! Most of this is checked by compiling it.

use std::any::type_name;

use corelog::calls::{
    AppendCall, Batches, Call, FlushCall, FusedStream, Messages, PollCall, PollQuery, PollStart,
    Producer, RecordBatch, Stream, Tail, WatermarksCall,
};
use corelog::{
    Ack, Bytes, Client, PartitionId, Poll, Record, Records, consumers, error, format, replication,
    stats, streams,
};

macro_rules! type_names {
    ($($name:ty),* $(,)?) => { [$(type_name::<$name>()),*] };
}

#[test]
fn types_in_public_signatures_can_be_named_through_the_corelog_crate() {
    let _: fn(&Client, PartitionId, Bytes, Ack) -> AppendCall = Client::append;
    let _: fn(&Client, PartitionId, Ack) -> FlushCall = Client::flush;
    let _: fn(&Client, PartitionId, Poll) -> PollCall = Client::poll;
    let _: fn(&Client, PartitionId) -> WatermarksCall = Client::watermarks;
    let _: fn(&Client, PartitionId) -> Producer = Client::producer;
    let _: fn(&Client, PartitionId, u64) -> Call<stats::Trimmed, error::ControlError> =
        Client::trim_to;
    let _: fn(Records) -> Vec<Bytes> = Records::into_slices;
    let _: fn(&Records) -> Messages = Records::iter;
    let _: fn(&Records) -> Batches<'_> = Records::batches;
    assert_eq!(PollQuery::from(Poll::last(3)).from, PollStart::Last(3));

    fn assert_is_record_stream<S>()
    where
        S: Stream<Item = Result<Record, error::TailError>> + FusedStream + Send + Unpin + 'static,
    {
    }
    assert_is_record_stream::<Tail>();
}

#[test]
fn types_of_other_crates_are_re_exported() {
    let names = type_names![
        corelog::Appended,
        corelog::BatchBuilder,
        corelog::HeaderValue<'_>,
        corelog::Message<'_>,
        RecordBatch<'_>,
        consumers::ConsumerKey,
        consumers::ConsumerKind,
        consumers::OnGap,
        error::AppendError,
        error::BuildError,
        error::ConfigError,
        error::FailureReason,
        error::FormatError,
        error::FormatErrorKind,
        error::IoError,
        error::IoOp,
        error::OffsetError,
        error::PartitionFailure,
        error::PollError,
        error::Unavailable,
        error::storage::AppendError,
        error::storage::CloseError,
        error::storage::Fault,
        error::storage::LogError,
        error::storage::OffsetError,
        error::storage::OpenError,
        error::storage::PollError,
        error::storage::TrimError,
        format::Batch<'_>,
        format::BatchHeader,
        format::HeaderKind,
        format::Identifier<'_>,
        format::OptionsBlock<'_>,
        format::Partitioning<'_>,
        format::SlotError,
        format::UserHeaders<'_>,
        replication::LogBounds,
        stats::ConsumerLag,
        stats::Counts,
        stats::LogSize,
        stats::OpenDamage,
        stats::OpenReport,
        stats::PartitionStats,
        stats::RetentionHold,
        stats::Scope,
        stats::ShardStats,
        stats::Watermarks,
        streams::Compression,
    ];
    assert!(names.iter().all(|name| name.starts_with("corelog_")), "{names:?}");
}
