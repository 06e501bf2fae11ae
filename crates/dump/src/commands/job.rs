//! Resolves the parsed command line into a task, and runs it. Paths are expanded to segments, and
//! flags are converted to options.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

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
use crate::commands::hex::{HexOptions, Target};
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
use crate::output::rows::RowFormat;
use crate::output::style::Style;
use crate::output::destination::is_stdout;
use crate::scan::journal::backlog::Backlog;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::{self, AcceptedInputs, Discovery, Partition};
use crate::source::{AccessOptions, kind};

/// A resolved command that is ready to run.
pub(crate) struct Job {
    /// How files are opened.
    pub(crate) access: AccessOptions,
    /// How text output is styled.
    pub(crate) style: Style,
    warnings: Vec<String>,
    task: Task,
}

enum Task {
    Ls { args: LsArgs, wide: bool },
    Show { found: Discovery, rows: RowPrinter },
    Hex { found: Discovery, target: Target, options: HexOptions },
    Follow { path: PathBuf, topics: TopicArgs, from: StartFrom, rows: RowPrinter },
    Stats { found: Discovery, selection: Selection, output: stats::StatsOutput },
    Diff(DiffArgs),
    Offsets(OffsetsArgs),
    Extract { found: Discovery, selection: Selection, target: extract::Target },
    HexRecord { path: PathBuf, at: u64, options: HexOptions },
    Journal(JournalArgs),
    Bucket(BucketArgs),
    Maintenance(MaintenanceTask),
    DecodeOne { wire_type: WireType, hex: String },
    DecodeLines { wire_type: WireType },
}

impl Task {
    /// Whether the task continues even if the reader of its output closes the pipe. That is
    /// necessary if its exit code reports the result of checking the whole input.
    fn needs_whole_input(&self) -> bool {
        match self {
            Task::Diff(_) | Task::Bucket(_) | Task::DecodeOne { .. } => true,
            Task::Journal(args) => !args.prints_messages(),
            Task::Maintenance(maintenance) => matches!(
                maintenance,
                MaintenanceTask::Verify { .. }
                    | MaintenanceTask::Index { .. }
                    | MaintenanceTask::Repair { .. }
            ),
            _ => false,
        }
    }
}

impl Job {
    /// Finds the files under the given paths. Errors are kept, and reported when the job runs.
    pub(crate) fn resolve(args: Args) -> Job {
        let select = match &args.command {
            Command::Show(args) => Some(&args.select),
            Command::Follow(args) => Some(&args.select),
            Command::Stats(args) => Some(&args.select),
            Command::Extract(args) => Some(&args.select),
            _ => None,
        };
        let warnings = select.map(|select| select.warnings(now_us())).unwrap_or_default();
        let task = match args.command {
            Command::Ls(ls) => Task::Ls { args: ls, wide: args.wide },
            Command::Show(show) => Task::Show {
                found: show.topics.discover(&show.paths, AcceptedInputs::AnySegments),
                rows: RowPrinter {
                    format: RowFormat {
                        ndjson: show.json || show.rows.ndjson,
                        in_list: show.json,
                        ..show.rows.row_format()
                    },
                    selection: Selection { tail_count: show.tail, ..show.select.resolve(now_us()) },
                    order: if show.reverse { Order::Backwards } else { Order::Forwards },
                    skip: show.skip,
                    limit: show.limit.unwrap_or(u64::MAX),
                    list: None,
                },
            },
            Command::Hex(hex) => hex_task(hex),
            Command::Follow(follow) => follow_task(follow),
            Command::Stats(StatsArgs { paths, topics, select, svg, json }) => Task::Stats {
                found: topics.discover(&paths, AcceptedInputs::AnySegments),
                selection: select.resolve(now_us()),
                output: stats::StatsOutput { json, svg },
            },
            Command::Diff(args) => Task::Diff(args),
            Command::Offsets(args) => Task::Offsets(args),
            Command::Extract(extract) => extract_task(extract),
            Command::Verify(args) => Task::Maintenance(MaintenanceTask::verify(args)),
            Command::Journal(args) => Task::Journal(args),
            Command::Bucket(args) => Task::Bucket(args),
            Command::Index(args) => Task::Maintenance(MaintenanceTask::index(args.command)),
            Command::Repair(args) => Task::Maintenance(MaintenanceTask::repair(&args)),
            Command::Schema(args) => Task::Maintenance(MaintenanceTask::Schema(args.output)),
            Command::Completions(args) => {
                Task::Maintenance(MaintenanceTask::Completions(args.shell))
            }
            Command::Man(args) => Task::Maintenance(MaintenanceTask::Man(args.command)),
            Command::Decode(DecodeArgs { wire_type, hex }) if hex.is_empty() || hex == ["-"] => {
                Task::DecodeLines { wire_type }
            }
            Command::Decode(DecodeArgs { wire_type, hex }) => {
                Task::DecodeOne { wire_type, hex: hex.join(" ") }
            }
        };
        let progress = !matches!(task, Task::Show { .. } | Task::Follow { .. });
        let access = AccessOptions {
            map: !args.no_mmap,
            use_direct_io: args.direct,
            ignore_locks: false,
            progress,
        };
        Job { access, style: Style::for_stdout(args.color, args.wide), warnings, task }
    }

