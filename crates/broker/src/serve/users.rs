//! Users, permissions and personal access tokens.

use std::sync::Arc;

use corelog::internal::format::Identifier;

use super::catalog::require_no_options;
use super::{HandlerResult, ShardServer};
use crate::credentials::ThrottleReason;
use crate::log::events;
use crate::root_user::{PASSWORD_LEN_RANGE, ROOT_ID};
use crate::session::Session;
use crate::users::{
    Permissions, ResourceCreationTimeLookup, Token, User, UserChange, UserChangeError, UserEdit,
    now_us,
};
use crate::wire::command::{
    ChangePassword, CreateToken, CreateUser, Reader, UpdatePermissions, UpdateUser,
};
use crate::wire::operation::Operation;
use crate::wire::response::{self, Response};
use crate::wire::status::{self, Failure, Status};

const NOT_FOUND: Failure = Failure::InReplyBody(Status::RESOURCE_NOT_FOUND);

pub(super) fn get_all(server: &ShardServer) -> Response {
    let mut out = Vec::new();
    server.shared.users.table().users().for_each(|user| response::encode_user(&mut out, user));
    Response::success(out)
}

/// GET_USER. The response is empty if there is no such user.
pub(super) fn get(server: &ShardServer, session: &Session, body: &[u8]) -> HandlerResult {
    let user = find(server, session, Reader::new(body).identifier()?);
    Ok(Response::success(
        user.map_or_else(|_| Vec::new(), |user| encode_user_details(server, &user)),
    ))
}

pub(super) async fn handle_user_change(
    server: &ShardServer,
    session: &Session,
    operation: Operation,
    body: &[u8],
) -> HandlerResult {
    let slot = server.shared.users.reserve_in_flight_change(session_user(session)?.id);
    let _slot = slot.map_err(|why| status::from_user_change_error(&why))?;
    match operation {
        Operation::CreateUser => create(server, session, body).await,
        Operation::UpdateUser => update(server, session, body).await,
        Operation::DeleteUser => delete(server, session, body).await,
        Operation::ChangePassword => change_password(server, session, body).await,
        Operation::UpdatePermissions => update_permissions(server, session, body).await,
        Operation::CreatePersonalAccessToken => create_token(server, session, body).await,
        Operation::DeletePersonalAccessToken => delete_token(server, session, body).await,
        _ => Err(Failure::InReplyHeader(Status::FEATURE_UNAVAILABLE)),
    }
}

async fn create(server: &ShardServer, session: &Session, body: &[u8]) -> HandlerResult {
    let CreateUser { name, password, is_active, permissions, options } = CreateUser::decode(body)?;
    require_no_options(&options)?;
    let permissions = bind_grants_to_resources(server, name, permissions);
    let user = User {
        id: 0,
        name: name.to_owned(),
        created_us: now_us(),
        is_active,
        password: hash_password(server, password).await?,
        superseded_password: None,
        permissions,
        tokens: Vec::new(),
        deactivations: 0,
    };
    let user = commit_change(server, session, "created", UserChange::Create(user)).await?;
    Ok(Response::change_succeeded(&encode_user_details(server, &user)))
}

async fn update(server: &ShardServer, session: &Session, body: &[u8]) -> HandlerResult {
    let UpdateUser { user, name, is_active, options } = UpdateUser::decode(body)?;
    require_no_options(&options)?;
    let what = match is_active {
        Some(true) => "activated",
        Some(false) => "deactivated",
        None => "updated",
    };
    let user = find(server, session, user)?;
    // Only root may rename root. Otherwise another user could lock root out by giving it an unknown
    // name.
    if user.id == ROOT_ID && name.is_some() && session_user(session)?.id != ROOT_ID {
        return Err(status::from_user_change_error(&UserChangeError::CannotRestrictRoot));
    }
    let edit = UserEdit::Profile { name: name.map(str::to_owned), is_active };
    commit_and_respond(server, session, what, UserChange::Edit(user.id, edit)).await
}

async fn delete(server: &ShardServer, session: &Session, body: &[u8]) -> HandlerResult {
    let user = find(server, session, Reader::new(body).identifier()?)?;
    commit_and_respond(server, session, "deleted", UserChange::Delete(user.id)).await
}

/// CHANGE_PASSWORD. A wrong current password counts as a failed login.
async fn change_password(server: &ShardServer, session: &Session, body: &[u8]) -> HandlerResult {
    let ChangePassword { user, current_password: current, new_password: new } =
        ChangePassword::decode(body)?;
    let user = find(server, session, user)?;
    let authenticator = &server.shared.authenticator;
    let from = session.peer.ip();
    if !authenticator.verify(from, Some(&user.password), current).await? {
        events::log_login_refused(session.peer, "wrong current password");
        return Err(status::from_user_change_error(&UserChangeError::WrongPassword));
    }
    let edit = UserEdit::Password {
        expected_old_hash: user.password.clone(),
        new_hash: hash_password(server, new).await?,
    };
    commit_and_respond(server, session, "password changed", UserChange::Edit(user.id, edit)).await
}

