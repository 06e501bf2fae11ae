//! The `corelog-broker` executable.

use std::io::{ErrorKind, IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use corelog::TopicConfig;
use corelog::backup::BackupOptions;
use corelog::internal::format::{JOURNAL_DIR, names};
use corelog::internal::{
    Adjustment, AdoptedTopic, HandOverProgress, OnDivergence, RestoredLog, ScrubReport,
    rebuild_catalog,
};
use corelog_broker::config::{self, Command, ConfigError, Settings, TierCommand};
use corelog_broker::{
    Broker, Config, Error, LogFormat, PASSWORD_VARIABLE, TierDecision, administer, back_up,
    log_to_stderr, resolve_losses,
};
use corelog_cli::progress::{self, Amount, ProgressLine, Status};
use corelog_cli::units::HumanBytes;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// Puts the engine's buffers on huge pages as soon as they are allocated.
#[global_allocator]
static ALLOCATOR: corelog::machine::HugePageAlloc = corelog::machine::HugePageAlloc;

/// The exit status for an invalid command line or configuration.
const USAGE_EXIT_CODE: u8 = 2;

fn main() -> ExitCode {
    let names = config::check_variable_names(std::env::vars_os().map(|(name, _)| name));
    let settings = match (config::read(std::env::args_os(), |name| std::env::var_os(name)), names) {
        // This also prints the help and the version, to standard output and with status 0.
        (Err(ConfigError::Flags(error)), _) => error.exit(),
        (Err(ConfigError::Document(text)), _) => return print(&text),
        (_, Err(error)) | (Err(error), _) => return exit_with_error(&error, USAGE_EXIT_CODE),
        (Ok(settings), Ok(())) => settings,
    };
    // When the broker is about to serve, `serve` logs these warnings instead, so that they appear
    // in the configured log format.
    for why in settings.warnings.iter().filter(|_| settings.command.is_some()) {
        let _ = writeln!(std::io::stderr(), "corelog-broker: warning: {why}");
    }
    run_command(settings).unwrap_or_else(|error| exit_with_error(&*error, 1))
}

/// Prints a command's whole output. A reader that stops early, such as `head`, does not cause a
/// failure.
fn print(text: &str) -> ExitCode {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => exit_with_error(&error, 1),
        _ => ExitCode::SUCCESS,
    }
}

fn exit_with_error(error: &dyn std::fmt::Display, code: u8) -> ExitCode {
    // The engine's message suggests a Rust API, so name the equivalent flag instead.
    let text =
        error.to_string().replace("choose DirectIo::Preferred", "pass --direct-io preferred");
    eprintln!("corelog-broker: {}", escape_control_chars(&text));
    ExitCode::from(code)
}

/// Escapes the control characters that a path may contain.
fn escape_control_chars(text: &dyn std::fmt::Display) -> String {
    let mut out = String::new();
    for char in text.to_string().chars() {
        match char.is_control() && char != '\n' {
            true => out.extend(char.escape_default()),
            false => out.push(char),
        }
    }
    out
}

fn run_rebuild_catalog(data: &Path, config: TopicConfig) -> Result<(), Error> {
    if corelog_cluster::is_member(data) {
        let why = "this directory belongs to a cluster, whose leader restores the catalog; mount any \
                   missing volume and start the node, or else replace the node or restore a backup";
        return Err(why.into());
    }
    let rebuilt = with_progress("rebuild-catalog", || rebuild_catalog(data, config))?;
    for AdoptedTopic { stream, topic, missing, .. } in &rebuilt.topics {
        let path = names::topic_dir(stream.id, topic.id);
        let count = topic.partitions.len();
        println!(
            "{path}: stream {:?}, topic {:?}, partitions: {count}, missing: {missing}",
            stream.name, topic.name
        );
    }
    for (previous, stream) in &rebuilt.renamed {
        println!(
            "streams/{}: renamed from {previous:?} to {:?}, because its adopted topics may belong \
             to another stream",
            stream.id, stream.name
        );
    }
    for path in &rebuilt.missing {
        println!("{}: listed, but the directory is missing or empty", path.display());
    }
    if !rebuilt.topics.is_empty() && data.join(JOURNAL_DIR).is_dir() {
        println!(
            "With --journal true, a partition that was never used has no directory and cannot \
             be found. Check the topics and their partition counts: routing by key depends on them."
        );
    }
    if rebuilt.is_from_bucket {
        println!("Names and options were taken from the local copy of the bucket's catalog.");
    }
    if let Some(previous) = &rebuilt.previous {
        println!("The previous catalog is kept as {}.", previous.display());
    }
    match rebuilt.topics.is_empty() {
        true => println!("The catalog lists every partition directory."),
        false => {
            println!("Set names and retention with `iggy stream update` and `iggy topic update`.")
        }
    }
    Ok(())
}

