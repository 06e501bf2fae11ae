//! The table of what each option applies to, and the checks that follow from it.
//!
//! Every option must be in the table, which a test checks. A new combination of options that makes
//! no sense should be refused with clap's `conflicts_with` or `requires`. If a released version
//! accepts the combination, refusing it would break compatibility, so it gets an `IgnoredIf` rule
//! here, which causes a warning.

use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command};
use corelog_cli::ignored_options::{GivenOptions, Rule};

use crate::failure::Failure;
use crate::output::{destination, protected_paths};
use crate::source::input;

use ArgumentRole::{AlwaysApplies, IgnoredIf, InputPath, NeverApplies, OutputPath};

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
    /// A global option that the command always ignores, with this warning. Its help omits it.
    NeverApplies(&'static str),
}

/// A comma-separated list of commands, a comma-separated list of [argument names](name_of), and
/// the role of those arguments. The first row by which an option is ignored gives its warning.
type ArgumentRule = (&'static str, &'static str, ArgumentRole);

const COMMANDS_WITH_MESSAGE_FILTERS: &str = "show,follow,stats,extract";
/// The commands that open no segment, index or journal.
const COMMANDS_WITHOUT_FILES: &str = "bucket,decode,schema,completions,man";
const NOT_APPLICABLE: ArgumentRole = NeverApplies("has no effect on this command; omit it");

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
    (COMMANDS_WITHOUT_FILES, "no-mmap,direct", NOT_APPLICABLE),
    (
        "ls,show,follow,hex,stats,offsets,diff,extract,verify,journal,repair,index check,\
         index rebuild,index show",
        "no-mmap",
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
        NeverApplies("has no effect on repair; use verify --direct to check the files"),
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
    (COMMANDS_WITH_MESSAGE_FILTERS, "id,key,grep,not-grep", AlwaysApplies),
    (
        COMMANDS_WITH_MESSAGE_FILTERS,
        "ignore-case,fixed-strings",
        IgnoredIf(
            |it| !it.has_any_option("grep,not-grep"),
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
    ("repair", "ignore-bucket", AlwaysApplies),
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

/// The long name of an option, or the id of a positional argument.
fn name_of(argument: &Arg) -> &str {
    argument.get_long().unwrap_or(argument.get_id().as_str())
}

/// The argument names of `command`, each with its role.
fn argument_roles_of_command(
    command: &str,
) -> impl Iterator<Item = (&'static str, &'static ArgumentRole)> {
    let rows = ARGUMENT_RULES
        .iter()
        .filter(move |(commands, ..)| commands.split(',').any(|it| it == command));
    rows.flat_map(|(_, names, effect)| names.split(',').map(move |name| (name, effect)))
}

/// Hides each global option from the help of the commands that always ignore it.
pub(crate) fn hide_inapplicable_global_options(program: Command) -> Command {
    fn hide_below(parent: Command, prefix: &str, globals: &[Arg]) -> Command {
        parent.mut_subcommands(|command| {
            let name = format!("{prefix}{}", command.get_name());
            let never_applies = |global: &&Arg| {
                argument_roles_of_command(&name)
                    .any(|(it, role)| it == name_of(global) && matches!(role, NeverApplies(_)))
            };
            // A command's own definition of an option replaces the global one.
            let hidden = globals.iter().filter(never_applies).map(|it| it.clone().hide(true));
            hide_below(command.args(hidden), &format!("{name} "), globals)
        })
    }
    let globals: Vec<_> = program.get_arguments().cloned().collect();
    hide_below(program, "", &globals)
}

/// A command with the arguments that the user has typed.
pub(crate) struct Invocation<'a>(GivenOptions<'a>);

impl<'a> Invocation<'a> {
    pub(crate) fn new(program: &'a Command, matches: &'a ArgMatches) -> Invocation<'a> {
        Invocation(GivenOptions::new(program, matches))
    }

    /// Fails if writing an output could harm stored data. Otherwise returns warnings about ignored
    /// options and misplaced output files.
    pub(crate) fn validate_and_collect_warnings(&self) -> Result<Vec<String>, Failure> {
        let inputs = self.path_arguments(is_input);
        let mut misplaced = Vec::new();
        for output in self.path_arguments(is_output) {
            misplaced.extend(protected_paths::check_output_path_is_safe(&output, &inputs)?);
        }
        let ignored = self.0.ignored(&self.rules());
        let ignored = ignored.iter().flat_map(|(flags, why)| {
            flags.iter().map(move |flag| format!("warning: {flag} {why}"))
        });
        Ok(ignored
            .chain(misplaced)
            .chain(protected_paths::check_stdout_redirect_is_safe(&inputs)?)
            .collect())
    }

    fn rules(&self) -> Vec<Rule<'static>> {
        let rules =
            argument_roles_of_command(&self.0.command_name).map(|(name, role)| match role {
                _ if name == "color" && !self.has_value(name, "always") => (name, false, ""),
                IgnoredIf(is_ignored, why) => {
                    (name, self.has_any_option(name) && is_ignored(self), *why)
                }
                NeverApplies(why) => (name, true, *why),
                AlwaysApplies | InputPath | OutputPath => (name, false, ""),
            });
        rules.collect()
    }

    fn has_any_option(&self, names: &str) -> bool {
        self.0.contains_any(names)
    }

    fn has_value(&self, id: &str, value: &str) -> bool {
        self.0.matches.get_raw(id).into_iter().flatten().any(|raw| raw == value)
    }

    fn path_arguments(&self, is_wanted: fn(&ArgumentRole) -> bool) -> Vec<PathBuf> {
        let ids =
            argument_roles_of_command(&self.0.command_name).filter(|(_, effect)| is_wanted(effect));
        ids.filter_map(|(id, _)| self.0.matches.get_raw(id)).flatten().map(PathBuf::from).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::commands::args::program;

    /// Collects every argument of every subcommand of `parent` into `all`, as `command: id`.
    fn collect_arguments(parent: &Command, prefix: &str, all: &mut BTreeSet<String>) {
        for command in parent.get_subcommands().filter(|it| it.get_name() != "help") {
            let name = format!("{prefix}{}", command.get_name());
            if command.has_subcommands() {
                collect_arguments(command, &format!("{name} "), all);
                continue;
            }
            let ids = command.get_arguments().map(name_of).filter(|id| *id != "help");
            all.extend(ids.map(|id| format!("{name}: {id}")));
        }
    }

    #[test]
    fn the_argument_rules_list_exactly_the_arguments_that_each_command_defines() {
        let mut program = program();
        let mut defined = BTreeSet::new();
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
