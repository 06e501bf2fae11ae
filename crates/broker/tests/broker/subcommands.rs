//! Tests the subcommands, their help, and options that have no effect.

use std::ffi::OsString;

use corelog::internal::format::tier::OWNER_FILE;
use corelog_broker::config::{self, ConfigError, Settings};
use corelog_testkit::command_line::{self, Help};

use crate::launch::{
    BROKER_EXECUTABLE, ExpectExit, broker_launcher, launcher_without_args, temp_dir,
};

fn parse_args(line: &str) -> Result<Settings, ConfigError> {
    let args = ["corelog-broker"].into_iter().chain(line.split_whitespace()).map(OsString::from);
    config::read(args, |name| (name == "CORELOG_DATA").then(|| "from-env".into()))
}

fn help_output(args: &str) -> String {
    launcher_without_args().flags(args).env("COLUMNS", "80").expect_exit(0, "").stdout
}

#[test]
fn a_command_refuses_an_option_that_it_does_not_use() {
    for (subcommand, flags, why) in [
        ("scrub", "--scrub-bytes-per-second 1GiB", "use --scrub-bytes-per-second"),
        ("backup to", "--listen 127.0.0.1:1", "use --listen"),
        ("losses", "--log-level debug --listen 127.0.0.1:1", "--listen, --log-level"),
        ("cluster status", "--data d", "use --data"),
    ] {
        for line in [format!("{subcommand} {flags}"), format!("{flags} {subcommand}")] {
            assert!(parse_args(&line).unwrap_err().to_string().contains(why), "{line}");
        }
    }
    for (line, why) in [
        ("--full losses", "unexpected argument"),
        ("--backup to", "unexpected argument"),
        ("losses --yes", "--accept"),
        ("scrub --full", "unexpected argument"),
        ("man tier nothing", "unknown command \"nothing\"; see corelog-broker tier --help"),
    ] {
        let error = parse_args(line).unwrap_err().to_string();
        assert!(error.contains(why), "{line}: {error}");
    }
}

#[test]
fn an_option_of_a_feature_that_is_off_gets_a_warning() {
    for (flags, feature) in [
        ("--metrics-topics 5", "--metrics 127.0.0.1:1"),
        ("--tier-local-bytes 1GiB", "--tier ./t"),
        ("--cluster-checkpoint 9s", "--cluster-listen 127.0.0.1:1"),
        ("--journal false --journal-bytes 1MiB", "--journal auto"),
    ] {
        assert_eq!(parse_args(flags).unwrap().warnings.len(), 1, "{flags}");
        assert!(parse_args(&format!("{flags} {feature}")).unwrap().warnings.is_empty(), "{flags}");
    }
    let dir = temp_dir();
    let saved = dir.path().join("saved.toml");
    std::fs::write(&saved, parse_args("").unwrap().printed()).unwrap();
    let server = broker_launcher(dir.path().join("data")).arg("--config").arg(saved);
    let log = server.env("CORELOG_TIER_LOCAL_AGE", "1h").start().terminate();
    assert_eq!(log.matches("option_ignored").count(), 1, "{log}");
    assert!(log.contains("CORELOG_TIER_LOCAL_AGE has no effect without --tier"), "{log}");
}

#[test]
fn the_tier_flag_gets_a_warning_if_the_data_dir_has_a_control_socket_or_tier_owner_file() {
    let dir = temp_dir();
    let warnings = |command: &str| {
        let line = format!("{command} --tier ./other --data {}", dir.path().display());
        parse_args(&line).unwrap().warnings.join("\n")
    };
    for (file, command) in [("control.sock", "losses"), (OWNER_FILE, "tier discard")] {
        assert_eq!(warnings(command), "");
        std::fs::write(dir.path().join(file), "").unwrap();
        assert!(warnings(command).starts_with("--tier has no effect"), "{command}");
    }
}

#[test]
fn backup_and_restore_subcommands_refuse_a_destination_inside_the_bucket() {
    let dir = temp_dir();
    std::fs::create_dir(dir.path().join("bucket")).unwrap();
    std::os::unix::fs::symlink("bucket", dir.path().join("link")).unwrap();
    let root = dir.path().display();
    for command in ["tier restore --data", "backup"] {
        let [inside, beside] = ["link/x", "bucket2"]
            .map(|to| parse_args(&format!("{command} {root}/{to} --tier {root}/bucket")));
        assert!(inside.unwrap_err().to_string().contains("inside the bucket"));
        assert!(beside.unwrap().warnings.is_empty());
    }
}

