//! Tests the program's built-in documentation: shell completions, manual pages, and help with an
//! example for each command.

use corelog_testkit::command_line::{self, Help};

use crate::support::{ScratchDir, dump, dump_command};

const PROGRAM: &str = env!("CARGO_BIN_EXE_corelog-dump");

/// The command-line words of every command.
const COMMANDS: [&[&str]; 20] = [
    &["ls"],
    &["show"],
    &["hex"],
    &["stats"],
    &["offsets"],
    &["follow"],
    &["diff"],
    &["extract"],
    &["verify"],
    &["journal"],
    &["bucket"],
    &["index"],
    &["index", "check"],
    &["index", "rebuild"],
    &["index", "show"],
    &["repair"],
    &["decode"],
    &["schema"],
    &["completions"],
    &["man"],
];

#[test]
fn every_command_has_help_with_an_example_and_a_manual_page() {
    for words in COMMANDS {
        let help = dump(words.iter().chain(&["--help"])).expect_exit(0).out;
        assert!(help.contains("Example: corelog-dump "), "{words:?}: {help}");
        let page = dump([&["man"], words].concat()).expect_exit(0).out;
        let name = words.join("\\-");
        assert!(page.contains(".TH") && page.contains(".SH SYNOPSIS"), "{words:?}: {page}");
        assert!(page.replace('-', "\\-").contains(&name), "{words:?}: {page}");
    }
    let page = dump(["man"]).expect_exit(0).out;
    for words in COMMANDS.iter().filter(|words| words.len() == 1) {
        assert!(page.contains(&format!("-{}", words[0])), "{words:?}: {page}");
    }
    assert!(dump(["man", "nonsense"]).expect_exit(2).err.contains("nonsense"));
}

#[test]
fn help_wraps_to_the_terminal() {
    for words in COMMANDS.into_iter().chain([&[][..]]) {
        for (flag, columns) in [("-h", 80), ("--help", 80), ("--help", 300)] {
            let mut command = dump_command();
            let output = command.args(words).arg(flag).env("COLUMNS", columns.to_string()).output();
            let help = String::from_utf8(output.unwrap().stdout).unwrap();
            let widest = help.lines().map(|line| line.chars().count()).max().unwrap();
            assert!(widest <= columns.min(100), "{words:?} {flag} at {columns}: {help}");
        }
    }
}

#[test]
fn shell_completions_list_every_command() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = dump(["completions", shell]).expect_exit(0).out;
        for words in COMMANDS {
            assert!(script.contains(words[words.len() - 1]), "{shell}: {words:?}");
        }
    }
}

#[test]
fn bash_completes_every_command() {
    command_line::assert_bash_completes_every_command(PROGRAM);
}

#[test]
fn the_manual_describes_every_option() {
    command_line::assert_manual_describes_every_option(PROGRAM);
}

#[test]
fn the_help_omits_global_options_that_a_command_ignores_but_still_accepts() {
    let lists = |command, option| Help::of(PROGRAM, command).options.iter().any(|it| it == option);
    assert!(lists("ls", "--wide") && lists("index check", "--direct"));
    assert!(!lists("index check", "--wide") && !lists("schema", "--direct"));
    for args in [["--direct", "schema", "ls"], ["schema", "ls", "--direct"]] {
        assert!(dump(args).expect_exit(0).err.contains("warning: --direct"), "{args:?}");
    }
}

#[test]
fn bash_completes_the_values_of_options_and_file_names_only_for_paths() {
    let script = dump(["completions", "bash"]).expect_exit(0).out;
    for (command, option, values) in [
        ("follow", "--from", "start end"),
        ("stats", "--time", "today yesterday"),
        ("show", "--payload", "text hex base64 none"),
        ("ls", "--color", "auto always never"),
        ("verify", "--level", "layout batch full"),
        ("show", "--topic", ""),
        ("extract", "--output", "file"),
    ] {
        let scratch = ScratchDir::new();
        let call = format!("COMP_WORDS=(corelog-dump {command} {option} ''); COMP_CWORD=3");
        let call =
            format!("{call}; _corelog_dump corelog-dump '' {option}; echo ${{COMPREPLY[*]}}");
        scratch.write_file("file", (script.clone() + &call).as_bytes());
        let mut bash = std::process::Command::new("bash");
        let output = bash.arg("file").current_dir(&*scratch).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), values, "{option}: {output:?}");
    }
}
