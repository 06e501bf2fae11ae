//! Tests each row of the recovery table in `INTERNALS.md`: builds real files in that state, and
//! checks that recovery takes the documented action.

use crate::common::recovery_cases::{recovery_case, recovery_table_row_names};

/// Defines one test per row, and `ROWS` for the test that detects untested rows.
macro_rules! rows {
    ($($test:ident: $row:literal,)*) => {
        const ROWS: &[&str] = &[$($row),*];
        $(
            #[test]
            fn $test() {
                let situation = recovery_case($row);
                situation.check_recovery(&situation.build_sim(1), true, $row);
            }
        )*
    };
}

rows! {
    a_new_log_is_created: "new",
    an_intact_log_is_kept: "whole",
    an_intact_log_without_a_manifest_is_adopted: "adopted",
    a_torn_tail_is_truncated: "torn tail",
    a_stray_segment_is_quarantined: "stray segment",
    a_missing_segment_without_synced_data_is_recreated: "begun again",
    corruption_below_the_mark_is_not_truncated: "corrupt",
    offsets_lost_below_the_mark_are_not_reused: "cut short",
    offsets_of_a_missing_segment_are_not_reused: "missing segment",
    unreadable_data_is_not_truncated: "unreadable",
    an_incomplete_last_batch_is_truncated: "incomplete batch",
    an_incomplete_batch_inside_the_log_is_not_truncated: "incomplete batch inside",
    damage_without_a_mark_is_not_truncated: "damage without a mark",
    a_gap_without_a_mark_is_not_truncated: "gap without a mark",
    a_log_without_any_segment_restarts: "no log left",
}

#[test]
fn every_row_of_the_recovery_table_has_a_test() {
    assert_eq!(recovery_table_row_names(), ROWS);
}
