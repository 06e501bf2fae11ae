//! The `losses` command: lists the messages of which no copy remains, and accepts the chosen losses
//! after a confirmation.

mod recovery_summary;
pub(crate) mod requests;

use std::time::{Duration, Instant};

use clap::builder::{StringValueParser, TypedValueParser};
use corelog::internal::LossId;
use corelog::internal::format::tier::{OWNER_FILE, READ_ONLY_FILE};

use self::requests::{LossRow, LossStatus, Reply, Request};
use crate::backup::progress::{Measurement, Work, watch_broker, watch_engine};
use crate::backup::{offline, socket};
use crate::{Config, Error};

/// The engine stops listing at this many losses, so a list of this length may be incomplete.
const LISTED_LOSSES_MAX: usize = 1000;
const RETRY_ADVICE: &str = "Run this again once the causes above are resolved";
const ONLY_KNOWN_DAMAGE_NOTICE: &str = "This list may be partial: it has only the damage that is \
    known so far. Add --full to verify every message of every partition.";
const LIST_AT_LIMIT_NOTICE: &str = "This list is at its limit, so it may be partial. Resolve these \
    losses, and run this again for the rest.";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The options of `corelog-broker losses`.
#[derive(Debug, Clone, clap::Args)]
pub struct LossOptions {
    /// Verify every message, including the evicted ones, not only known damage.
    #[arg(long)]
    full: bool,
    /// Give up these losses, or `all`, after a confirmation.
    #[arg(long, value_name = "ID", num_args = 1.., value_delimiter = ',')]
    #[arg(value_parser = StringValueParser::new().map(|id| id.trim().to_ascii_lowercase()))]
    accept: Vec<String>,
    /// Accept without a prompt.
    #[arg(long, requires = "accept")]
    yes: bool,
    /// Stop after this long; by default 1min, or never with --full.
    #[arg(long, value_name = "TIME", value_parser = crate::config::time)]
    timeout: Option<Duration>,
}

impl LossOptions {
    fn time_limit(&self) -> Option<Duration> {
        self.timeout.or((!self.full).then_some(DEFAULT_TIMEOUT))
    }
}

/// Runs the command through the broker that runs on `config.data`, or opens that directory if no
/// broker runs. It passes its output to `print`, and calls `confirm` unless `--yes` is given.
///
/// # Errors
/// A listing has found losses, or a chosen one was not accepted.
pub fn resolve_losses(
    config: &Config,
    options: &LossOptions,
    print: impl Fn(&str) + Sync,
    confirm: impl Fn() -> bool + Sync,
) -> Result<(), Error> {
    let data = &config.data;
    if let Some(broker) = socket::connect(data)? {
        let mut first = Some(broker);
        let send_request = |request: Request| {
            let _watch = request.reads_all().then(|| watch_broker(data, Work::FullLossSearch));
            let broker = first.take().or_else(|| socket::connect(data).ok()?);
            let reply = broker.and_then(|broker| socket::send_losses_command(broker, &request));
            reply.unwrap_or_else(|| Reply::Failed("the broker stopped; run this again".to_owned()))
        };
        return list_and_accept_losses(
            options,
            send_request,
            &print,
            &confirm,
            "; restart the broker to apply it",
        );
    }
    if corelog_cluster::is_member(data) {
        return Err("start this node first, so that it can try the copies of its peers".into());
    }
    let is_tiered = [OWNER_FILE, READ_ONLY_FILE].iter().any(|name| data.join(name).exists());
    if is_tiered && config.tier.location.is_none() {
        return Err(
            "this directory is tiered; name its bucket with --tier, or start the broker".into()
        );
    }
    let work = || {
        let engine = offline::open(config, config.tier.open()?)?;
        recovery_summary::describe(engine.opened()).iter().for_each(|line| print(line));
        let send_request = |request: Request| {
            let watch = || watch_engine(engine.client(), Measurement::of_full_loss_search);
            let _watch = request.reads_all().then(watch);
            requests::execute(&engine.client(), None, data, &request)
        };
        // Accepted losses are already durable, so this command does not fail if a partition does
        // not close cleanly.
        let began = Instant::now();
        let result = list_and_accept_losses(options, send_request, &print, &confirm, "");
        if result.is_err() && options.time_limit().is_some_and(|limit| began.elapsed() >= limit) {
            // A blocking close would wait for the requests that have timed out.
            drop(engine.close());
        }
        result
    };
    offline::run_as_catalog_owner(config, work)?
}