fn run_tier_restore(config: &Config, is_read_only: bool) -> Result<(), Error> {
    let restored = with_progress("tier restore", || corelog_broker::restore(config, is_read_only))?;
    let mut lost = 0;
    for (partition, log) in &restored.partitions {
        let line = match log {
            Ok(RestoredLog { start, end, segments, bytes, damaged_segments, .. }) => format!(
                "first offset {start}, next offset {end}, {segments} segments \
                 ({damaged_segments} corrupt), {bytes} bytes"
            ),
            Err(why) => format!("NOT RESTORED: {why}"),
        };
        lost += usize::from(log.is_err());
        print_report_line(&format!("{partition}: {line}"));
        if log.as_ref().is_ok_and(|log| log.is_manifest_rebuilt) {
            print_report_line(&format!(
                "{partition}: rebuilt from its objects, without consumer offsets"
            ));
        }
    }
    report_streams_created_for_unlisted_partitions(&restored.placeholder_streams);
    report_orphaned_bucket_objects(&restored.unlisted);
    if restored.is_catalog_rebuilt {
        print_report_line(
            "The bucket's catalog is lost or damaged, so the partitions were found by their objects. Users, \
             names and retention are lost, and ids and partition counts may differ: set them with \
             `iggy stream update` and `iggy topic update`. If you have a backup, run \
             `corelog-broker tier take-over` on it instead.",
        );
    }
    let outcome = match is_read_only {
        true => "The bucket is unchanged, and this directory will only read it.",
        false => {
            "The former owner is fenced. Any messages that it had not uploaded are lost, and their \
             offsets will be used again."
        }
    };
    let count = restored.partitions.len() - lost;
    print_report_line(&format!(
        "Restored {count} partitions. {outcome} Start the broker with the same --data and --tier."
    ));
    if lost > 0 {
        return Err(format!("{lost} partitions were not restored and will not be served").into());
    }
    Ok(())
}

fn run_tier_take_over(config: &Config, keep_local: bool) -> Result<(), Error> {
    let on_divergence = if keep_local { OnDivergence::KeepLocal } else { OnDivergence::Refuse };
    let taken =
        with_progress("tier take-over", || corelog_broker::take_over(config, on_divergence))?;
    for (partition, change) in &taken.changes {
        print_report_line(&format!("{partition}: {change}"));
    }
    for (previous, name) in &taken.renamed {
        print_report_line(&format!(
            "{previous:?} is now named {name:?}, because both sides had used its name."
        ));
    }
    for name in &taken.files {
        print_report_line(&format!("Took the file {name:?} from the bucket."));
    }
    report_streams_created_for_unlisted_partitions(&taken.placeholder_streams);
    if taken.is_copy_overruled {
        print_report_line(
            "An unconfirmed copy last wrote to the bucket, so this directory keeps its own names, \
             retention, consumer offsets and users.",
        );
    }
    report_orphaned_bucket_objects(&taken.unlisted);
    if taken.changes.iter().any(|(_, change)| matches!(change, Adjustment::Extended(_))) {
        print_report_line(
            "The next start downloads the adopted messages, and logs that as repairs.",
        );
    }
    print_report_line(&format!(
        "This directory owns the bucket, with {} partitions. The former owner is fenced; stop it if it \
         runs. The offsets of messages that it had not uploaded will be used again. Start the broker \
         with the same --data and --tier.",
        taken.partitions
    ));
    Ok(())
}