    pub(crate) fn run(self, session: &mut Session) -> Result<(), Failure> {
        if self.task.needs_whole_input() {
            session.ignore_closed_pipe();
        }
        for warning in self.warnings {
            session.report(warning)?;
        }
        match self.task {
            Task::Ls { args, wide } => ls::run(session, &args, wide),
            Task::Show { found, rows } => {
                let partitions = report_discovery(session, found)?;
                show::run(session, &partitions, rows)
            }
            Task::Hex { found, target, options } => {
                let partitions = report_discovery(session, found)?;
                for partition in &partitions {
                    Backlog::of(session, partition)?.report_omitted(session, partition, "hex")?;
                }
                match partitions[..] {
                    [] => Ok(()),
                    _ => hex::run(session, &partitions, target, options),
                }
            }
            Task::Follow { path, topics, from, rows } => {
                follow::run(session, &path, &topics, from, rows)
            }
            Task::Stats { found, selection, output } => {
                let partitions = report_discovery(session, found)?;
                stats::run(session, &partitions, &selection, &output)
            }
            Task::Diff(args) => diff::run(session, &args),
            Task::Offsets(args) => offsets::run(session, &args),
            Task::Extract { found, selection, target } => {
                let partitions = report_discovery(session, found)?;
                extract::run(session, &partitions, &selection, target)
            }
            Task::HexRecord { path, at, options } => hex::show_record(session, &path, at, options),
            Task::Journal(args) => journal::run(session, &args),
            Task::Bucket(args) => bucket::run(session, &args),
            Task::Maintenance(maintenance) => maintenance.run(session),
            Task::DecodeOne { wire_type, hex } => decode::decode_argument(session, wire_type, hex),
            Task::DecodeLines { wire_type } => decode::decode_stdin(session, wire_type),
        }
    }
}

fn hex_task(hex: HexArgs) -> Task {
    let HexArgs { path, offset, at, all, json } = hex;
    let options = HexOptions { all, json };
    let has_fixed_size_records =
        kind::has_index_name(&path) || path.file_name().is_some_and(|name| name == "manifest");
    match (at, offset) {
        (Some(at), _) if has_fixed_size_records => Task::HexRecord { path, at, options },
        (at, offset) => {
            let target = at.map(Target::Position).or(offset.map(Target::Offset));
            let target = target.unwrap_or(Target::Position(0));
            Task::Hex { found: discover::discover(&[path]), target, options }
        }
    }
}

fn follow_task(follow: FollowArgs) -> Task {
    let rows = RowPrinter {
        format: RowFormat { ndjson: follow.json || follow.rows.ndjson, ..follow.rows.row_format() },
        selection: Selection { tail_count: follow.tail, ..follow.select.resolve(now_us()) },
        order: Order::Forwards,
        skip: 0,
        limit: follow.limit.unwrap_or(u64::MAX),
        list: None,
    };
    Task::Follow { path: follow.path, topics: follow.topics, from: follow.from, rows }
}

fn extract_task(extract: ExtractArgs) -> Task {
    let ExtractArgs { paths, topics, select, tail, format, output, payload, pipe, framing } =
        extract;
    let output = output.filter(|path| !is_stdout(path));
    let target = match pipe {
        Some(command) => extract::Target::Pipe { command, framing },
        None => extract::Target::Copy { format, payload, output },
    };
    let selection = Selection { tail_count: tail, ..select.resolve(now_us()) };
    Task::Extract { found: topics.discover(&paths, AcceptedInputs::AnySegments), selection, target }
}

/// Returns the current time in microseconds, which is the reference for relative times.
fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Reports the ignored entries, missing files and failures in `found`, and returns its partitions.
pub(crate) fn report_discovery(
    session: &mut Session,
    found: Discovery,
) -> Result<Vec<Partition>, Failure> {
    for line in found.ignored {
        session.report(line)?;
    }
    for line in found.missing {
        session.damage_found();
        session.report(line)?;
    }
    for failure in found.failures {
        session.fail(failure)?;
    }
    Ok(found.partitions)
}