fn list_and_accept_losses(
    options: &LossOptions,
    mut send_request: impl FnMut(Request) -> Reply,
    print: &dyn Fn(&str),
    confirm: &dyn Fn() -> bool,
    restart_advice: &str,
) -> Result<(), Error> {
    let began = Instant::now();
    let timeout = options.time_limit();
    let mut rows = match send_request(Request::List { reads_all: options.full, timeout }) {
        Reply::Listed(rows) => rows,
        other => return Err(failure_reason(other).into()),
    };
    // Compute the remaining time before asking the operator for confirmation, so that the time
    // spent at the prompt does not count.
    let timeout = timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
    rows.dedup_by(|one, other| one.text == other.text);
    let is_listed = |id: &String| id == "all" || rows.iter().any(|row| row.id == *id);
    if let Some(id) = options.accept.iter().find(|id| !is_listed(id)) {
        rows.iter()
            .filter(|row| row.kind == LossStatus::Unverified)
            .for_each(|row| print(&row.text));
        return Err(format!(
            "no loss has the id {id:?}, so nothing was accepted; list them without --accept"
        )
        .into());
    }
    let is_chosen = |row: &LossRow| options.accept.iter().any(|id| id == "all" || *id == row.id);
    let is_complete = options.accept.is_empty() || rows.iter().all(is_chosen);
    rows.retain(|row| is_complete || is_chosen(row));
    rows.iter().for_each(|row| print(&row.text));
    let unverified = rows.iter().filter(|row| row.kind == LossStatus::Unverified).count();
    rows.retain(|row| row.kind == LossStatus::Lost);
    rows.dedup_by(|one, other| one.id == other.id);
    if !options.full && rows.len() + unverified > 0 {
        print(ONLY_KNOWN_DAMAGE_NOTICE);
    }
    if rows.len() >= LISTED_LOSSES_MAX {
        print(LIST_AT_LIMIT_NOTICE);
    }
    if !rows.is_empty() {
        if options.accept.is_empty() {
            return Err(
                format!("unresolved losses: {}. {}", rows.len(), operator_advice(&rows)).into()
            );
        }
        if !options.yes && !confirm() {
            return Err("nothing was accepted; type yes at a terminal, or add --yes".into());
        }
        report_accept_results(
            &rows,
            send_accept_requests(&rows, timeout, send_request)?,
            print,
            restart_advice,
        )?;
    }
    if unverified > 0 {
        return Err(format!("not verified: {unverified}. {RETRY_ADVICE}").into());
    }
    if rows.is_empty() && is_complete {
        print(match options.full {
            true => "No unresolved loss.",
            false => "No unresolved loss is known. Add --full to verify every message.",
        });
    }
    Ok(())
}

fn operator_advice(rows: &[LossRow]) -> String {
    let Some(LossRow { id, .. }) = rows.iter().find(|row| !row.is_uncertain) else {
        return "Make every copy readable, then run this again".to_owned();
    };
    let rescue = match id.parse() {
        Ok(LossId::Tail(..)) => {
            "Read the truncated messages from their copy with `corelog-dump show --payload text COPY`, then"
        }
        _ => "Put back the files and restart, or",
    };
    format!("{rescue} give them up: add `--accept {id}` or `--accept all`")
}

/// Accepts the losses in `rows`, and returns one reply per row.
fn send_accept_requests(
    rows: &[LossRow],
    timeout: Option<Duration>,
    send_request: impl FnOnce(Request) -> Reply,
) -> Result<Vec<Reply>, Error> {
    let losses = rows.iter().map(|row| (row.id.clone(), row.evidence.clone())).collect();
    match send_request(Request::AcceptEach { losses, timeout }) {
        Reply::Each(replies) => Ok(replies),
        other => Err(failure_reason(other).into()),
    }
}

fn report_accept_results(
    rows: &[LossRow],
    replies: Vec<Reply>,
    print: &dyn Fn(&str),
    restart_advice: &str,
) -> Result<(), Error> {
    let mut refused = 0;
    for (LossRow { id, .. }, reply) in rows.iter().zip(replies) {
        print(&match reply {
            Reply::Accepted { needs_restart: true } => format!("Accepted {id}{restart_advice}."),
            Reply::Accepted { needs_restart: false } => format!("Accepted {id}."),
            other => {
                refused += 1;
                format!("Did not accept {id}: {}.", failure_reason(other))
            }
        });
    }
    if refused > 0 {
        Err(format!("losses not accepted: {refused}. {RETRY_ADVICE}").into())
    } else if rows.len() >= LISTED_LOSSES_MAX {
        Err("the list was at its limit, so more losses may remain; run this again".into())
    } else {
        Ok(())
    }
}

fn failure_reason(reply: Reply) -> String {
    match reply {
        Reply::Failed(why) => why,
        _ => "unexpected reply from the broker".to_owned(),
    }
}
