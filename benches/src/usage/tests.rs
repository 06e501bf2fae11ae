//! Tests that the kernel's statistics are parsed correctly, and that missing values stay unknown.

use std::fs::OpenOptions;
use std::io::Write;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::*;

#[test]
fn a_devices_statistics_are_parsed() {
    let stat = " 11715223 4878382 6838083982 17159023 93667513 4295931 5170460600 20184276 0 \
                4654220 38929407 2415855 8170 4014583792 661134 14413207 924972\n";
    let expected = ResourceUsage {
        device_read_bytes: Some(6_838_083_982 * 512),
        device_written_bytes: Some(5_170_460_600 * 512),
        device_reads: Some(11_715_223),
        device_writes: Some(93_667_513),
        device_flushes: Some(14_413_207),
        ..ResourceUsage::default()
    };
    assert_eq!(kernel::parse_device_stat(stat), Some(expected));
    // A kernel before 5.5 counts no flushes.
    assert_eq!(kernel::parse_device_stat("1 2 3 4 5 6 7 8 9 10 11"), None);
    assert_eq!(kernel::parse_device_stat("one"), None);
}

#[test]
fn a_missing_counter_stays_unknown_in_sums_and_differences() {
    let known = ResourceUsage::example_for_tests(1);
    let unknown = ResourceUsage::default();
    let only_time = |wall_s| ResourceUsage { wall_s, ..ResourceUsage::default() };
    assert_eq!(ResourceUsage::merged([&known, &unknown, &known]), only_time(3.0));
    assert_eq!(known.since(&unknown), only_time(1.5));
    assert_eq!(ResourceUsage::merged([]), unknown);
    assert_eq!((unknown.cpu_percent(), unknown.write_amplification(1)), (None, None));
}

#[test]
fn merging_sums_counters_and_keeps_the_highest_peak_and_a_difference_undoes_the_sum() {
    let one = ResourceUsage::example_for_tests(3_000);
    let other = ResourceUsage {
        peak_rss_bytes: Some(300),
        page_cache_growth_bytes: Some(96),
        ..one.clone()
    };
    let sum = ResourceUsage::merged([&other, &one]);
    assert_eq!((sum.wall_s, sum.cpu_s(), sum.cpu_percent()), (3.0, Some(1.5), Some(50.0)));
    assert_eq!(
        (sum.peak_rss_bytes, sum.page_cache_growth_bytes),
        (one.peak_rss_bytes, Some(-4000))
    );
    assert_eq!(
        (sum.cpu_s_per_gb(500_000_000), sum.write_amplification(4_000)),
        (Some(3.0), Some(1.5))
    );
    assert_eq!((sum.cpu_s_per_gb(0), sum.write_amplification(0)), (None, None));
    let counters = ResourceUsage { peak_rss_bytes: None, page_cache_growth_bytes: None, ..one };
    assert_eq!(sum.since(&other), counters);
}

#[test]
fn the_meter_records_cpu_writes_and_peak_memory() {
    // Another test's meter would reset the peak memory of this process.
    let name = "usage::tests::the_meter_records_cpu_writes_and_peak_memory";
    if !corelog_testkit::process::isolate_test_and_check_is_child(name) {
        return;
    }
    let dir = crate::work_dir::tests::test_dir("usage");
    let meter = UsageMeter::start(dir.path());
    // Do enough work to dominate the peak memory, the system calls and the CPU time of the process.
    let mut memory = vec![1_u8; 64 << 20];
    for (n, byte) in memory.iter_mut().enumerate().step_by(4096) {
        *byte = n as u8;
    }
    let path = dir.path().join("round-0");
    let mut file = OpenOptions::new().create_new(true).write(true).open(&path).unwrap();
    for block in memory.chunks(1 << 20).take(8) {
        file.write_all(block).unwrap();
    }
    file.sync_all().unwrap();
    // Spin until the thread has used 30 ms of CPU time. On a busy machine, a wall-clock wait might
    // use almost none.
    let cpu = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let until = cpu() + Duration::from_millis(30);
    while cpu() < until {}
    let usage = meter.stop();
    drop(memory);
    std::fs::remove_file(&path).unwrap();

    assert!(usage.cpu_s().unwrap() >= 0.02, "{usage:?}");
    assert!(usage.page_cache_growth_bytes.is_some(), "{usage:?}");
    assert!(usage.write_syscalls_without_io_uring.unwrap() >= 8, "{usage:?}");
    assert!(usage.process_written_bytes.unwrap() >= 8 << 20, "{usage:?}");
    if let Some(peak) = usage.peak_rss_bytes {
        assert!(peak >= 64 << 20, "{usage:?}");
    }
    if let Some(written) = usage.device_written_bytes {
        assert!(written >= 8 << 20, "{usage:?}");
    }
}
