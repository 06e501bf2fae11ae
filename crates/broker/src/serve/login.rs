//! Logins and logouts.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use corelog::internal::ClientId;

use super::ShardServer;
use crate::deduplication::RecentWrites;
use crate::log::events;
use crate::root_user::ROOT_ID;
use crate::scrape::LoginResult;
use crate::session::{ActiveLogin, Session};
use crate::users::{Principal, Token, User};
use crate::wire::command::{self, Secret};
use crate::wire::frame::{ClientEvictionReason, Request};
use crate::wire::operation::Operation;
use crate::wire::protocol;
use crate::wire::response::{self, Response};
use crate::wire::status::Status;

/// Handles a login. A repeated login of the same user keeps the session, and a login of another
/// user replaces it.
pub(super) async fn login(
    server: &ShardServer,
    session: &mut Session,
    request: &Request,
    body: &[u8],
) -> Response {
    let response = try_login(server, session, request, body).await;
    server.counters().record_login(match &response {
        Response::EvictClient(_) => LoginResult::Refused,
        Response::Reply { body, .. } if body.error_code.is_some() => LoginResult::Throttled,
        Response::Reply { .. } => LoginResult::Succeeded,
    });
    response
}

async fn try_login(
    server: &ShardServer,
    session: &mut Session,
    request: &Request,
    body: &[u8],
) -> Response {
    let Ok(login) = command::Login::decode(body) else {
        return Response::EvictClient(ClientEvictionReason::MalformedLogin);
    };
    let command::Login { protocol_version: version, sdk, sdk_version, secret } = login;
    if !protocol::is_supported(version) {
        let why = "unsupported protocol version; use a client of protocol 0.11";
        events::log_login_refused(session.peer, why);
        let max = protocol::VERSION;
        let min = protocol::VERSION_MIN;
        return Response::EvictClient(ClientEvictionReason::UnsupportedVersion { max, min });
    }
    let authenticated = match secret {
        None => return Response::EvictClient(ClientEvictionReason::MalformedLogin),
        Some(Secret::Token(secret)) => authenticate_token(server, secret),
        Some(Secret::Password { user, password }) => {
            authenticate_password(server, session, user, password).await
        }
    };
    let (user, token) = match authenticated {
        Ok(both) => both,
        Err((why, response)) => {
            events::log_login_refused(session.peer, why);
            return response;
        }
    };
    if session.user().is_none_or(|before| before.id != user.id) {
        session.log_out();
    }
    let principal = Principal::new(Arc::clone(&user), token);
    let recent_writes =
        protocol::has_unique_request_numbers(sdk_version).then(RecentWrites::default);
    let number = match &mut session.login {
        Some(login) => {
            (login.principal, login.recent_writes) = (principal, recent_writes);
            login.session_number
        }
        None => {
            let client = user_scoped_client_id(user.id, request.client_id);
            let number = session.registration.log_in(client, user.id);
            session.login = Some(ActiveLogin {
                client,
                client_id_for_groups: client,
                session_number: number,
                principal,
                recent_writes,
                reply_cache: Default::default(),
            });
            session.topic_options_known_to_client = protocol::option_keys_for_sdk(sdk, sdk_version);
            events::log_login_succeeded(session.peer, &user.name, sdk, sdk_version);
            number
        }
    };
    Response::success(response::encode_login_reply(user.id, number))
}

/// The user and the token that it used, or else the reason to log and the response to send.
type AuthenticationResult = Result<(Arc<User>, Option<Token>), (&'static str, Response)>;

/// Authenticates with a token. Tokens cannot be guessed, so failures do not count towards the
/// address's rate limit.
fn authenticate_token(server: &ShardServer, secret: &[u8]) -> AuthenticationResult {
    match server.shared.users.table().find_by_token_secret(secret) {
        Some((user, token)) if user.is_active => Ok((Arc::clone(user), Some(token.clone()))),
        Some(_) => Err((
            "the token's user is inactive",
            Response::EvictClient(ClientEvictionReason::InactiveUser),
        )),
        None => Err((
            "invalid or expired token",
            Response::EvictClient(ClientEvictionReason::InvalidToken),
        )),
    }
}

async fn authenticate_password(
    server: &ShardServer,
    session: &Session,
    name: &str,
    password: &[u8],
) -> AuthenticationResult {
    let active =
        || server.shared.users.table().get_by_name(name).filter(|user| user.is_active).cloned();
    let hash = active().map(|user| user.password.clone());
    let is_correct =
        server.shared.authenticator.verify(session.peer.ip(), hash.as_deref(), password).await;
    let is_correct =
        is_correct.map_err(|why| (why.message(), Response::error_in_body(Status::NOT_ACCEPTED)))?;
    // The user may have changed while the login waited.
    match active().filter(|user| is_correct && Some(&user.password) == hash.as_ref()) {
        Some(user) => Ok((user, None)),
        None => Err((
            "invalid username or password",
            Response::EvictClient(ClientEvictionReason::InvalidCredentials),
        )),
    }
}

/// Maps the id that a client chose into a separate namespace per user. A login replaces any older
/// connection with the same id, so a client could otherwise evict another user's connection or take
/// over its group memberships.
pub(super) fn user_scoped_client_id(user: u32, chosen: u128) -> ClientId {
    if user == ROOT_ID {
        return ClientId(chosen);
    }
    let hash = digest(&SHA256, &[&user.to_le_bytes()[..], &chosen.to_le_bytes()].concat());
    ClientId(u128::from_le_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes")))
}

/// True for a login of another protocol version, whose header may use the checksum field for
/// something else.
pub(super) fn is_unsupported_version_login(request: &Request, body: &[u8]) -> bool {
    request.operation == Operation::Register
        && command::Login::decode(body)
            .is_ok_and(|login| !protocol::is_supported(login.protocol_version))
}

/// Handles a logout, which also succeeds without a login.
pub(super) fn logout(session: &mut Session) -> Response {
    session.log_out();
    Response::empty()
}
