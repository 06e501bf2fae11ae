//! Resolves the parsed command line into a task, and runs it. Paths are expanded to segments, and
//! flags are converted to options.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use corelog_format::names;

use crate::commands::args::{Args, Command};
use crate::commands::bucket;
use crate::commands::bucket::args::BucketArgs;
use crate::commands::decode;
use crate::commands::decode::args::{DecodeArgs, WireType};
use crate::commands::diff;
use crate::commands::diff::args::DiffArgs;
use crate::commands::extract;
use crate::commands::extract::args::ExtractArgs;
use crate::commands::follow;
use crate::commands::follow::StartFrom;
use crate::commands::follow::args::FollowArgs;
use crate::commands::hex;
use crate::commands::hex::args::HexArgs;
use crate::commands::hex::{HexOptions, SearchTarget};
use crate::commands::journal;
use crate::commands::journal::args::JournalArgs;
use crate::commands::ls;
use crate::commands::ls::args::LsArgs;
use crate::commands::maintenance::MaintenanceTask;
use crate::commands::offsets;
use crate::commands::offsets::args::OffsetsArgs;
use crate::commands::show;
use crate::commands::show::RowPrinter;
use crate::commands::stats;
use crate::commands::stats::args::StatsArgs;
use crate::commands::topic_args::TopicArgs;
use crate::failure::Failure;
use crate::output::destination::is_stdout;
use crate::output::progress::{self, CommandProgress};
use crate::output::rows::RowFormat;
use crate::output::style::Style;
use crate::scan::journal::backlog::Backlog;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::{self, AcceptedInputs, Discovery, Partition};
use crate::source::{AccessOptions, kind};

/// A resolved command that is ready to run.
pub(crate) struct ResolvedCommand {
    /// How files are opened.
    pub(crate) file_access: AccessOptions,
    /// How text output is styled.
    pub(crate) style: Style,
    warnings: Vec<String>,
    task: SubcommandTask,
    _progress: Option<CommandProgress>,
}

enum SubcommandTask {
    Ls { args: LsArgs, wide: bool },
    Show { discovery: Discovery, row_printer: RowPrinter },
    Hex { discovery: Discovery, target: SearchTarget, options: HexOptions },
    Follow { path: PathBuf, topics: TopicArgs, from: StartFrom, row_printer: RowPrinter },
    Stats { discovery: Discovery, selection: Selection, output: stats::StatsOutputOptions },
    Diff(DiffArgs),
    Offsets(OffsetsArgs),
    Extract { discovery: Discovery, selection: Selection, target: extract::ExtractDestination },
    HexIndexOrManifest { path: PathBuf, position: u64, options: HexOptions },
    Journal(JournalArgs),
    Bucket(BucketArgs),
    Maintenance(MaintenanceTask),
    DecodeArgument { wire_type: WireType, hex: String },
    DecodeStdin { wire_type: WireType },
}

impl SubcommandTask {
    /// Whether the task continues even if the reader of its output closes the pipe. That is
    /// necessary if its exit code reports the result of checking the whole input.
    fn continues_after_closed_pipe(&self) -> bool {
        match self {
            SubcommandTask::Diff(_)
            | SubcommandTask::Bucket(_)
            | SubcommandTask::DecodeArgument { .. } => true,
            SubcommandTask::Journal(args) => !args.prints_messages(),
            SubcommandTask::Maintenance(maintenance) => matches!(
                maintenance,
                MaintenanceTask::Verify { .. }
                    | MaintenanceTask::IndexCheckOrRebuild { .. }
                    | MaintenanceTask::Repair { .. }
            ),
            _ => false,
        }
    }
}

