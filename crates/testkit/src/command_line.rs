//! Checks a program's completion script and manual pages against its `--help`.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

/// What `--help` lists for the program or for one of its commands.
#[derive(Debug)]
pub struct Help {
    /// The words that select the command, such as `tier restore`. Empty for the program.
    pub command: String,
    /// The long options, with their dashes.
    pub options: Vec<String>,
    subcommands: Vec<String>,
}

fn output_of(program: &str, args: &str) -> String {
    let output = Command::new(program).args(args.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "{args}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

impl Help {
    /// Runs `program` to read the help of `command`.
    pub fn of(program: &str, command: &str) -> Help {
        let text = output_of(program, &format!("{command} --help"));
        let indent = |line: &str| line.len() - line.trim_start().len();
        let lines = || text.lines().take_while(|line| *line != "Examples:");
        let options = lines()
            .filter(|line| (2..=6).contains(&indent(line)) && line.trim_start().starts_with('-'))
            .filter_map(|line| line.split([' ', '[', '.']).find(|word| word.starts_with("--")));
        let subcommands = lines()
            .skip_while(|line| *line != "Commands:")
            .take_while(|line| !line.is_empty())
            .filter(|line| indent(line) == 2)
            .filter_map(|line| line.split_whitespace().next().filter(|name| *name != "help"));
        Help {
            command: command.trim().to_owned(),
            options: options.map(str::to_owned).collect(),
            subcommands: subcommands.map(str::to_owned).collect(),
        }
    }

    /// The help of `program` and of all its commands, at every depth.
    pub fn of_all_commands(program: &str) -> Vec<Help> {
        let mut all = Vec::new();
        let mut pending = vec![String::new()];
        while let Some(command) = pending.pop() {
            let help = Help::of(program, &command);
            assert!(help.options.iter().any(|it| it == "--help"), "{help:?}");
            pending.extend(help.subcommands.iter().map(|name| format!("{command} {name}")));
            all.push(help);
        }
        assert!(all.len() > 1, "{all:?}");
        all
    }
}

/// Asserts that after each command, bash completes all of its options and subcommands, and
/// after `man` the other commands.
pub fn assert_bash_completes_every_command(program: &str) {
    let name = Path::new(program).file_name().unwrap().display();
    let mut commands = Help::of_all_commands(program);
    let subcommands = commands[0].subcommands.iter().filter(|it| *it != "man").cloned().collect();
    commands.push(Help { command: "man".to_owned(), options: Vec::new(), subcommands });
    let mut script = output_of(program, "completions bash");
    // Call the function that is registered for the program, as bash does for an empty last word.
    writeln!(script, "registered=$(complete -p {name}); registered=${{registered#*-F }}").unwrap();
    for Help { command, .. } in &commands {
        writeln!(
            script,
            "COMP_WORDS=({name} {command} ''); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n\
             ${{registered%% *}} {name} '' ${{COMP_WORDS[-2]}}; echo \"${{COMPREPLY[*]}}\""
        )
        .unwrap();
    }
    let mut bash = Command::new("bash");
    let mut bash = bash.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdin = bash.stdin.take().unwrap();
    let writer = std::thread::spawn(move || stdin.write_all(script.as_bytes()));
    let replies = String::from_utf8(bash.wait_with_output().unwrap().stdout).unwrap();
    writer.join().unwrap().unwrap();
    assert_eq!(replies.lines().count(), commands.len(), "{replies}");
    for (help, reply) in commands.iter().zip(replies.lines()) {
        for word in help.options.iter().chain(&help.subcommands) {
            let command = &help.command;
            assert!(reply.split(' ').any(|it| it == word), "`{command}` lacks {word}: {reply:?}");
        }
    }
}

/// Asserts that each command has a manual page, which describes every argument in its help.
pub fn assert_manual_describes_every_option(program: &str) {
    for Help { command, options, .. } in Help::of_all_commands(program) {
        let page = output_of(program, &format!("man {command}")).replace("\\-", "-");
        // An entry is a `.TP` request, a line with the term, and the description.
        let entries = page.split("\n.TP\n").skip(1);
        let entries: Vec<_> = entries.map(|it| it.split_once('\n').unwrap_or((it, ""))).collect();
        for (term, description) in &entries {
            let is_missing = description.is_empty() || description.starts_with(['.', '\n']);
            assert!(!is_missing, "`{command}`: {term} has no description");
        }
        for option in options {
            let bold = format!("\\fB{option}\\fR");
            assert!(entries.iter().any(|(term, _)| term.contains(&bold)), "`{command}`: {option}");
        }
    }
}
