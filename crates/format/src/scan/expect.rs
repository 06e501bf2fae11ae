//! Continuity checks: the partition, offset and timestamp that the next batch of a log must have.

use crate::layout::{Field, batch_header};
use crate::{BatchHeader, FormatError, FormatErrorKind};

/// The conditions that the next batch must meet. The scan updates them as it advances.
#[derive(Clone, Copy, Debug, Default)]
pub struct Expect {
    /// The partition id that the batch must have. `None` accepts the first batch's value.
    pub partition_id: Option<u64>,
    /// `base_offset` of the next batch; `None` accepts the first batch's value.
    pub next_offset: Option<u64>,
    /// The next batch's `base_timestamp` must be later than this time, in microseconds.
    pub after_timestamp: Option<u64>,
    /// Set for files of the Iggy server. A timestamp that does not increase is then reported in
    /// [`Findings::time_went_back`] instead of being treated as damage.
    pub time_may_go_back: bool,
}

/// Irregularities in a batch that do not count as damage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The `offset_delta`s are not 0, 1, 2, ... The Iggy server stores them without validation.
    pub deltas_not_index: bool,
    /// `base_timestamp` is not later than that of the batch before.
    pub time_went_back: bool,
    /// A user headers block does not have the structure that the format requires.
    pub user_headers_malformed: bool,
}

impl Expect {
    /// Updates the expectations for the batch that follows the one with `header`.
    pub(super) fn advance_past(&mut self, header: &BatchHeader) {
        self.partition_id = Some(header.partition_id);
        self.next_offset = header.end_offset();
        self.after_timestamp = Some(header.base_timestamp);
    }

    /// Checks that a verified batch with this header continues the log. Returns `Ok(true)` if its
    /// timestamp did not increase and `time_may_go_back` allows that.
    pub(super) fn verify_and_detect_time_regression(
        &self,
        header: &BatchHeader,
    ) -> Result<bool, FormatError> {
        expect_equal(self.partition_id, header.partition_id, &batch_header::PARTITION_ID)?;
        expect_equal(self.next_offset, header.base_offset, &batch_header::BASE_OFFSET)?;
        if header.end_offset().is_none() {
            let max = u64::MAX - u64::from(header.message_count);
            let kind = FormatErrorKind::OutOfRange { found: header.base_offset, min: 0, max };
            return Err(field_error(&batch_header::BASE_OFFSET, kind));
        }
        let time_went_back =
            self.after_timestamp.is_some_and(|after| header.base_timestamp <= after);
        if time_went_back && !self.time_may_go_back {
            let expected = self.after_timestamp.map_or(0, |after| after.saturating_add(1));
            let kind = FormatErrorKind::Mismatch { expected, found: header.base_timestamp };
            return Err(field_error(&batch_header::BASE_TIMESTAMP, kind));
        }
        Ok(time_went_back)
    }
}

fn expect_equal(expected: Option<u64>, found: u64, field: &Field) -> Result<(), FormatError> {
    match expected {
        Some(expected) if expected != found => {
            Err(field_error(field, FormatErrorKind::Mismatch { expected, found }))
        }
        _ => Ok(()),
    }
}

fn field_error(field: &Field, kind: FormatErrorKind) -> FormatError {
    FormatError::new(field.at as u64, field.name, kind)
}
