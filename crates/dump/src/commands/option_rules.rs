//! The table of what each option applies to, and the checks that follow from it.
//!
//! Every option must be in the table, which a test checks. A new combination of options that makes
//! no sense should be refused with clap's `conflicts_with` or `requires`. If a released version
//! accepts the combination, refusing it would break compatibility, so it gets an `IgnoredIf` rule
//! here, which causes a warning.

use std::path::PathBuf;

use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::failure::Failure;
use crate::output::{destination, protected_paths};
use crate::source::input;

use ArgumentRole::{AlwaysApplies, IgnoredIf, InputPath, OutputPath};

/// How an argument takes effect.
enum ArgumentRole {
    /// The argument takes effect in every combination that clap accepts.
    AlwaysApplies,
    /// The argument names something that the command reads.
    InputPath,
    /// The argument names a file that the command creates.
    OutputPath,
    /// The option is ignored if the function returns true. The text is the end of the resulting
    /// warning.
    IgnoredIf(fn(&Invocation<'_>) -> bool, &'static str),
}

/// A comma-separated list of commands, a comma-separated list of argument ids, and the role of
/// those arguments. All matching rows apply.
type ArgumentRule = (&'static str, &'static str, ArgumentRole);

const COMMANDS_WITH_MESSAGE_FILTERS: &str = "show,follow,stats,extract";
/// The commands that open no segment, index or journal.
const COMMANDS_WITHOUT_FILES: &str = "bucket,decode,schema,completions,man";
const NOT_APPLICABLE: ArgumentRole = IgnoredIf(|_| true, "has no effect on this command; omit it");

const ARGUMENT_RULES: &[ArgumentRule] = &[
    // Paths.
    (
        "ls,show,stats,offsets,extract,verify,journal,repair,index check,index rebuild,index show",
        "paths",
        InputPath,
    ),
    ("follow,hex", "path", InputPath),
    ("diff", "a,b", InputPath),
    ("bucket", "url", InputPath),
    ("extract", "output", OutputPath),
    ("stats", "svg", OutputPath),
    // Global options. `--color` causes a warning only with the value `always`.
    (COMMANDS_WITHOUT_FILES, "no_mmap,direct", NOT_APPLICABLE),
    (
        "ls,show,follow,hex,stats,offsets,diff,extract,verify,journal,repair,index check,\
         index rebuild,index show",
        "no_mmap",
        AlwaysApplies,
    ),
    ("follow,offsets", "direct", AlwaysApplies),
    (
        "ls,show,hex,stats,diff,extract,verify,journal,index check,index show",
        "direct",
        IgnoredIf(
            |it| it.path_arguments(is_input).iter().any(|path| input::needs_temporary_copy(path)),
            "has no effect on pipes and compressed files, which are copied; pass a plain file",
        ),
    ),
    (
        "repair",
        "direct",
        IgnoredIf(|_| true, "has no effect on repair; use verify --direct to check the files"),
    ),
    (
        "index rebuild",
        "direct",
        IgnoredIf(
            |it| it.has_any_option("apply"),
            "applies to the check, but not to the rebuilding; omit it",
        ),
    ),
    (
        "hex,stats,offsets,diff,extract,verify,bucket,repair,index check,index rebuild,index show,\
         decode,schema,completions,man",
        "wide",
        NOT_APPLICABLE,
    ),
    (
        "extract,verify,bucket,repair,index check,index rebuild,decode,schema,completions,man",
        "color",
        NOT_APPLICABLE,
    ),
    ("ls,show,follow,journal", "wide", IGNORED_WITH_JSON),
    ("ls,show,follow,journal,hex,stats,offsets,diff,index show", "color", IGNORED_WITH_JSON),
    (
        "journal",
        "wide,color",
        IgnoredIf(
            |it| !it.has_any_option("messages,payload"),
            "applies only to messages; add --messages",
        ),
    ),
    (
        "stats",
        "color",
        IgnoredIf(
            |it| it.path_arguments(is_output).iter().any(|path| destination::is_stdout(path)),
            "has no effect on SVG; omit it",
        ),
    ),
    // Selection options.
    ("ls,show,follow,stats,offsets,extract,verify", "stream,topic,partition", AlwaysApplies),
    (COMMANDS_WITH_MESSAGE_FILTERS, "id,key,grep,not_grep", AlwaysApplies),
    (
        COMMANDS_WITH_MESSAGE_FILTERS,
        "ignore_case",
        IgnoredIf(
            |it| !it.has_any_option("grep,not_grep"),
            "applies only to --grep and --not-grep; add one",
        ),
    ),
    ("show,stats,extract", "offset,time", AlwaysApplies),
    (
        "follow",
        "offset,time",
        IgnoredIf(
            |it| !it.has_any_option("from,tail"),
            "filters only new messages, because follow starts at the end; add --from start to \
             include the stored ones",
        ),
    ),
    // Options of single commands.
    (
        "ls,show,follow,hex,stats,offsets,diff,verify,journal,bucket,repair,index check,\
         index rebuild,index show",
        "json",
        AlwaysApplies,
    ),
    ("ls", "summary", AlwaysApplies),
    ("show,follow", "tail,messages,ndjson,payload,limit", AlwaysApplies),
    ("show", "skip,reverse", AlwaysApplies),
    ("follow", "from", AlwaysApplies),
    ("hex", "offset,at,all", AlwaysApplies),
    ("offsets", "consumer,group", AlwaysApplies),
    ("diff", "shared", AlwaysApplies),
    ("extract", "tail,format,pipe", AlwaysApplies),
    (
        "extract",
        "payload",
        IgnoredIf(
            |it| !it.has_value("format", "ndjson"),
            "has no effect on raw batches; add --format ndjson, or use --pipe cat for bare payloads",
        ),
    ),
    // `--framing` can occur without `--pipe`, because clap ignores `requires` if the required
    // option conflicts with an option that is present.
    (
        "extract",
        "framing",
        IgnoredIf(
            |it| !it.has_any_option("pipe"),
            "applies only to --pipe; use --pipe cat for framed payloads",
        ),
    ),
    (
        "extract",
        "output",
        IgnoredIf(
            |it| {
                it.has_value("format", "ndjson")
                    && it.path_arguments(is_output).iter().any(|path| path.is_dir())
            },
            "is a directory, so the NDJSON file is named like a segment; pass a file name",
        ),
    ),
    ("verify", "level,jobs", AlwaysApplies),
    ("journal", "records,messages,incarnation,payload,ndjson", AlwaysApplies),
    ("bucket", "verify,segments,incarnation", AlwaysApplies),
    ("repair,index rebuild", "apply", AlwaysApplies),
    ("repair", "ignore_bucket", AlwaysApplies),
    ("index show", "ndjson", AlwaysApplies),
    ("decode", "wire_type,hex", AlwaysApplies),
    ("schema", "output", AlwaysApplies),
    ("completions", "shell", AlwaysApplies),
    ("man", "command", AlwaysApplies),
];

const IGNORED_WITH_JSON: ArgumentRole =
    IgnoredIf(|it| it.has_any_option("json,ndjson"), "has no effect on JSON; omit it");

fn is_input(effect: &ArgumentRole) -> bool {
    matches!(effect, InputPath)
}

fn is_output(effect: &ArgumentRole) -> bool {
    matches!(effect, OutputPath)
}

/// The argument ids of `command`, each with its role.
fn argument_roles_of_command(
    command: &str,
) -> impl Iterator<Item = (&'static str, &'static ArgumentRole)> {
    let rows = ARGUMENT_RULES
        .iter()
        .filter(move |(commands, ..)| commands.split(',').any(|it| it == command));
    rows.flat_map(|(_, ids, effect)| ids.split(',').map(move |id| (id, effect)))
}

/// A command with the arguments that the user has typed.
pub(crate) struct Invocation<'a> {
    command: String,
    matches: &'a ArgMatches,
}

