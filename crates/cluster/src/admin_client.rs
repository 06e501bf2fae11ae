//! Sends a command to a cluster, and repeats it until it is done.

use std::io;
use std::time::{Duration, Instant};

use crate::admin_action::AdminAttemptOutcome;
use crate::net::{Reply, Request, query_feature_levels, request, unexpected_message};
use crate::{Action, Credentials, Status};

/// A command is abandoned after this long without progress.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A command did not complete. Repeating it is safe.
#[derive(Debug, thiserror::Error)]
#[error("{address}: {why}")]
pub struct CommandError {
    address: String,
    why: String,
}

/// Sends `action` to the cluster of the node at the peer address `node`, and returns the cluster's
/// status once it is done. Blocks, without a time limit while a new node catches up; `progress`
/// receives messages during that wait.
///
/// # Errors
/// The node is unreachable or refuses, or the cluster has made no progress for 30 s.
pub fn administer(
    node: &str,
    credentials: &Credentials,
    action: &Action,
    mut progress: impl FnMut(&str),
) -> Result<Status, CommandError> {
    let failed = |address: &str, why: String| CommandError { address: address.to_owned(), why };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failed(node, error.to_string()))?;
    let mut address = node.to_owned();
    let mut since = Instant::now();
    let mut last = String::new();
    let mut is_repeated = false;
    let mut was_reached = false;
    loop {
        let sent = Request::Admin { action: action.clone(), is_repeated };
        // `Init` reads every partition, so it gets a longer timeout.
        let timeout =
            if *action == Action::Init { 20 * NO_PROGRESS_TIMEOUT } else { NO_PROGRESS_TIMEOUT };
        let step = match runtime.block_on(request(credentials, 0, &address, &sent, timeout)) {
            Ok((Reply::Admin(step), _)) => step,
            Ok(_) => return Err(failed(&address, unexpected_message().to_string())),
            Err(error)
                if error.kind() == io::ErrorKind::PermissionDenied
                    && (address == node || *action != Action::Status) =>
            {
                return Err(failed(&address, error.to_string()));
            }
            // A node closes its connections while it initialises, so retry.
            Err(error) if was_reached || (*action == Action::Init && is_disconnected(&error)) => {
                let tried = std::mem::replace(&mut address, node.to_owned());
                AdminAttemptOutcome::Blocked(format!("cannot reach {tried}: {error}"))
            }
            Err(error) => {
                let why = format!("no node answers on this cluster port ({error})");
                return Err(failed(node, why));
            }
        };
        was_reached = true;
        let why = match step {
            AdminAttemptOutcome::Done(mut status) => {
                let levels = runtime
                    .block_on(query_feature_levels(credentials, &address))
                    .unwrap_or_default();
                let missing = levels.missing_messages;
                for member in &mut status.members {
                    member.missing_messages = missing.get(&member.id).copied().unwrap_or(0);
                }
                return Ok(Status { level: levels.current, ..status });
            }
            // The redirect led to a node that is not in the cluster: it has taken over the former
            // leader's address.
            AdminAttemptOutcome::Outside(_) if address != node => {
                (address, is_repeated) =
                    (node.to_owned(), is_repeated || *action == Action::Status);
                "no leader is reachable".to_owned()
            }
            AdminAttemptOutcome::Outside(status) if *action == Action::Status => return Ok(status),
            AdminAttemptOutcome::Outside(_) => {
                let why =
                    "this node is in no cluster; send the command to a member, or run `init` first";
                return Err(failed(node, why.to_owned()));
            }
            AdminAttemptOutcome::Redirect(leader) => {
                let is_first = address == node;
                address = leader;
                if is_first && since.elapsed() < NO_PROGRESS_TIMEOUT && address != node {
                    continue;
                }
                "no leader is reachable".to_owned()
            }
            AdminAttemptOutcome::Progress(what) => {
                if what != last {
                    progress(&what);
                }
                (since, last, is_repeated) = (Instant::now(), what.clone(), true);
                what
            }
            AdminAttemptOutcome::Blocked(why) => {
                is_repeated = true;
                why
            }
        };
        if since.elapsed() >= NO_PROGRESS_TIMEOUT {
            return Err(failed(&address, format!("gave up after 30 s: {why}")));
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

fn is_disconnected(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
}
