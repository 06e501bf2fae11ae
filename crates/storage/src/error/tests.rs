//! Checks that every error message says what happened, where, and what to do.

use std::io;

use corelog_format::FormatErrorKind;
use corelog_io::IoOp;

use super::*;
use crate::consumer_key::ConsumerKey;

const PATH: &str = "/data/streams/1/topics/2/partitions/3/00000000000000000042.log";

fn io_error() -> IoError {
    IoError::new(IoOp::Write, PATH, io::Error::from_raw_os_error(5)).at(8192)
}

fn poisoning_fault() -> Arc<Fault> {
    Arc::new(Fault {
        since_us: 1_700_000_000_000_000,
        error: io_error(),
        condition: Condition::Poisoned,
    })
}

/// The text that each kind of message must contain besides the remedy, such as the OS error with
/// its path and position.
const IO_ERROR_SUBSTRINGS: &[&str] = &["cannot write", PATH, "byte 8192", "Input/output error"];
const FAULT_SUBSTRINGS: &[&str] = &[PATH, "byte 8192", "Input/output error", "1700000000000000"];
const NO_REQUIRED_SUBSTRINGS: &[&str] = &[];

fn append_errors() -> Vec<(AppendError, &'static [&'static str])> {
    // This exhaustive match stops compiling when a variant is added, as a reminder to add it to the
    // list below.
    let _exhaustive = |error: &AppendError| match error {
        AppendError::StorageFull(_)
        | AppendError::HeldAboveLimit(_)
        | AppendError::NoSegment(_)
        | AppendError::NoFile(_)
        | AppendError::Offsets(_)
        | AppendError::Poisoned(_)
        | AppendError::Closed
        | AppendError::OffsetsExhausted { .. }
        | AppendError::Conflict(_)
        | AppendError::Replaced
        | AppendError::TruncationFailed
        | AppendError::Truncated { .. }
        | AppendError::OutOfService(_)
        | AppendError::NotStamped
        | AppendError::WrongPartition { .. }
        | AppendError::WrongOffset { .. }
        | AppendError::WrongTimestamp { .. } => {}
    };
    let holder = HoldingConsumer { consumer: ConsumerKey::group(3), name: Some("billing".into()) };
    vec![
        (AppendError::HeldAboveLimit(Arc::new(holder)), &["\"billing\" (group 3)"]),
        (AppendError::StorageFull(Arc::new(io_error())), IO_ERROR_SUBSTRINGS),
        (AppendError::NoSegment(Arc::new(io_error())), IO_ERROR_SUBSTRINGS),
        (AppendError::NoFile(Arc::new(io_error())), IO_ERROR_SUBSTRINGS),
        (AppendError::Offsets(Arc::new(io_error())), IO_ERROR_SUBSTRINGS),
        (AppendError::Poisoned(poisoning_fault()), FAULT_SUBSTRINGS),
        (AppendError::Closed, NO_REQUIRED_SUBSTRINGS),
        (AppendError::OutOfService(Condition::BehindBucket), &["corelog-broker tier take-over"]),
        (AppendError::OffsetsExhausted { next_offset: u64::MAX }, &["from 18446744073709551615"]),
        (AppendError::Conflict(7), &["offset 7"]),
        (AppendError::Replaced, &["purged"]),
        (AppendError::TruncationFailed, &["truncation"]),
        (AppendError::Truncated { end: 7 }, &["offset 7"]),
        (AppendError::NotStamped, &["append_stamped"]),
        (AppendError::WrongPartition { expected: 1, found: 2 }, &["partition 2, not 1"]),
        (AppendError::WrongOffset { expected: 1, found: 2 }, &["offset 2", "ends at 1"]),
        (AppendError::WrongTimestamp { last: 2, found: 1 }, &["timestamp 1", "last, 2"]),
    ]
}