impl ResolvedCommand {
    /// Finds the files under the given paths. Errors are kept, and reported when the job runs.
    pub(crate) fn from_args(args: Args) -> ResolvedCommand {
        let progress = name_on_progress_line(&args.command).and_then(CommandProgress::start);
        let select = match &args.command {
            Command::Show(args) => Some(&args.select),
            Command::Follow(args) => Some(&args.select),
            Command::Stats(args) => Some(&args.select),
            Command::Extract(args) => Some(&args.select),
            _ => None,
        };
        let warnings = select.map(|select| select.warnings(now_us())).unwrap_or_default();
        let task = match args.command {
            Command::Ls(ls) => SubcommandTask::Ls { args: ls, wide: args.wide },
            Command::Show(show) => SubcommandTask::Show {
                discovery: show
                    .topics
                    .discover_partitions(&show.paths, AcceptedInputs::SegmentsFromAnySource),
                row_printer: RowPrinter {
                    format: RowFormat {
                        ndjson: show.json || show.rows.ndjson,
                        is_in_json_array: show.json,
                        ..show.rows.row_format()
                    },
                    selection: Selection {
                        last_messages_count: show.tail,
                        ..show.select.resolve(now_us())
                    },
                    order: if show.reverse { Order::Backwards } else { Order::Forwards },
                    rows_to_skip: show.skip,
                    rows_remaining: show.limit.unwrap_or(u64::MAX),
                    json_list: None,
                    has_payload_option: show.rows.payload.is_some(),
                },
            },
            Command::Hex(hex) => hex_task(hex),
            Command::Follow(follow) => follow_task(follow),
            Command::Stats(StatsArgs { paths, topics, select, svg, json }) => {
                SubcommandTask::Stats {
                    discovery: topics
                        .discover_partitions(&paths, AcceptedInputs::SegmentsFromAnySource),
                    selection: select.resolve(now_us()),
                    output: stats::StatsOutputOptions { json, svg },
                }
            }
            Command::Diff(args) => SubcommandTask::Diff(args),
            Command::Offsets(args) => SubcommandTask::Offsets(args),
            Command::Extract(extract) => extract_task(extract),
            Command::Verify(args) => {
                SubcommandTask::Maintenance(MaintenanceTask::from_verify_args(args))
            }
            Command::Journal(args) => SubcommandTask::Journal(args),
            Command::Bucket(args) => SubcommandTask::Bucket(args),
            Command::Index(args) => {
                SubcommandTask::Maintenance(MaintenanceTask::from_index_command(args.command))
            }
            Command::Repair(args) => {
                SubcommandTask::Maintenance(MaintenanceTask::from_repair_args(&args))
            }
            Command::Schema(args) => {
                SubcommandTask::Maintenance(MaintenanceTask::Schema(args.output))
            }
            Command::Completions(args) => {
                SubcommandTask::Maintenance(MaintenanceTask::Completions(args.shell))
            }
            Command::Man(args) => SubcommandTask::Maintenance(MaintenanceTask::Man(args.command)),
            Command::Decode(DecodeArgs { wire_type, hex }) if hex.is_empty() || hex == ["-"] => {
                SubcommandTask::DecodeStdin { wire_type }
            }
            Command::Decode(DecodeArgs { wire_type, hex }) => {
                SubcommandTask::DecodeArgument { wire_type, hex: hex.join(" ") }
            }
        };
        let access = AccessOptions {
            use_mmap: !args.no_mmap,
            use_direct_io: args.direct,
            ignore_locks: false,
        };
        ResolvedCommand {
            file_access: access,
            style: Style::for_stdout(args.color, args.wide),
            warnings,
            task,
            _progress: progress,
        }
    }

    pub(crate) fn run(self, session: &mut Session) -> Result<(), Failure> {
        if self.task.continues_after_closed_pipe() {
            session.ignore_closed_pipe();
        }
        for warning in self.warnings {
            session.print_diagnostic(warning)?;
        }
        match self.task {
            SubcommandTask::Ls { args, wide } => ls::run(session, &args, wide),
            SubcommandTask::Show { discovery: found, row_printer: rows } => {
                let partitions = report_discovery_problems(session, found)?;
                show::run(session, &partitions, rows)
            }
            SubcommandTask::Hex { discovery: found, target, options } => {
                let partitions = report_discovery_problems(session, found)?;
                for partition in &partitions {
                    Backlog::read(session, partition)?
                        .report_omitted_by_command(session, partition, "hex")?;
                }
                match partitions[..] {
                    [] => Ok(()),
                    _ => hex::run(session, &partitions, target, options),
                }
            }
            SubcommandTask::Follow { path, topics, from, row_printer: rows } => {
                follow::run(session, &path, &topics, from, rows)
            }
            SubcommandTask::Stats { discovery: found, selection, output } => {
                let partitions = report_discovery_problems(session, found)?;
                stats::run(session, &partitions, &selection, &output)
            }
            SubcommandTask::Diff(args) => diff::run(session, &args),
            SubcommandTask::Offsets(args) => offsets::run(session, &args),
            SubcommandTask::Extract { discovery: found, selection, target } => {
                let partitions = report_discovery_problems(session, found)?;
                extract::run(session, &partitions, &selection, target)
            }
            SubcommandTask::HexIndexOrManifest { path, position: at, options } => {
                hex::show_index_or_manifest_record(session, &path, at, options)
            }
            SubcommandTask::Journal(args) => journal::run(session, &args),
            SubcommandTask::Bucket(args) => bucket::run(session, &args),
            SubcommandTask::Maintenance(maintenance) => maintenance.run(session),
            SubcommandTask::DecodeArgument { wire_type, hex } => {
                decode::decode_argument(session, wire_type, hex)
            }
            SubcommandTask::DecodeStdin { wire_type } => decode::decode_stdin(session, wire_type),
        }
    }
}

