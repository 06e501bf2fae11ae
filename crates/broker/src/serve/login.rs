//! Logins and logouts.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use corelog::consumers::ClientId;

use super::Here;
use crate::repeats::Repeats;
use crate::root::ROOT_ID;
use crate::scrape::Login;
use crate::session::{LoggedIn, Session};
use crate::users::{Principal, Token, User};
use crate::wire::answer::{self, Answer};
use crate::wire::command::{self, Secret};
use crate::wire::frame::{Eviction, Request};
use crate::wire::operation::Operation;
use crate::wire::protocol;
use crate::wire::status::Status;

/// A login. A further one of the same user keeps the session; that of another user replaces it.
pub(super) async fn login(
    here: &Here,
    session: &mut Session,
    request: &Request,
    body: &[u8],
) -> Answer {
    let answer = checked(here, session, request, body).await;
    here.counters().login(match &answer {
        Answer::Evict(_) => Login::Refused,
        Answer::Reply { body, .. } if body.failure.is_some() => Login::Busy,
        Answer::Reply { .. } => Login::Done,
    });
    answer
}

async fn checked(here: &Here, session: &mut Session, request: &Request, body: &[u8]) -> Answer {
    let Ok(login) = command::Login::decode(body) else { return Answer::Evict(Eviction::Malformed) };
    let command::Login { version, sdk, sdk_version, secret } = login;
    if !protocol::is_spoken(version) {
        let why = "unsupported protocol version; use a client of protocol 0.11";
        here.shared.events.login_refused(session.peer, why);
        let (max, min) = (protocol::VERSION, protocol::VERSION_MIN);
        return Answer::Evict(Eviction::Version { max, min });
    }
    let authenticated = match secret {
        None => return Answer::Evict(Eviction::Malformed),
        Some(Secret::Token(secret)) => by_token(here, secret),
        Some(Secret::Password { user, password }) => {
            by_password(here, session, user, password).await
        }
    };
    let (user, token) = match authenticated {
        Ok(both) => both,
        Err((why, answer)) => {
            here.shared.events.login_refused(session.peer, why);
            return answer;
        }
    };
    if session.user().is_none_or(|before| before.id != user.id) {
        session.log_out();
    }
    let principal = Principal::new(Arc::clone(&user), token);
    let repeats = protocol::numbers_writes(sdk_version).then(Repeats::default);
    let number = match &mut session.login {
        Some(login) => {
            (login.principal, login.repeats) = (principal, repeats);
            login.session
        }
        None => {
            let client = client_id(user.id, request.client);
            let number = session.seat.log_in(client, user.id);
            session.login = Some(LoggedIn::new(client, number, principal, repeats));
            session.keys = protocol::option_keys(sdk, sdk_version);
            here.shared.events.logged_in(session.peer, &user.name, sdk, sdk_version);
            number
        }
    };
    Answer::plain(answer::login(user.id, number))
}

/// The user and the token that it used, or the reason for the log and the answer.
type Authenticated = Result<(Arc<User>, Option<Token>), (&'static str, Answer)>;

/// Tokens cannot be guessed, so failures do not count against the address.
fn by_token(here: &Here, secret: &[u8]) -> Authenticated {
    match here.shared.users.table().token(secret) {
        Some((user, token)) if user.is_active => Ok((Arc::clone(user), Some(token.clone()))),
        Some(_) => Err(("the token's user is inactive", Answer::Evict(Eviction::Inactive))),
        None => Err(("invalid or expired token", Answer::Evict(Eviction::Token))),
    }
}

async fn by_password(here: &Here, session: &Session, name: &str, password: &[u8]) -> Authenticated {
    let active = || here.shared.users.table().named(name).filter(|user| user.is_active).cloned();
    let hash = active().map(|user| user.password.clone());
    let is_right = here.shared.gate.admits(session.peer.ip(), hash.as_deref(), password).await;
    let is_right = is_right.map_err(|why| (why.why(), Answer::failed(Status::NOT_ACCEPTED)))?;
    // The user may have changed while the login waited.
    match active().filter(|user| is_right && Some(&user.password) == hash.as_ref()) {
        Some(user) => Ok((user, None)),
        None => Err(("invalid username or password", Answer::Evict(Eviction::Credentials))),
    }
}

/// Clients choose their ids. Each user has its own range, so that it cannot fence another user's
/// connection or take over its group memberships.
pub(super) fn client_id(user: u32, chosen: u128) -> ClientId {
    if user == ROOT_ID {
        return ClientId(chosen);
    }
    let hash = digest(&SHA256, &[&user.to_le_bytes()[..], &chosen.to_le_bytes()].concat());
    ClientId(u128::from_le_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes")))
}

/// True for a login of another protocol version, whose header may use the checksum field for
/// something else.
pub(super) fn is_of_other_version(request: &Request, body: &[u8]) -> bool {
    request.operation == Operation::Register
        && command::Login::decode(body).is_ok_and(|login| !protocol::is_spoken(login.version))
}

/// A logout, answered also where nobody is logged in.
pub(super) fn logout(session: &mut Session) -> Answer {
    session.log_out();
    Answer::empty()
}
