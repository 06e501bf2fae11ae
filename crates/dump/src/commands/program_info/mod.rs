//! The commands that describe the program: JSON schemas of its outputs, shell completions and
//! manual pages.

pub(crate) mod args;

use std::io::Write;

use clap::{Arg, Command, ValueHint};
use corelog_cli::completions::{self, Shell};
use corelog_cli::manual;
use serde_json::{Value, json};

use crate::commands::args::program;
use crate::commands::program_info::args::JsonOutputKind;
use crate::failure::Failure;
use crate::session::Session;

const JOURNAL_SCHEMA: &str = include_str!("../../../schemas/journal.json");

/// The JSON Schema of an output.
fn schema_of(output: JsonOutputKind) -> String {
    let text = match output {
        JsonOutputKind::Show => {
            let lists =
                [("batches", JsonOutputKind::ShowBatch), ("messages", JsonOutputKind::ShowMessage)];
            return document_schema("show --json", &lists);
        }
        JsonOutputKind::IndexShow => {
            return document_schema(
                "index show --json",
                &[("entries", JsonOutputKind::IndexEntry)],
            );
        }
        JsonOutputKind::Verify => {
            let verify = include_str!("../../../schemas/verify.json");
            return schema_with_journal_definitions(verify, &["u64", "extent", "journal"]);
        }
        JsonOutputKind::Journal => JOURNAL_SCHEMA,
        JsonOutputKind::Bucket => include_str!("../../../schemas/bucket.json"),
        JsonOutputKind::Repair => include_str!("../../../schemas/repair.json"),
        JsonOutputKind::Index => include_str!("../../../schemas/index.json"),
        JsonOutputKind::IndexEntry => include_str!("../../../schemas/index-entry.json"),
        JsonOutputKind::Ls => {
            return schema_with_journal_definitions(
                include_str!("../../../schemas/ls.json"),
                &["u64", "extent"],
            );
        }
        JsonOutputKind::Stats => include_str!("../../../schemas/stats.json"),
        JsonOutputKind::Offsets => include_str!("../../../schemas/offsets.json"),
        JsonOutputKind::Hex => include_str!("../../../schemas/hex.json"),
        JsonOutputKind::Diff => include_str!("../../../schemas/diff.json"),
        JsonOutputKind::ShowBatch | JsonOutputKind::FollowBatch => {
            include_str!("../../../schemas/show-batch.json")
        }
        // All commands that print messages use the same line format.
        JsonOutputKind::ShowMessage | JsonOutputKind::FollowMessage | JsonOutputKind::Extract => {
            include_str!("../../../schemas/show-message.json")
        }
        JsonOutputKind::Decode => include_str!("../../../schemas/decode.json"),
    };
    text.to_owned()
}

/// Returns the schema `text`, extended with the definitions `names` from the journal's schema.
fn schema_with_journal_definitions(text: &str, names: &[&str]) -> String {
    let parse = |text| serde_json::from_str::<Value>(text).expect("schemas are JSON");
    let mut schema = parse(text);
    let journal = parse(JOURNAL_SCHEMA);
    for name in names {
        schema["$defs"][name] = journal["$defs"][name].clone();
    }
    format!("{schema:#}\n")
}

/// Builds the schema of a JSON document that contains exactly one of `lists`. Each list is given by
/// its key and by the NDJSON output whose schema its items have.
fn document_schema(command: &str, lists: &[(&str, JsonOutputKind)]) -> String {
    let forms = lists.iter().map(|&(name, line)| {
        let mut items: Value = serde_json::from_str(&schema_of(line)).expect("schemas are JSON");
        // The embedded schema needs its own `$id`, so that its internal references still resolve.
        items["$id"] = json!(format!("urn:corelog-dump:{name}"));
        let properties = json!({"schema": {"const": 1}, name: {"type": "array", "items": items}});
        json!({"required": ["schema", name], "properties": properties})
    });
    let schema = json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": format!("corelog-dump {command}"),
        "type": "object",
        "oneOf": Value::from_iter(forms),
    });
    format!("{schema:#}\n")
}

pub(crate) fn print_schema(session: &mut Session, output: JsonOutputKind) -> Result<(), Failure> {
    Ok(session.out.write_all(schema_of(output).as_bytes())?)
}

pub(crate) fn print_completions(session: &mut Session, shell: Shell) -> Result<(), Failure> {
    let script = completions::script(with_suggested_values(program()), shell);
    Ok(session.out.write_all(script.as_bytes())?)
}

/// Suggests the keywords of the options that also take other values, and file names only for paths.
fn with_suggested_values(command: Command) -> Command {
    let suggest = |arg: Arg| match arg.get_long() {
        Some("from") => arg.value_parser(["start", "end"]),
        Some("time") => arg.value_parser(["today", "yesterday"]),
        Some("pipe") => arg.value_hint(ValueHint::CommandString),
        Some(_)
            if arg.get_action().takes_values() && arg.get_value_hint() == ValueHint::Unknown =>
        {
            arg.value_hint(ValueHint::Other)
        }
        _ => arg,
    };
    command.mut_args(suggest).mut_subcommands(with_suggested_values)
}

/// Prints the manual page of the program, or of the command that these words name.
pub(crate) fn print_man_page(session: &mut Session, words: &[String]) -> Result<(), Failure> {
    let page = manual::page(program(), words).map_err(Failure::Other)?;
    Ok(session.out.write_all(page.as_bytes())?)
}