#[test]
fn each_short_help_fits_two_screens_and_has_examples_that_can_be_pasted() {
    let commands = Help::of_all_commands(BROKER_EXECUTABLE);
    assert!(commands.len() > 20, "{commands:?}");
    for Help { command, .. } in commands {
        let text = help_output(&format!("{command} -h"));
        assert!(text.lines().count() <= 48 && text.lines().all(|line| line.len() <= 80), "{text}");
        let examples = text.split_once("Examples:\n").unwrap().1.replace("\\\n", "");
        for example in examples.lines() {
            // A wrapped example would continue on a line without the program's name.
            let (_, args) = example.split_once("corelog-broker ").expect(example);
            match parse_args(args.split(['|', ')']).next().unwrap()) {
                Ok(settings) => assert!(settings.warnings.is_empty(), "{example}"),
                Err(ConfigError::Document(_) | ConfigError::File { .. }) => {}
                Err(error) => panic!("{example}: {error}"),
            }
        }
    }
}

#[test]
fn completions_and_manual_pages_list_subcommands_and_options() {
    for args in ["--help", "completions bash", "completions zsh", "completions fish", "man"] {
        let text = help_output(args).replace("\\-", "-");
        assert!(text.contains("rebuild-catalog") && text.contains("engine-poll-bytes"), "{args}");
    }
    let page = help_output("man tier restore").replace("\\-", "-");
    assert!(page.contains("--read-only") && !page.contains("--listen"), "{page}");
}

#[test]
fn bash_completes_every_command() {
    command_line::assert_bash_completes_every_command(BROKER_EXECUTABLE);
}

#[test]
fn shells_complete_the_values_of_options_with_a_fixed_set() {
    let fish = help_output("completions fish");
    for (words, values) in [
        ("--runtime", "ring glommio epoll auto"),
        ("--log-level", "off error warn info debug trace"),
        ("--log-format", "text json"),
        ("--direct-io", "required preferred"),
        ("--pin", "auto always never"),
        ("--acknowledge", "appended written durable"),
        ("--prefault", "true false"),
        ("print-config --journal", "true false auto"),
    ] {
        let script = format!(
            r#"source <("$0" completions bash); complete=$(complete -p corelog-broker)
            complete=${{complete#*-F }}; COMP_WORDS=(corelog-broker {words} '')
            COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
            ${{complete%% *}} corelog-broker '' ${{COMP_WORDS[-2]}}; echo "${{COMPREPLY[*]}}""#
        );
        let bash =
            std::process::Command::new("bash").args(["-c", &script, BROKER_EXECUTABLE]).output();
        assert_eq!(String::from_utf8(bash.unwrap().stdout).unwrap().trim(), values, "{words}");
        let flag = format!(" -l {} ", words.rsplit("--").next().unwrap());
        assert!(fish.lines().any(|line| line.contains(&flag) && line.contains(" -a ")), "{words}");
    }
}

#[test]
fn the_manual_describes_every_option() {
    command_line::assert_manual_describes_every_option(BROKER_EXECUTABLE);
}

#[test]
fn only_the_help_of_the_server_and_of_print_config_lists_tuning_options() {
    for Help { command, options, .. } in Help::of_all_commands(BROKER_EXECUTABLE) {
        let lists_tuning = options.iter().any(|it| it == "--shards" || it.starts_with("--engine-"));
        match command.as_str() {
            "" | "print-config" => assert!(lists_tuning, "{command}"),
            "backup" => {
                assert_eq!(
                    options,
                    ["--link", "--refer-to-bucket", "--config", "--data", "--tier", "--help"]
                );
            }
            _ => assert!(!lists_tuning && options.len() <= 10, "{command}: {options:?}"),
        }
    }
}

#[test]
fn tuning_options_that_a_commands_help_omits_work_as_flags_variables_and_keys() {
    let dir = temp_dir();
    let file = dir.path().join("broker.toml");
    std::fs::write(&file, "data = 'd'\nengine_open_files = 77").unwrap();
    for command in ["backup to", "losses", "tier take-over", "tier hand-over"] {
        assert!(help_output(&format!("{command} --help")).contains("--shards"), "{command}");
        let line = format!("corelog-broker {command} --shards 3 --config");
        let args = line.split(' ').map(OsString::from).chain([file.clone().into()]);
        let variable = |name: &str| (name == "CORELOG_MEMORY_LIMIT").then(|| "1GiB".into());
        let settings = config::read(args, variable).unwrap();
        let broker = &settings.broker;
        let values = (broker.shards, broker.memory_limit, broker.engine.limits().open_files);
        assert_eq!(values, (Some(3), Some(1 << 30), 77), "{command}");
        assert!(settings.warnings.is_empty(), "{command}");
    }
}
