//! Tests that an output file never overwrites an input, another output or stored data.

use std::fs::{self, File};
use std::os::unix::fs::symlink;

use crate::support::{
    bench_command, describe_output, empty_test_dir, entry_names, run_bench, segment_files_below,
};

const SMALL_RUN_COMMAND: &str = "run --total 20K --rounds 1 --shards 1 --partitions 1 --batch-messages 1 \
                   --durable-samples 0";

#[test]
fn an_output_cannot_overwrite_an_input_or_another_output() {
    let dir = empty_test_dir("overwrite-results");
    let result = r#"{"schema": 1, "phases": ["append"], "append": {"mb_per_s": 1}}"#;
    fs::write(dir.join("a"), result).unwrap();
    symlink("a", dir.join("soft")).unwrap();
    symlink("new", dir.join("dangling")).unwrap();
    fs::hard_link(dir.join("a"), dir.join("hard")).unwrap();
    for output in ["a", "./a", "soft", "hard"] {
        let printed = run_bench(&dir, &format!("report a --html {output}"), 2);
        assert!(printed.contains("would overwrite the input a"), "{printed}");
    }
    for flags in ["--json new --csv ./new", "--hdr new --html dangling", "--json soft --csv hard"] {
        assert!(
            run_bench(&dir, &format!("{SMALL_RUN_COMMAND} {flags}"), 2).contains("both go to"),
            "{flags}"
        );
    }
    for words in ["compare soft soft", &format!("{SMALL_RUN_COMMAND} --json - --csv hard")] {
        let stdout = File::options().append(true).open(dir.join("a")).unwrap();
        let output =
            bench_command(&dir).args(words.split_whitespace()).stdout(stdout).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "`{words}`: {}", describe_output(&output));
    }
    assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), result);
    assert_eq!(entry_names(&dir).len(), 4);
    assert!(run_bench(&dir, "report a --html /dev/stdout", 0).starts_with("<!DOCTYPE html>"));
}

#[test]
fn an_output_cannot_overwrite_stored_data() {
    let dir = empty_test_dir("overwrite-data");
    run_bench(&dir, "crash --lives 1 --batches 5 --shards 1 --partitions 1 --keep --dir kept", 0);
    let log = segment_files_below(&dir.join("kept/round-0/streams/0/topics/0")).remove(0);
    symlink(&log, dir.join("soft")).unwrap();
    fs::hard_link(&log, dir.join("hard")).unwrap();
    fs::create_dir_all(dir.join("data/streams")).unwrap();
    fs::write(dir.join("data/catalog.redb"), "x").unwrap();
    fs::create_dir(dir.join("copy")).unwrap();
    fs::write(dir.join("copy/00000000000000000000.log"), "x").unwrap();
    for output in [
        "soft",
        "kept/corelog-bench.marker",
        "kept/contents/new.json",
        "data/catalog.redb",
        "data/streams/new.json",
        "data/users",
        "copy/00000000000000000020.log",
        "copy/00000000000000000000.log",
    ] {
        let printed = run_bench(&dir, &format!("verify kept --json {output}"), 2);
        assert!(printed.contains("write the result elsewhere"), "{output}: {printed}");
    }
    assert!(
        run_bench(&dir, &format!("{SMALL_RUN_COMMAND} --dir new --json new"), 2).contains("--dir")
    );
    // These are allowed: replacing a hard link, which leaves the data intact, and writing a result
    // next to the data, even repeatedly.
    for output in ["hard", "kept/out", "kept/out", "data/out.json", "data/out.json"] {
        run_bench(&dir, &format!("verify kept --json {output}"), 0);
    }
}