fn poll_errors() -> Vec<(PollError, &'static [&'static str])> {
    let _exhaustive = |error: &PollError| match error {
        PollError::Corrupt { .. }
        | PollError::Unreadable { .. }
        | PollError::Io(_)
        | PollError::Offsets(_)
        | PollError::Commit(_)
        | PollError::BatchTooLong(_)
        | PollError::Fetching
        | PollError::Closed => {}
    };
    let corrupt = |resume_offset| {
        let kind = FormatErrorKind::Checksum { expected: 1, found: 2 };
        let why = FormatError::new(4711, "batch_checksum", kind);
        PollError::Corrupt { segment: 42, position: 4711, resume_offset, why }
    };
    let unreadable = |resume_offset| PollError::Unreadable {
        segment: 42,
        position: 4711,
        resume_offset,
        error: io_error(),
    };
    let location: &[&str] = &["00000000000000000042.log", "byte 4711", "batch_checksum"];
    vec![
        (corrupt(Some(77)), location),
        (corrupt(None), location),
        (PollError::Commit(OffsetError::TooMany { max: 7 }), &["7 consumers"]),
        (PollError::BatchTooLong(9), &["9 bytes"]),
        (unreadable(Some(77)), &[PATH, "byte 8192", "byte 4711", "offset 77"]),
        (unreadable(None), &[PATH, "byte 8192", "byte 4711", "nothing"]),
        (PollError::Io(io_error()), IO_ERROR_SUBSTRINGS),
        (PollError::Offsets(Arc::new(io_error())), IO_ERROR_SUBSTRINGS),
        (PollError::Fetching, NO_REQUIRED_SUBSTRINGS),
        (PollError::Closed, NO_REQUIRED_SUBSTRINGS),
    ]
}

fn offset_errors() -> Vec<(OffsetError, &'static [&'static str])> {
    let _exhaustive = |error: &OffsetError| match error {
        OffsetError::OutOfRange { .. }
        | OffsetError::Truncated { .. }
        | OffsetError::NothingStored
        | OffsetError::GroupIsGone { .. }
        | OffsetError::TooMany { .. }
        | OffsetError::Unreadable(_)
        | OffsetError::Io(_)
        | OffsetError::Closed => {}
    };
    vec![
        (OffsetError::OutOfRange { offset: 9, last: Some(8) }, &["offset 9", "has 8"]),
        (OffsetError::OutOfRange { offset: 9, last: None }, &["offset 9", "no message"]),
        (OffsetError::Truncated { offset: 9, end: 7 }, &["offset 9", "offset 7"]),
        (OffsetError::NothingStored, NO_REQUIRED_SUBSTRINGS),
        (OffsetError::GroupIsGone { id: 5 }, &["group 5", "deleted"]),
        (OffsetError::TooMany { max: 7 }, &["7 consumers"]),
        (OffsetError::Unreadable(Arc::new(io_error())), IO_ERROR_SUBSTRINGS),
        (OffsetError::Io(io_error()), IO_ERROR_SUBSTRINGS),
        (OffsetError::Closed, NO_REQUIRED_SUBSTRINGS),
    ]
}

fn open_errors() -> Vec<(OpenError, &'static [&'static str])> {
    let _exhaustive = |error: &OpenError| match error {
        OpenError::Io(_)
        | OpenError::Config(_)
        | OpenError::Locked { .. }
        | OpenError::Manifest { .. }
        | OpenError::NewerFormat { .. }
        | OpenError::Missing { .. }
        | OpenError::OtherIncarnation { .. } => {}
    };
    let newer = ManifestError::UnknownVersion { record: "manifest", found: 9 };
    let kind = FormatErrorKind::NewerFormat { len: 304, end_offset: 1 };
    let why = FormatError::new(52, "idempotent_producer", kind);
    let config = ConfigError { option: "segment_size", value: 1, min: 2, max: 3 };
    vec![
        (OpenError::Io(io_error()), IO_ERROR_SUBSTRINGS),
        (
            OpenError::NewerFormat { path: "/data/p/0.log".into(), why },
            &["/data/p/0.log", "byte 52", "newer format"],
        ),
        (
            OpenError::Missing { dir: "/data/p".into() },
            &["/data/p is missing", "corelog-broker losses"],
        ),
        (OpenError::Config(config), &["segment_size = 1", "from 2 to 3"]),
        (OpenError::Locked { path: PATH.into() }, &[PATH]),
        (OpenError::Manifest { path: PATH.into(), why: newer }, &[PATH, "version 9"]),
        (
            OpenError::OtherIncarnation { dir: "/data/p".into(), found: 4, expected: 5 },
            &["/data/p", "4", "5"],
        ),
    ]
}

