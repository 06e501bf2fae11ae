//! An option that has no effect causes a warning, and changes neither the output nor the exit code.

use crate::engine::populated_dir;
use crate::support::{ScratchDir, Segment, dump, dump_with_input, run};

#[test]
fn an_option_without_effect_causes_a_warning_with_advice() {
    let data = populated_dir(true);
    for (command, option, advice) in [
        ("extract", "--payload text", "--format ndjson"),
        ("extract --format ndjson", "--framing length", "--pipe"),
        ("extract", "--color always", "omit"),
        ("follow --limit 0", "--time -1h..", "--from start"),
        ("follow --limit 0", "--offset 5..", "--from start"),
        ("show", "--ignore-case", "--grep"),
        ("show --ndjson", "--color always", "JSON"),
        ("ls --json", "--wide", "JSON"),
        ("stats --svg -", "--color always", "SVG"),
        ("verify", "--wide", "omit"),
        ("journal", "--wide", "--messages"),
        ("index check", "--color always", "omit"),
        ("repair", "--direct", "verify --direct"),
    ] {
        let plain = run(command, &data, 0);
        let output = run(&format!("{command} {option}"), &data, 0);
        let warning = format!("warning: {} ", option.split(' ').next().unwrap());
        let line = output.err.lines().find(|line| line.contains(&warning));
        assert!(
            line.is_some_and(|line| line.contains(advice)),
            "{command} {option}: {}",
            output.err
        );
        assert!(output.out == plain.out && !plain.err.contains("warning"), "{command} {option}");
    }
    for command in [
        "extract --format ndjson --payload text",
        "follow --limit 1 --from start --time -1h..",
        "follow --limit 0 --from end --offset 5..",
        "follow --limit 1 --tail 1 --offset 0..",
        "show -i --not-grep x --wide --color always --direct",
        "verify --json --color never --no-mmap",
    ] {
        assert_eq!(run(command, &data, 0).err, "", "{command}");
    }
    assert!(dump(["--direct", "schema", "ls"]).expect_exit(0).err.contains("warning: --direct"));
    let piped = dump_with_input(["show", "--direct", "-"], &Segment::new(0, 0, &[1]).bytes);
    assert!(piped.expect_exit(0).err.contains("warning: --direct"));
}

#[test]
fn extract_reports_options_that_its_format_cannot_honour() {
    let scratch = ScratchDir::new();
    let log = Segment::new(0, 0, &[3, 3]).write(&scratch, "p");
    assert_eq!(run("extract --offset 1..4", &log, 0).err, "");
    let words = format!("extract --format ndjson -o {}", scratch.display());
    assert!(run(&words, &log, 0).err.contains("pass a file name"));
}
