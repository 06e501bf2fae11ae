//! How `corelog::Error` classifies the errors that it wraps.

use std::io;
use std::sync::Arc;

use corelog::Error;
use corelog::error::{AppendError, ChangeError, PollError, TailError, storage};
use corelog::internal::{
    Condition, ControlError, GroupOffsetError, IoError, IoOp, ReopenError, Unavailable,
};

use crate::support::*;

#[test]
fn an_error_reports_whether_to_retry_and_whether_the_batch_may_be_stored() {
    let dir = fresh_dir("any_error");
    let _engine = builder(&dir, 1).open().unwrap();
    let full = Arc::new(IoError::new(IoOp::Write, "log", std::io::ErrorKind::StorageFull.into()));
    let busy = || ControlError::from(Unavailable::Busy);
    let poll = |why| PollError::Storage(IoError::new(IoOp::Fetch, "log", why).into()).into();
    let cases: [(Error, _, _); _] = [
        (builder(&dir, 1).open().map(drop).unwrap_err().into(), true, false),
        (AppendError::from(storage::AppendError::StorageFull(full)).into(), true, false),
        (TailError::from(PollError::Busy).into(), true, false),
        (ReopenError::Partition(busy()).into(), true, false),
        (GroupOffsetError::Offset(Unavailable::Busy.into()).into(), true, false),
        (ChangeError::Partition { partition: PARTITION, why: busy() }.into(), false, false),
        (AppendError::Conflict { end: 1 }.into(), false, false),
        (AppendError::from(storage::AppendError::Closed).into(), false, false),
        (PollError::Closed.into(), false, false),
        (poll(io::ErrorKind::TimedOut.into()), true, false),
        (poll(io::ErrorKind::NotFound.into()), false, false),
        (poll(io::ErrorKind::PermissionDenied.into()), false, false),
        (poll(io::Error::other(Condition::NoStore)), false, false),
        (poll(io::Error::other(Condition::Poisoned)), false, false),
        (storage::AppendError::OutOfService(Condition::BehindBucket).into(), false, false),
        (AppendError::Closed.into(), false, true),
    ];
    for (error, is_retryable, may_be_stored) in cases {
        assert_eq!(
            (error.is_retryable(), error.may_be_stored()),
            (is_retryable, may_be_stored),
            "{error:#?}"
        );
        assert_eq!(format!("{error:?}"), error.to_string());
    }
}