fn close_errors() -> Vec<(CloseError, &'static [&'static str])> {
    let _exhaustive = |error: &CloseError| match error {
        CloseError::Poisoned(_) | CloseError::Io(_) | CloseError::Closed => {}
    };
    vec![
        (CloseError::Poisoned(poisoning_fault()), FAULT_SUBSTRINGS),
        (CloseError::Io(io_error()), IO_ERROR_SUBSTRINGS),
        (CloseError::Closed, NO_REQUIRED_SUBSTRINGS),
    ]
}

fn trim_errors() -> Vec<(TrimError, &'static [&'static str])> {
    let _exhaustive = |error: &TrimError| match error {
        TrimError::Manifest(_)
        | TrimError::Remove { .. }
        | TrimError::Poisoned(_)
        | TrimError::Closed
        | TrimError::BackupRunning
        | TrimError::NotCurrent
        | TrimError::BeyondEnd { .. } => {}
    };
    vec![
        (TrimError::Manifest(io_error()), IO_ERROR_SUBSTRINGS),
        (TrimError::Remove { start: 42, error: io_error() }, &["begins at 42", PATH, "byte 8192"]),
        (TrimError::Poisoned(poisoning_fault()), FAULT_SUBSTRINGS),
        (TrimError::Closed, NO_REQUIRED_SUBSTRINGS),
        (TrimError::NotCurrent, &["corelog-broker tier take-over"]),
        (TrimError::BeyondEnd { offset: 42, end: 7 }, &["offset 42", "ends at offset 7"]),
        (TrimError::BackupRunning, &["backup", "retry"]),
    ]
}

fn reopen_errors() -> Vec<(ReopenError, &'static [&'static str])> {
    let _exhaustive = |error: &ReopenError| match error {
        ReopenError::NotPoisoned | ReopenError::Closed | ReopenError::Open(_) => {}
    };
    vec![
        (ReopenError::NotPoisoned, NO_REQUIRED_SUBSTRINGS),
        (ReopenError::Closed, NO_REQUIRED_SUBSTRINGS),
        (ReopenError::Open(OpenError::Io(io_error())), IO_ERROR_SUBSTRINGS),
    ]
}

fn assert_messages_contain<E: std::error::Error>(errors: Vec<(E, &[&str])>) {
    for (error, parts) in errors {
        let text = error.to_string();
        println!("{text}");
        for part in parts {
            assert!(text.contains(part), "{part:?} is missing: {text}");
        }
        assert!(!text.contains('\n') && text.len() < 400, "one line: {text}");
        // The OS error must be in the source chain, for callers that check its error number.
        let mentions_io_error = parts.contains(&PATH) && parts.contains(&"byte 8192");
        let mut source = error.source();
        let mut found = false;
        while let Some(inner) = source {
            found |= inner.downcast_ref::<io::Error>().is_some_and(|e| e.raw_os_error() == Some(5));
            source = inner.source();
        }
        assert_eq!(found, mentions_io_error, "{text}");
    }
}

/// A lack of file descriptors must not produce the advice to check the disk.
#[test]
fn running_out_of_descriptors_advises_raising_the_limit() {
    let error = || IoError::new(IoOp::Open, PATH, io::Error::from_raw_os_error(24));
    let shared = || Arc::new(error());
    for text in [
        AppendError::NoSegment(shared()).to_string(),
        AppendError::NoFile(shared()).to_string(),
        AppendError::Offsets(shared()).to_string(),
        PollError::Io(error()).to_string(),
        PollError::Offsets(shared()).to_string(),
        OffsetError::Unreadable(shared()).to_string(),
        OpenError::Io(error()).to_string(),
        ReopenError::Open(OpenError::Io(error())).to_string(),
    ] {
        assert!(text.contains("raise the limit of open files (RLIMIT_NOFILE) and "), "{text}");
        assert!(!text.contains("check the disk"), "{text}");
    }
}

#[test]
fn every_error_message_is_one_line_with_its_cause_and_location() {
    assert_messages_contain(append_errors());
    assert_messages_contain(poll_errors());
    assert_messages_contain(offset_errors());
    assert_messages_contain(open_errors());
    assert_messages_contain(close_errors());
    assert_messages_contain(trim_errors());
    assert_messages_contain(reopen_errors());
}