/// Returns `None` for a command that has no progress line.
fn name_on_progress_line(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Ls(_) => "ls",
        Command::Show(_) => "show",
        Command::Hex(_) => "hex",
        Command::Stats(_) => "stats",
        Command::Offsets(_) => "offsets",
        Command::Diff(_) => "diff",
        // The command of `--pipe` may write to the terminal at any time.
        Command::Extract(args) if args.pipe.is_none() => "extract",
        Command::Verify(_) => "verify",
        Command::Journal(_) => "journal",
        Command::Bucket(_) => "bucket",
        Command::Index(_) => "index",
        Command::Repair(_) => "repair",
        _ => return None,
    })
}

fn hex_task(hex: HexArgs) -> SubcommandTask {
    let HexArgs { path, offset, at, all, json } = hex;
    let options = HexOptions { show_all_frames: all, json };
    let has_fixed_size_records = kind::has_index_name(&path)
        || path.file_name().is_some_and(|name| name == names::MANIFEST_FILE);
    match (at, offset) {
        (Some(at), _) if has_fixed_size_records => {
            SubcommandTask::HexIndexOrManifest { path, position: at, options }
        }
        (at, offset) => {
            let target = at.map(SearchTarget::Position).or(offset.map(SearchTarget::Offset));
            let target = target.unwrap_or(SearchTarget::Position(0));
            SubcommandTask::Hex { discovery: discover::discover(&[path]), target, options }
        }
    }
}

fn follow_task(follow: FollowArgs) -> SubcommandTask {
    let rows = RowPrinter {
        format: RowFormat { ndjson: follow.json || follow.rows.ndjson, ..follow.rows.row_format() },
        selection: Selection {
            last_messages_count: follow.tail,
            ..follow.select.resolve(now_us())
        },
        order: Order::Forwards,
        rows_to_skip: 0,
        rows_remaining: follow.limit.unwrap_or(u64::MAX),
        json_list: None,
        has_payload_option: follow.rows.payload.is_some(),
    };
    SubcommandTask::Follow {
        path: follow.path,
        topics: follow.topics,
        from: follow.from,
        row_printer: rows,
    }
}

fn extract_task(extract: ExtractArgs) -> SubcommandTask {
    let ExtractArgs { paths, topics, select, tail, format, output, payload, pipe, framing } =
        extract;
    let output = output.filter(|path| !is_stdout(path));
    let target = match pipe {
        Some(command) => extract::ExtractDestination::Pipe { command, framing },
        None => {
            extract::ExtractDestination::FileOrStdout { format, payload_encoding: payload, output }
        }
    };
    let selection = Selection { last_messages_count: tail, ..select.resolve(now_us()) };
    SubcommandTask::Extract {
        discovery: topics.discover_partitions(&paths, AcceptedInputs::SegmentsFromAnySource),
        selection,
        target,
    }
}

/// Returns the current time in microseconds, which is the reference for relative times.
fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Reports the ignored entries, missing files and failures in `found`, and returns its partitions.
/// Their files become part of the total on the progress line.
pub(crate) fn report_discovery_problems(
    session: &mut Session,
    found: Discovery,
) -> Result<Vec<Partition>, Failure> {
    for line in found.ignored_entry_messages {
        session.print_diagnostic(line)?;
    }
    for line in found.missing_data_messages {
        session.record_damage();
        session.print_diagnostic(line)?;
    }
    for failure in found.failures {
        session.report_failure(failure)?;
    }
    let segments = found.partitions.iter().flat_map(|partition| &partition.segments);
    progress::expect_files(segments.map(|segment| &*segment.path));
    Ok(found.partitions)
}
