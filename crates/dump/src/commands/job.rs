//! The command line resolved: paths have become segments, flags have become choices.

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
use crate::commands::follow::From;
use crate::commands::follow::args::FollowArgs;
use crate::commands::hex;
use crate::commands::hex::args::HexArgs;
use crate::commands::hex::{Look, Target};
use crate::commands::journal;
use crate::commands::journal::args::JournalArgs;
use crate::commands::ls;
use crate::commands::ls::args::LsArgs;
use crate::commands::offsets;
use crate::commands::offsets::args::OffsetsArgs;
use crate::commands::show;
use crate::commands::show::Rows;
use crate::commands::stats;
use crate::commands::stats::args::StatsArgs;
use crate::commands::topic_args::TopicArgs;
use crate::commands::upkeep::Upkeep;
use crate::failure::Failure;
use crate::output::rows::Shape;
use crate::output::style::Style;
use crate::output::target::is_stdout;
use crate::scan::journal::backlog::Backlog;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::session::Session;
use crate::source::discover::{self, Accept, Found, Partition};
use crate::source::{Access, kind};

/// What to do, ready to be done.
pub(crate) struct Job {
    /// How files are opened.
    pub(crate) access: Access,
    /// Colours, or none.
    pub(crate) style: Style,
    warnings: Vec<String>,
    task: Task,
}

enum Task {
    Ls { args: LsArgs, wide: bool },
    Show { found: Found, rows: Rows },
    Hex { found: Found, target: Target, look: Look },
    Follow { path: PathBuf, topics: TopicArgs, from: From, rows: Rows },
    Stats { found: Found, selection: Selection, output: stats::Output },
    Diff(DiffArgs),
    Offsets(OffsetsArgs),
    Extract { found: Found, selection: Selection, target: extract::Target },
    HexRecord { path: PathBuf, at: u64, look: Look },
    Journal(JournalArgs),
    Bucket(BucketArgs),
    Upkeep(Upkeep),
    DecodeOne { wire_type: WireType, hex: String },
    DecodeLines { wire_type: WireType },
}

impl Task {
    /// Whether the exit code is a verdict on the whole input, so that the task must not end early.
    fn is_check(&self) -> bool {
        match self {
            Task::Diff(_) | Task::Bucket(_) | Task::DecodeOne { .. } => true,
            Task::Journal(args) => !args.prints_messages(),
            Task::Upkeep(upkeep) => matches!(
                upkeep,
                Upkeep::Verify { .. } | Upkeep::Index { .. } | Upkeep::Repair { .. }
            ),
            _ => false,
        }
    }
}

