//! Selects the part of a long randomised or exhaustive test (a campaign) that runs by default.
//! Release testing runs all of it.

use std::env;
use std::ops::Range;

/// The size of a randomised or exhaustive test: `sample` by default, and `full` in release testing,
/// which sets `CORELOG_TEST_FULL`.
pub fn sample_or_full_size<T>(sample: T, full: T) -> T {
    if env::var_os("CORELOG_TEST_FULL").is_some() { full } else { sample }
}

/// Which of a long test's `parts` to run, as selected by `CORELOG_TEST_SAMPLE`, which CI derives
/// from the commit. It is 0 without that variable, and in release testing.
///
/// # Panics
/// If the variable is not a number.
pub fn selected_sample_index(parts: usize) -> usize {
    let sample: usize = env::var("CORELOG_TEST_SAMPLE")
        .map_or(0, |text| text.parse().expect("CORELOG_TEST_SAMPLE must be a decimal number"));
    sample_or_full_size(sample % parts, 0)
}

/// `sample` consecutive seeds below `full`, selected by [`selected_sample_index`], or all of them
/// in release testing.
pub fn sampled_or_all_seeds(sample: u64, full: u64) -> Range<u64> {
    let part = selected_sample_index(full.div_ceil(sample) as usize) as u64;
    let start = (part * sample).min(full - sample);
    sample_or_full_size(start..start + sample, 0..full)
}

/// One in `stride` of `cases`, selected by [`selected_sample_index`], or all of them in release
/// testing.
pub fn sampled_or_all_cases<I: Iterator>(cases: I, stride: usize) -> impl Iterator<Item = I::Item> {
    cases.skip(selected_sample_index(stride)).step_by(sample_or_full_size(stride, 1))
}
