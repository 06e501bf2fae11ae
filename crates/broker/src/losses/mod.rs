//! The `--losses` command: lists what no copy holds, and accepts the chosen losses after a confirmation.

pub(crate) mod service;

use corelog::format::tier::{OWNER_FILE, READ_ONLY_FILE};

use self::service::{Reply, Request, Row};
use crate::Config;
use crate::backup::{offline, socket};

/// The engine cuts no list that is shorter than this.
const LISTED_MIN: usize = 1000;

/// What `--losses` does.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LossOptions {
    /// Verify every message, not only the segments that are known to be damaged.
    pub full: bool,
    /// The ids of the losses to accept, or `all`.
    pub accept: Vec<String>,
}

/// The command failed, or a loss remains.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LossError(String);

fn failed(why: impl ToString) -> LossError {
    LossError(why.to_string())
}

/// Runs the command on the broker of `config.data`, or on the stopped directory. It passes its output to `print`, and
/// accepts nothing unless `confirm` returns true.
///
/// # Errors
/// A listing has found losses, or a chosen one was not accepted.
pub fn resolve_losses(
    config: &Config,
    options: &LossOptions,
    print: impl Fn(&str) + Sync,
    confirm: impl Fn() -> bool + Sync,
) -> Result<(), LossError> {
    let data = &config.data;
    if let Some(broker) = socket::connect(data).map_err(failed)? {
        let mut first = Some(broker);
        let ask = |request: Request| {
            let broker = first.take().or_else(|| socket::connect(data).ok()?);
            let reply = broker.and_then(|broker| socket::ask_losses(broker, &request));
            reply.unwrap_or_else(|| Reply::Failed("the broker stopped; run this again".to_owned()))
        };
        return run(options, ask, &print, &confirm, "; restart the broker to apply it");
    }
    if corelog_cluster::is_member(data) {
        return Err(failed("start this node first, so that it can try the copies of its peers"));
    }
    let is_tiered = [OWNER_FILE, READ_ONLY_FILE].iter().any(|name| data.join(name).exists());
    if is_tiered && config.tier.location.is_none() {
        return Err(failed(
            "this directory is tiered; name its bucket with --tier, or start the broker",
        ));
    }
    let work = || {
        let engine = offline::open(config, config.tier.open().map_err(failed)?).map_err(failed)?;
        let ask = |request: Request| service::execute(&engine.client(), data, &request);
        // The decisions are durable, so a partition that does not close cleanly is no failure of this command.
        run(options, ask, &print, &confirm, "")
    };
    offline::as_owner(config, work).map_err(failed)?
}

fn run(
    options: &LossOptions,
    mut ask: impl FnMut(Request) -> Reply,
    print: &dyn Fn(&str),
    confirm: &dyn Fn() -> bool,
    restart_advice: &str,
) -> Result<(), LossError> {
    let mut rows = match ask(Request::List { reads_all: options.full }) {
        Reply::Listed(rows) => rows,
        other => return Err(failed(reason(other))),
    };
    let is_listed = |id: &String| id == "all" || rows.iter().any(|row| row.id == *id);
    if let Some(id) = options.accept.iter().find(|id| !is_listed(id)) {
        return Err(failed(format!(
            "no loss has the id {id:?}, so nothing was accepted; list them without --accept"
        )));
    }
    if rows.is_empty() {
        print(match options.full {
            true => "No unresolved loss.",
            false => "No unresolved loss is known. Add --full to verify every message.",
        });
        return Ok(());
    }
    let is_chosen = |row: &Row| options.accept.iter().any(|id| id == "all" || *id == row.id);
    rows.retain(|row| options.accept.is_empty() || is_chosen(row));
    rows.iter().for_each(|row| print(&row.text));
    rows.dedup_by(|one, other| one.id == other.id);
    if options.accept.is_empty() {
        let advice = match rows.iter().find(|row| !row.is_uncertain) {
            Some(Row { id, .. }) => format!(
                "Put back the files and restart, or give them up: add `--accept {id}` or `--accept all`"
            ),
            None => "Make every copy readable, then run this again".to_owned(),
        };
        return Err(failed(format!("unresolved losses: {}. {advice}", rows.len())));
    }
    if !confirm() {
        return Err(failed("nothing was accepted; type yes at a terminal, or add --yes"));
    }
    let (mut refused, may_be_cut) = (0, rows.len() >= LISTED_MIN);
    for Row { id, .. } in rows {
        match ask(Request::Accept(id.clone())) {
            Reply::Accepted { needs_restart } => {
                print(&format!(
                    "Accepted {id}{}.",
                    if needs_restart { restart_advice } else { "" }
                ));
            }
            other => {
                refused += 1;
                print(&format!("Did not accept {id}: {}.", reason(other)));
            }
        }
    }
    if refused > 0 {
        Err(failed(format!(
            "losses not accepted: {refused}. Run this again once the broker is running and ready"
        )))
    } else if may_be_cut {
        Err(failed("the list was at its limit, so more losses may remain; run this again"))
    } else {
        Ok(())
    }
}

fn reason(reply: Reply) -> String {
    match reply {
        Reply::Failed(why) => why,
        _ => "unexpected reply from the broker".to_owned(),
    }
}