impl Job {
    /// Looks behind the paths. What does not work comes along and is said when the job runs.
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
                found: show.topics.discover(&show.paths, Accept::Streams),
                rows: Rows {
                    shape: Shape {
                        ndjson: show.json || show.rows.ndjson,
                        in_list: show.json,
                        ..show.rows.shape()
                    },
                    selection: Selection { last: show.tail, ..show.select.resolve(now_us()) },
                    order: if show.reverse { Order::Backwards } else { Order::Forwards },
                    skip: show.skip,
                    limit: show.limit.unwrap_or(u64::MAX),
                    list: None,
                },
            },
            Command::Hex(hex) => hex_task(hex),
            Command::Follow(follow) => follow_task(follow),
            Command::Stats(StatsArgs { paths, topics, select, svg, json }) => Task::Stats {
                found: topics.discover(&paths, Accept::Streams),
                selection: select.resolve(now_us()),
                output: stats::Output { json, svg },
            },
            Command::Diff(args) => Task::Diff(args),
            Command::Offsets(args) => Task::Offsets(args),
            Command::Extract(extract) => extract_task(extract),
            Command::Verify(args) => Task::Upkeep(Upkeep::verify(args)),
            Command::Journal(args) => Task::Journal(args),
            Command::Bucket(args) => Task::Bucket(args),
            Command::Index(args) => Task::Upkeep(Upkeep::index(args.command)),
            Command::Repair(args) => Task::Upkeep(Upkeep::repair(&args)),
            Command::Schema(args) => Task::Upkeep(Upkeep::Schema(args.output)),
            Command::Completions(args) => Task::Upkeep(Upkeep::Completions(args.shell)),
            Command::Man(args) => Task::Upkeep(Upkeep::Man(args.command)),
            Command::Decode(DecodeArgs { wire_type, hex }) if hex.is_empty() || hex == ["-"] => {
                Task::DecodeLines { wire_type }
            }
            Command::Decode(DecodeArgs { wire_type, hex }) => {
                Task::DecodeOne { wire_type, hex: hex.join(" ") }
            }
        };
        let progress = !matches!(task, Task::Show { .. } | Task::Follow { .. });
        let access = Access { map: !args.no_mmap, direct: args.direct, ours: false, progress };
        Job { access, style: Style::decide(args.color, args.wide), warnings, task }
    }

    /// Does it.
    pub(crate) fn run(self, session: &mut Session) -> Result<(), Failure> {
        if self.task.is_check() {
            session.outlive_reader();
        }
        for warning in self.warnings {
            session.say(warning)?;
        }
        match self.task {
            Task::Ls { args, wide } => ls::run(session, &args, wide),
            Task::Show { found, rows } => {
                let partitions = announced(session, found)?;
                show::run(session, &partitions, rows)
            }
            Task::Hex { found, target, look } => {
                let partitions = announced(session, found)?;
                for partition in &partitions {
                    Backlog::of(session, partition)?.tell_left_out(session, partition, "hex")?;
                }
                match partitions[..] {
                    [] => Ok(()),
                    _ => hex::run(session, &partitions, target, look),
                }
            }
            Task::Follow { path, topics, from, rows } => {
                follow::run(session, &path, &topics, from, rows)
            }
            Task::Stats { found, selection, output } => {
                let partitions = announced(session, found)?;
                stats::run(session, &partitions, &selection, &output)
            }
            Task::Diff(args) => diff::run(session, &args),
            Task::Offsets(args) => offsets::run(session, &args),
            Task::Extract { found, selection, target } => {
                let partitions = announced(session, found)?;
                extract::run(session, &partitions, &selection, target)
            }
            Task::HexRecord { path, at, look } => hex::record(session, &path, at, look),
            Task::Journal(args) => journal::run(session, &args),
            Task::Bucket(args) => bucket::run(session, &args),
            Task::Upkeep(upkeep) => upkeep.run(session),
            Task::DecodeOne { wire_type, hex } => decode::one(session, wire_type, hex),
            Task::DecodeLines { wire_type } => decode::lines(session, wire_type),
        }
    }
}

fn hex_task(hex: HexArgs) -> Task {
    let HexArgs { path, offset, at, all, json } = hex;
    let look = Look { all, json };
    let is_records =
        kind::has_index_name(&path) || path.file_name().is_some_and(|name| name == "manifest");
    match (at, offset) {
        (Some(at), _) if is_records => Task::HexRecord { path, at, look },
        (at, offset) => {
            let target = at.map(Target::Position).or(offset.map(Target::Offset));
            let target = target.unwrap_or(Target::Position(0));
            Task::Hex { found: discover::discover(&[path]), target, look }
        }
    }
}

fn follow_task(follow: FollowArgs) -> Task {
    let rows = Rows {
        shape: Shape { ndjson: follow.json || follow.rows.ndjson, ..follow.rows.shape() },
        selection: Selection { last: follow.tail, ..follow.select.resolve(now_us()) },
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
    let selection = Selection { last: tail, ..select.resolve(now_us()) };
    Task::Extract { found: topics.discover(&paths, Accept::Streams), selection, target }
}

/// The present, in microseconds: what relative times count from.
fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Says what was passed over and what does not work; gives the partitions to work on.
pub(crate) fn announced(session: &mut Session, found: Found) -> Result<Vec<Partition>, Failure> {
    for line in found.ignored {
        session.say(line)?;
    }
    for line in found.missing {
        session.damage();
        session.say(line)?;
    }
    for failure in found.failures {
        session.fail(failure)?;
    }
    Ok(found.partitions)
}