fn run_tier_hand_over(settings: &Settings) -> Result<(), Error> {
    let mut due = Instant::now();
    let report = |now: HandOverProgress| {
        let HandOverProgress { verified, partitions, uploaded_bytes, downloaded_bytes, .. } = now;
        if progress::is_shown() {
            let up = HumanBytes(uploaded_bytes);
            let down = HumanBytes(downloaded_bytes);
            progress::report(Status {
                amount: Amount::Items {
                    done: verified,
                    total: partitions,
                    name: "partitions verified",
                },
                note: format!("{up} uploaded, {down} read back"),
            });
        } else if Instant::now() >= due {
            due = Instant::now() + Duration::from_secs(2);
            let _ = writeln!(
                std::io::stderr(),
                "corelog-broker: {verified} of {partitions} partitions verified, {uploaded_bytes} bytes uploaded, \
                 {downloaded_bytes} read back"
            );
        }
    };
    let done = with_progress_among_logs("tier hand-over", settings.log_format, || {
        corelog_broker::hand_over(&settings.broker, report)
    })?;
    if done.damaged_segments > 0 {
        print_report_line(&format!(
            "{} segments were already corrupt when they were uploaded.",
            done.damaged_segments
        ));
    }
    print_report_line(&format!(
        "The bucket has the catalog, the users, and the messages and consumer offsets of all {} \
         partitions. Leave this broker stopped, and run `corelog-broker tier restore` with the same \
         --tier and a new --data.",
        done.partitions
    ));
    Ok(())
}

/// Runs `work` with a progress line, if standard error is a terminal.
fn with_progress<T>(command: &'static str, work: impl FnOnce() -> T) -> T {
    let _line = ProgressLine::start(command);
    work()
}

/// Like [`with_progress`], for `work` that logs. A log in JSON gets no line, even on a terminal.
fn with_progress_among_logs<T>(
    command: &'static str,
    format: LogFormat,
    work: impl FnOnce() -> T,
) -> T {
    if format == LogFormat::Json { work() } else { with_progress(command, work) }
}

/// Prints a line about a completed command. Write errors are ignored, because the command has
/// already succeeded.
fn print_report_line(line: &str) {
    let _ = progress::hide_while(|| writeln!(std::io::stdout(), "{}", escape_control_chars(&line)));
}

fn report_streams_created_for_unlisted_partitions(streams: &[u32]) {
    for stream in streams {
        print_report_line(&format!(
            "The new stream {stream} holds partitions that no catalog listed. Set names and retention \
             with `iggy stream update` and `iggy topic update`, and check the partition counts."
        ));
    }
}

fn report_orphaned_bucket_objects(incarnations: &[u64]) {
    for incarnation in incarnations {
        print_report_line(&format!(
            "The objects under {incarnation}/ stay in the bucket, but no partition serves them. To read \
             them, copy that directory to an empty prefix and run `corelog-broker tier restore` from there."
        ));
    }
}

fn run_scrub(config: &Config) -> Result<(), Error> {
    let ScrubReport { bytes, damaged, repaired, unchecked, .. } =
        with_progress("scrub", || corelog_broker::scrub(config))?;
    let outcome = if unchecked == 0 { "complete" } else { "incomplete" };
    let _ = writeln!(
        std::io::stdout(),
        "scrub {outcome}: bytes verified: {bytes}, damaged: {damaged}, repaired: {repaired}, \
         unchecked: {unchecked}"
    );
    if damaged > repaired || unchecked > 0 {
        let why = "some data is damaged or unavailable; see the broker's log, and list what is lost with `corelog-broker losses`";
        return Err(why.into());
    }
    Ok(())
}

/// Prompts the operator for a confirmation. Returns false if standard input is not a terminal.
fn confirm(question: &str) -> bool {
    let mut answer = String::new();
    std::io::stdin().is_terminal()
        && write!(std::io::stderr(), "{question} Type yes: ").is_ok()
        && std::io::stdin().read_line(&mut answer).is_ok()
        && answer.trim().eq_ignore_ascii_case("yes")
}