async fn update_permissions(server: &ShardServer, session: &Session, body: &[u8]) -> HandlerResult {
    let UpdatePermissions { user, permissions } = UpdatePermissions::decode(body)?;
    let user = find(server, session, user)?;
    let edit = UserEdit::Permissions(bind_grants_to_resources(server, &user.name, permissions));
    commit_and_respond(server, session, "permissions replaced", UserChange::Edit(user.id, edit))
        .await
}

pub(super) fn get_tokens(session: &Session) -> HandlerResult {
    let mut out = Vec::new();
    let tokens = session_user(session)?.tokens.iter().filter(|token| !token.is_expired());
    tokens.for_each(|token| response::encode_token(&mut out, token));
    Ok(Response::success(out))
}

async fn create_token(server: &ShardServer, session: &Session, body: &[u8]) -> HandlerResult {
    let CreateToken { name, lifetime_us } = CreateToken::decode(body)?;
    let end = |us| now_us().checked_add(us).ok_or(Failure::InReplyBody(Status::TOKEN_EXPIRY));
    let token = Token::generate(name, lifetime_us.map(end).transpose()?);
    let (token, secret) = token.map_err(|error| change_error_to_failure(&error.into()))?;
    let change = UserChange::Edit(session_user(session)?.id, UserEdit::AddToken(token));
    commit_change(server, session, "token created", change).await?;
    Ok(Response::change_succeeded(&response::encode_token_secret(&secret)))
}

async fn delete_token(server: &ShardServer, session: &Session, body: &[u8]) -> HandlerResult {
    let edit = UserEdit::DeleteToken(Reader::new(body).name()?.to_owned());
    let change = UserChange::Edit(session_user(session)?.id, edit);
    commit_and_respond(server, session, "token deleted", change).await
}

fn session_user(session: &Session) -> Result<&Arc<User>, Failure> {
    session.user().ok_or(Failure::InReplyHeader(Status::UNAUTHORIZED))
}

/// Looks up a user. The session's own user is tried first, because the request may have been
/// authorised only for that user.
fn find(
    server: &ShardServer,
    session: &Session,
    user: Identifier<'_>,
) -> Result<Arc<User>, Failure> {
    let own = session.user().filter(|own| own.is_identified_by(user)).cloned();
    own.or_else(|| server.shared.users.table().find(user).cloned()).ok_or(NOT_FOUND)
}

fn encode_user_details(server: &ShardServer, user: &User) -> Vec<u8> {
    let permissions = user
        .permissions
        .clone()
        .map(|all| all.without_stale_grants(resource_creation_time_lookup(server)));
    let mut out = Vec::new();
    response::encode_user(&mut out, user);
    response::encode_permissions(&mut out, permissions.as_ref());
    out
}

fn bind_grants_to_resources(
    server: &ShardServer,
    user: &str,
    mut permissions: Option<Permissions>,
) -> Option<Permissions> {
    if let grants @ 1.. =
        permissions.as_mut()?.bind_grants_to_resources(resource_creation_time_lookup(server))
    {
        events::log_grants_on_missing_resources(user, grants);
    }
    permissions
}

fn resource_creation_time_lookup(server: &ShardServer) -> impl ResourceCreationTimeLookup {
    |stream, topic| {
        server.resolve_ids(stream, topic).map(|it| it.topic.unwrap_or(it.stream).created_us)
    }
}

async fn hash_password(server: &ShardServer, password: &[u8]) -> Result<String, Failure> {
    if !PASSWORD_LEN_RANGE.contains(&password.len()) {
        return Err(Failure::InReplyBody(Status::INVALID_PASSWORD));
    }
    server
        .shared
        .authenticator
        .hash(password)
        .await?
        .map_err(|error| change_error_to_failure(&error.into()))
}

async fn commit_change(
    server: &ShardServer,
    session: &Session,
    what: &'static str,
    change: UserChange,
) -> Result<Arc<User>, Failure> {
    let by = &session.login.as_ref().ok_or(Failure::InReplyHeader(Status::UNAUTHORIZED))?.principal;
    let user = server.shared.users.apply_change(by.clone(), change).await;
    let user = user.map_err(|why| change_error_to_failure(&why))?;
    events::log_user_changed(session.peer, by.name(), &user.name, what);
    Ok(user)
}

/// Commits a change whose response has no payload.
async fn commit_and_respond(
    server: &ShardServer,
    session: &Session,
    what: &'static str,
    change: UserChange,
) -> HandlerResult {
    commit_change(server, session, what, change).await.map(|_| Response::change_succeeded(&[]))
}

/// Converts the error of a user change, and logs it if the operator has to act on it.
fn change_error_to_failure(why: &UserChangeError) -> Failure {
    if matches!(why, UserChangeError::Io(_) | UserChangeError::TableFull) {
        events::log_user_change_failed(why);
    }
    status::from_user_change_error(why)
}

impl From<ThrottleReason> for Failure {
    fn from(_: ThrottleReason) -> Failure {
        Failure::InReplyBody(Status::NOT_ACCEPTED)
    }
}
