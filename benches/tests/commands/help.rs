//! Tests of the short help and its examples, the completion scripts and the manual pages.

use corelog_testkit::command_line;

use crate::support::{bench_command, empty_test_dir, run_bench};

const PROGRAM: &str = env!("CARGO_BIN_EXE_corelog-bench");

#[test]
fn short_help_fits_48_lines_and_its_examples_are_valid_commands() {
    let dir = empty_test_dir("help-short");
    // Each example gets this unknown option appended, so that it is parsed but not run. The parser
    // reports the first invalid argument, so an error about this option proves that the example
    // itself is valid.
    let stop = "--no-such-option";
    for command in " run ceiling crash verify compare moved doctor report schema completions man"
        .split(' ')
        .map(str::split_whitespace)
    {
        let output =
            bench_command(&dir).args(command).arg("-h").env("COLUMNS", "80").output().unwrap();
        let help = String::from_utf8(output.stdout).unwrap();
        assert!(help.lines().count() <= 48, "{help}");
        let (_, examples) = help.split_once("Examples:\n").unwrap_or_else(|| panic!("{help}"));
        for line in examples.lines().take_while(|line| !line.is_empty()) {
            let words = line.strip_prefix("  corelog-bench ").expect(line).replace('\'', "");
            let words = words.split(" > ").next().unwrap().split(" | ").next().unwrap();
            let printed = run_bench(&dir, &format!("{words} {stop}"), 2);
            assert!(printed.contains(&format!("unexpected argument '{stop}'")), "{printed}");
        }
    }
    assert!(run_bench(&dir, "run --help", 0).contains("--ceiling-depth"));
}

#[test]
fn completions_and_manual_pages_cover_all_options() {
    let dir = empty_test_dir("help-man");
    for shell in ["bash", "zsh", "fish"] {
        let script = run_bench(&dir, &format!("completions {shell}"), 0);
        assert!(script.contains("ceiling-depth") && !script.contains("until-killed"), "{shell}");
    }
    assert!(run_bench(&dir, "man", 0).contains(".TH corelog-bench 1"));
    let page = run_bench(&dir, "man run", 0);
    assert!(page.contains(".TH corelog-bench-run 1") && page.contains(r"ceiling\-depth"), "{page}");
    assert!(run_bench(&dir, "man nonsense", 2).contains("unknown command"));
}

#[test]
fn completions_offer_the_values_of_options() {
    let dir = empty_test_dir("help-values");
    for shell in ["bash", "zsh"] {
        let script = run_bench(&dir, &format!("completions {shell}"), 0);
        // Both `run` and `crash` have `--runtime`.
        assert_eq!(script.matches("glommio ring epoll").count(), 2, "{shell}");
    }
    assert!(run_bench(&dir, "completions fish", 0).contains("epoll\\t"));
}

#[test]
fn bash_completes_every_command() {
    command_line::assert_bash_completes_every_command(PROGRAM);
}

#[test]
fn the_manual_describes_every_option() {
    command_line::assert_manual_describes_every_option(PROGRAM);
}