fn run_command(mut settings: Settings) -> Result<ExitCode, Error> {
    settings.broker.owns_process = true;
    let config = &settings.broker;
    let decide = |decision: TierDecision, yes: bool| {
        decision.record(config, |effect| yes || confirm(effect)).map(print_report_line)
    };
    // A command that uses only a few options validates them on its own, so it skips the check of
    // the whole configuration.
    match &settings.command {
        None => with_log(&settings, || serve(&settings))?,
        Some(Command::PrintConfig) => return settings.check().map(|()| print(&settings.printed())),
        Some(Command::Backup { destination, link, refer_to_bucket, .. }) => {
            with_log(&settings, || {
                let options =
                    BackupOptions::default().link(*link).refer_to_bucket(*refer_to_bucket);
                let work = || back_up(config, destination, options);
                let report = with_progress_among_logs("backup", settings.log_format, work)?;
                println!("{}", escape_control_chars(&report));
                Ok(())
            })?
        }
        Some(Command::Scrub) => run_scrub(config)?,
        Some(Command::Losses(options)) => with_progress("losses", || {
            let confirm = || progress::hide_while(|| confirm("Give up these messages?"));
            resolve_losses(config, options, print_report_line, confirm)
        })?,
        Some(Command::RebuildCatalog { durability }) => {
            let enforce_fsync = durability.eq_ignore_ascii_case("persisted");
            run_rebuild_catalog(&config.data, TopicConfig { enforce_fsync, ..Default::default() })?;
        }
        Some(Command::Cluster(command)) => {
            let action = match command.action(config.password.as_ref()) {
                Ok(action) => action,
                Err(why) => return Ok(exit_with_error(&why, USAGE_EXIT_CODE)),
            };
            let print = |what: &str| {
                progress::hide_while(|| {
                    eprintln!("corelog-broker: {}", escape_control_chars(&what))
                });
            };
            let status = with_progress("cluster", || administer(&config.cluster, &action, print))?;
            print_report_line(&status.to_string());
        }
        Some(Command::Tier(command)) => match *command {
            TierCommand::Restore { read_only } => {
                settings.check().and_then(|()| run_tier_restore(config, read_only))?;
            }
            TierCommand::TakeOver { keep_local } => {
                settings.check().and_then(|()| run_tier_take_over(config, keep_local))?;
            }
            TierCommand::HandOver => with_log(&settings, || run_tier_hand_over(&settings))?,
            TierCommand::Confirm => decide(TierDecision::Confirm, false)?,
            TierCommand::Claim => decide(TierDecision::Claim, false)?,
            TierCommand::Discard { yes } => decide(TierDecision::Discard, yes)?,
        },
        Some(Command::Completions { .. } | Command::Man { .. }) => {
            unreachable!("they are documents")
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Checks the whole configuration, and runs `work` with the log on standard error.
fn with_log(settings: &Settings, work: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
    settings.check()?;
    let log = log_to_stderr(settings.log_level, settings.log_format)?;
    let result = work();
    log.finish();
    result
}

/// Serves until SIGINT or SIGTERM arrives, then shuts down gracefully: see [`Broker::drain`].
fn serve(settings: &Settings) -> Result<(), Error> {
    settings.log_warnings();
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    // A server has no progress line, because it must not wait for a stalled terminal.
    let mut broker = Broker::start(settings.broker.clone())?;
    if let Some(password) = broker.made_password() {
        eprintln!(
            "corelog-broker: {PASSWORD_VARIABLE} is not set and no password is stored. Save this \
             now, it is shown only once: the generated password for user iggy is {}",
            password.reveal()
        );
    }
    // On standard output, so that a script can wait for it and learn ports that the kernel chose.
    if let Some(address) = broker.metrics() {
        println!("metrics on {address}");
    }
    println!("listening on {}", broker.listen());
    for _ in signals.forever().take_while(|signal| *signal == SIGHUP) {
        // The broker logs a failed reload and keeps the previous certificate.
        let _ = broker.reload_tls();
    }
    broker.drain(settings.stop_timeout, || signals.pending().any(|signal| signal != SIGHUP));
    broker.stop()?;
    Ok(())
}
