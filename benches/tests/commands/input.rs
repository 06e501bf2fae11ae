//! Tests of realistic user input: other tools' option spellings, typos, mount points and tmpfs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::{Value, json};

use crate::support::{
    self, bench_command, describe_output, empty_test_dir, entry_names, run_bench,
};

const SMALL_CEILING_COMMAND: &str =
    "ceiling --total 64KiB --depths 1 --rounds 1 --synced-samples 1";

const SMALL_RUN_COMMAND: &str = "run --total 20K --rounds 1 --batch-messages 1 --durable-samples 0";

#[test]
fn the_rate_flag_accepts_byte_bit_and_message_units() {
    let dir = empty_test_dir("input-rate");
    for (rate, key, value) in [
        ("100MB/s", "rate_bytes_per_s", 100_000_000),
        ("1.5 MiB/sec", "rate_bytes_per_s", 3 << 19),
        ("1Gbit/s", "rate_bytes_per_s", 125_000_000),
        ("50k msgs/s", "rate_messages_per_s", 50_000),
    ] {
        let flags = ["--rate", rate, "--json", "-"];
        let output =
            bench_command(&dir).args(SMALL_RUN_COMMAND.split(' ')).args(flags).output().unwrap();
        assert!(output.status.success(), "{rate}: {}", describe_output(&output));
        let run: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(run["settings"][key], value, "{rate}");
    }
}

#[test]
fn an_ambiguous_or_invalid_value_is_refused_with_the_reason() {
    let dir = empty_test_dir("input-unclear");
    for (flags, cause) in [
        ("run --rate 5000/s", "bytes or messages; write 5000B/s or 5000msg/s"),
        ("run --rate 50k/s", "bytes or messages"),
        ("run --rate 100Mb/s", "bytes or bits; write 100MB/s or 100Mbit/s"),
        ("run --rate 100mbps", "bytes or bits"),
        ("run --rate 6GB/min", "must be per second"),
        ("run --rate 0MB/s", "greater than 0"),
        ("run --durable-time 0s", "from 10ms to 10s"),
        ("ceiling --blocks 4k,5k", "'5k' for '--blocks"),
        ("ceiling --blocks 2g", "at most 1GiB"),
    ] {
        let printed = run_bench(&dir, flags, 2);
        assert!(printed.contains(cause), "{flags}: {printed}");
    }
}

#[test]
fn k_and_m_in_block_sizes_mean_kib_and_mib_unless_the_decimal_size_is_block_aligned() {
    let dir = empty_test_dir("input-blocks");
    let flags = "--blocks 4k,64KB,1m,512k,8KiB --synced-time 0s --json out.json";
    let printed = run_bench(&dir, &format!("{SMALL_CEILING_COMMAND} {flags}"), 0);
    let result = support::read_json(&dir.join("out.json"));
    let blocks = |key: &str| -> Value {
        result[key].as_array().unwrap().iter().map(|cell| cell["block_bytes"].clone()).collect()
    };
    assert_eq!(blocks("sweep"), json!([4096, 65_536, 1 << 20, 512_000, 8192]));
    assert_eq!(printed.matches("warning: block size").count(), 1, "{printed}");
    assert!(printed.contains("512k is 512000 bytes; write 512KiB for 524288"), "{printed}");

    for (segment, bytes) in [("1M", 1 << 20), ("8M", 8_000_000)] {
        run_bench(
            &dir,
            &format!(
                "{SMALL_RUN_COMMAND} --ceiling-block 64k --segment-size {segment} --json out.json"
            ),
            0,
        );
        let run = support::read_json(&dir.join("out.json"));
        assert_eq!(run["ceiling"]["block_bytes"], 65_536);
        assert_eq!(run["settings"]["segment_bytes"], bytes);
    }
}