impl<'a> Invocation<'a> {
    pub(crate) fn new(mut matches: &'a ArgMatches) -> Invocation<'a> {
        let mut words = Vec::new();
        while let Some((word, inner)) = matches.subcommand() {
            words.push(word);
            matches = inner;
        }
        Invocation { command: words.join(" "), matches }
    }

    /// Fails if writing an output could harm stored data. Otherwise returns warnings about ignored
    /// options and misplaced output files.
    pub(crate) fn validate_and_collect_warnings(&self) -> Result<Vec<String>, Failure> {
        let inputs = self.path_arguments(is_input);
        let mut misplaced = Vec::new();
        for output in self.path_arguments(is_output) {
            misplaced.extend(protected_paths::check_output_path_is_safe(&output, &inputs)?);
        }
        let ignored =
            argument_roles_of_command(&self.command).filter_map(|(id, effect)| match effect {
                IgnoredIf(is_ignored, why) if self.is_option_requested(id) && is_ignored(self) => {
                    Some(format!("warning: --{} {why}", id.replace('_', "-")))
                }
                _ => None,
            });
        Ok(ignored
            .chain(misplaced)
            .chain(protected_paths::check_stdout_redirect_is_safe(&inputs)?)
            .collect())
    }

    fn is_option_requested(&self, id: &str) -> bool {
        if id == "color" { self.has_value(id, "always") } else { self.has_any_option(id) }
    }

    /// Whether any of the comma-separated `ids` was given on the command line. Ids that the command
    /// does not define are allowed.
    fn has_any_option(&self, ids: &str) -> bool {
        ids.split(',').any(|id| {
            self.matches.ids().any(|present| present == id)
                && self.matches.value_source(id) == Some(ValueSource::CommandLine)
        })
    }

    fn has_value(&self, id: &str, value: &str) -> bool {
        self.matches.get_raw(id).into_iter().flatten().any(|raw| raw == value)
    }

    fn path_arguments(&self, is_wanted: fn(&ArgumentRole) -> bool) -> Vec<PathBuf> {
        let ids = argument_roles_of_command(&self.command).filter(|(_, effect)| is_wanted(effect));
        ids.filter_map(|(id, _)| self.matches.get_raw(id)).flatten().map(PathBuf::from).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Command, CommandFactory};

    use super::*;
    use crate::commands::args::Args;

    /// Collects every argument of every subcommand of `parent` into `all`, as `command: id`.
    fn collect_arguments(parent: &Command, prefix: &str, all: &mut BTreeSet<String>) {
        for command in parent.get_subcommands().filter(|it| it.get_name() != "help") {
            let name = format!("{prefix}{}", command.get_name());
            if command.has_subcommands() {
                collect_arguments(command, &format!("{name} "), all);
                continue;
            }
            let ids = command.get_arguments().map(|it| it.get_id()).filter(|id| *id != "help");
            all.extend(ids.map(|id| format!("{name}: {id}")));
        }
    }

    #[test]
    fn the_argument_rules_list_exactly_the_arguments_that_each_command_defines() {
        let (mut program, mut defined) = (Args::command(), BTreeSet::new());
        program.build();
        collect_arguments(&program, "", &mut defined);
        let commands = ARGUMENT_RULES.iter().flat_map(|(commands, ..)| commands.split(','));
        let listed: BTreeSet<String> = commands
            .flat_map(|command| {
                argument_roles_of_command(command).map(move |(id, _)| format!("{command}: {id}"))
            })
            .collect();
        let differences: Vec<_> = defined.symmetric_difference(&listed).collect();
        assert!(
            differences.is_empty(),
            "update ARGUMENT_RULES for these arguments: {differences:?}"
        );
    }
}