#[test]
fn a_directory_with_only_lost_and_found_counts_as_empty() {
    let dir = empty_test_dir("input-mount-point");
    fs::create_dir(dir.join("lost+found")).unwrap();
    fs::write(dir.join("lost+found/#12"), "x").unwrap();
    run_bench(&dir, &format!("{SMALL_RUN_COMMAND} --dir ."), 0);
    assert_eq!(entry_names(&dir), ["lost+found"]);
    assert_eq!(entry_names(&dir.join("lost+found")), ["#12"]);
    fs::create_dir(dir.join("round-0")).unwrap();
    assert!(run_bench(&dir, &format!("{SMALL_RUN_COMMAND} --dir ."), 2).contains("is not empty"));
}

#[test]
fn a_directory_on_tmpfs_causes_a_warning() {
    const WARNING: &str = "The directory is on tmpfs";
    let dir = empty_test_dir("input-tmpfs");
    let memory = Path::new("/dev/shm").join(format!("corelog-bench-test-{}", std::process::id()));
    fs::create_dir(&memory).unwrap();
    symlink(&memory, dir.join("link")).unwrap();
    // These commands need more space than any disk has. They print the tmpfs warning and then fail
    // the check for free space, so the test writes nothing to tmpfs with them.
    let refused = [
        "run --total 9000T",
        "run sweep --total 9000T",
        "ceiling --total 9000T",
        "crash --lives 100000 --batches 1000000 --message-size 1MiB",
    ];
    let printed = refused.map(|words| {
        ["--dir link", "--dir link --quiet", "--dir disk"]
            .map(|flags| run_bench(&dir, &format!("{words} {flags}"), 2))
    });
    let words = format!("{SMALL_RUN_COMMAND} --dir link --html out.html");
    let run = bench_command(&dir).args(words.split(' ')).output().unwrap();
    fs::remove_dir_all(memory).unwrap();
    for printed in printed {
        let warnings = printed.each_ref().map(|printed| printed.matches(WARNING).count());
        assert_eq!(warnings, [1, 0, 0], "{printed:?}");
    }
    // The run may fail, because tmpfs may be full and supports O_DIRECT only since Linux 6.6.
    if run.status.success() {
        assert!(fs::read_to_string(dir.join("out.html")).unwrap().contains(WARNING));
    } else {
        let printed = describe_output(&run);
        assert!(printed.contains("needed in") || printed.contains("O_DIRECT"), "{printed}");
    }
}

#[test]
fn a_typo_gets_a_suggestion() {
    let dir = empty_test_dir("input-typos");
    for (words, meant) in [
        ("cieling", "'ceiling'"),
        ("run --totl 1M", "'--total'"),
        ("ceiling --block 4k", "'--blocks'"),
        ("run fsnyc", "'fsync'"),
        ("run --ack durabel", "'durable'"),
    ] {
        let printed = run_bench(&dir, words, 2);
        let suggests = |line: &str| line.contains("similar") && line.contains(meant);
        assert!(printed.lines().any(suggests), "{words}: {printed}");
    }
}

#[test]
fn a_fio_option_is_refused_with_the_equivalent_flag_suggested() {
    let dir = empty_test_dir("input-fio");
    for (command, flags) in [
        ("run", ["--total", "--message-size", "--in-flight", "--producers"]),
        ("crash", ["--batches", "--message-size", "--in-flight", "--producers"]),
        ("ceiling", ["--total", "--blocks", "--depths", "--rings"]),
    ] {
        let help = run_bench(&dir, &format!("{command} --help"), 0);
        for (fio, flag) in ["--size=1G", "--bs 4k", "--iodepth=8", "--numjobs 2"].iter().zip(flags)
        {
            let printed = run_bench(&dir, &format!("{command} {fio}"), 2);
            assert!(printed.contains(&format!("use '{flag}'")) && help.contains(flag), "{printed}");
        }
    }
    assert!(run_bench(&dir, "run --runtime=60", 2).contains("use '--duration'"));
}
