//! Users, permissions and personal access tokens.

use std::sync::Arc;

use corelog::format::Identifier;

use super::catalog::none_of;
use super::{Answered, Here};
use crate::credentials::NotHeard;
use crate::root::{PASSWORD_BYTES, ROOT_ID};
use crate::session::Session;
use crate::users::{Change, Created, Edit, Permissions, Refusal, Token, User, now_us};
use crate::wire::answer::{self, Answer};
use crate::wire::command::{
    ChangePassword, CreateToken, CreateUser, Reader, UpdatePermissions, UpdateUser,
};
use crate::wire::operation::Operation;
use crate::wire::status::{self, Failure, Status};

const NOT_FOUND: Failure = Failure::Result(Status::RESOURCE_NOT_FOUND);

pub(super) fn get_all(here: &Here) -> Answer {
    let mut out = Vec::new();
    here.shared.users.table().users().for_each(|user| answer::user(&mut out, user));
    Answer::plain(out)
}

/// Empty if there is no such user.
pub(super) fn get(here: &Here, session: &Session, body: &[u8]) -> Answered {
    let user = find(here, session, Reader::new(body).identifier()?);
    Ok(Answer::plain(user.map_or_else(|_| Vec::new(), |user| details(here, &user))))
}

pub(super) async fn change(
    here: &Here,
    session: &Session,
    operation: Operation,
    body: &[u8],
) -> Answered {
    let slot = here.shared.users.begin_change(own(session)?.id);
    let _slot = slot.map_err(|why| status::of_refusal(&why))?;
    match operation {
        Operation::CreateUser => create(here, session, body).await,
        Operation::UpdateUser => update(here, session, body).await,
        Operation::DeleteUser => delete(here, session, body).await,
        Operation::ChangePassword => change_password(here, session, body).await,
        Operation::UpdatePermissions => update_permissions(here, session, body).await,
        Operation::CreatePersonalAccessToken => create_token(here, session, body).await,
        Operation::DeletePersonalAccessToken => delete_token(here, session, body).await,
        _ => Err(Failure::Refused(Status::FEATURE_UNAVAILABLE)),
    }
}

async fn create(here: &Here, session: &Session, body: &[u8]) -> Answered {
    let CreateUser { name, password, is_active, permissions, options } = CreateUser::decode(body)?;
    none_of(&options)?;
    let permissions = bind(here, name, permissions);
    let user = User {
        id: 0,
        name: name.to_owned(),
        created_us: now_us(),
        is_active,
        password: hash(here, password).await?,
        permissions,
        tokens: Vec::new(),
        deactivations: 0,
    };
    let user = commit(here, session, "created", Change::Create(user)).await?;
    Ok(Answer::done(&details(here, &user)))
}

async fn update(here: &Here, session: &Session, body: &[u8]) -> Answered {
    let UpdateUser { user, name, is_active, options } = UpdateUser::decode(body)?;
    none_of(&options)?;
    let what = match is_active {
        Some(true) => "activated",
        Some(false) => "deactivated",
        None => "updated",
    };
    let user = find(here, session, user)?;
    // Under a name that only another user knows, root would be locked out.
    if user.id == ROOT_ID && name.is_some() && own(session)?.id != ROOT_ID {
        return Err(status::of_refusal(&Refusal::RootIsFree));
    }
    let edit = Edit::Profile { name: name.map(str::to_owned), is_active };
    done(commit(here, session, what, Change::Edit(user.id, edit)).await)
}

async fn delete(here: &Here, session: &Session, body: &[u8]) -> Answered {
    let user = find(here, session, Reader::new(body).identifier()?)?;
    done(commit(here, session, "deleted", Change::Delete(user.id)).await)
}

/// A wrong current password counts as a failed login.
async fn change_password(here: &Here, session: &Session, body: &[u8]) -> Answered {
    let ChangePassword { user, current, new } = ChangePassword::decode(body)?;
    let user = find(here, session, user)?;
    let (gate, from) = (&here.shared.gate, session.peer.ip());
    if !gate.admits(from, Some(&user.password), current).await? {
        here.shared.events.login_refused(session.peer, "wrong current password");
        return Err(status::of_refusal(&Refusal::WrongPassword));
    }
    let edit = Edit::Password { checked: user.password.clone(), new: hash(here, new).await? };
    done(commit(here, session, "password changed", Change::Edit(user.id, edit)).await)
}

async fn update_permissions(here: &Here, session: &Session, body: &[u8]) -> Answered {
    let UpdatePermissions { user, permissions } = UpdatePermissions::decode(body)?;
    let user = find(here, session, user)?;
    let edit = Edit::Permissions(bind(here, &user.name, permissions));
    done(commit(here, session, "permissions replaced", Change::Edit(user.id, edit)).await)
}

pub(super) fn get_tokens(session: &Session) -> Answered {
    let mut out = Vec::new();
    let tokens = own(session)?.tokens.iter().filter(|token| !token.is_expired());
    tokens.for_each(|token| answer::token(&mut out, token));
    Ok(Answer::plain(out))
}

async fn create_token(here: &Here, session: &Session, body: &[u8]) -> Answered {
    let CreateToken { name, lifetime_us } = CreateToken::decode(body)?;
    let end = |us| now_us().checked_add(us).ok_or(Failure::Result(Status::TOKEN_EXPIRY));
    let token = Token::generate(name, lifetime_us.map(end).transpose()?);
    let (token, secret) = token.map_err(|error| refused(here, &error.into()))?;
    let change = Change::Edit(own(session)?.id, Edit::AddToken(token));
    commit(here, session, "token created", change).await?;
    Ok(Answer::done(&answer::secret(&secret)))
}

async fn delete_token(here: &Here, session: &Session, body: &[u8]) -> Answered {
    let edit = Edit::DeleteToken(Reader::new(body).name()?.to_owned());
    done(commit(here, session, "token deleted", Change::Edit(own(session)?.id, edit)).await)
}

fn own(session: &Session) -> Result<&Arc<User>, Failure> {
    session.user().ok_or(Failure::Refused(Status::UNAUTHORIZED))
}

/// The session's own user comes first: the request may have been allowed only for that one.
fn find(here: &Here, session: &Session, user: Identifier<'_>) -> Result<Arc<User>, Failure> {
    let own = session.user().filter(|own| own.is(user)).cloned();
    own.or_else(|| here.shared.users.table().find(user).cloned()).ok_or(NOT_FOUND)
}

fn details(here: &Here, user: &User) -> Vec<u8> {
    let permissions = user.permissions.clone().map(|all| all.current(created(here)));
    let mut out = Vec::new();
    answer::user(&mut out, user);
    answer::permissions(&mut out, permissions.as_ref());
    out
}

fn bind(here: &Here, user: &str, mut permissions: Option<Permissions>) -> Option<Permissions> {
    if let grants @ 1.. = permissions.as_mut()?.bind(created(here)) {
        here.shared.events.permission_unused(user, grants);
    }
    permissions
}

fn created(here: &Here) -> impl Created {
    |stream, topic| here.resolve(stream, topic).map(|it| it.topic.unwrap_or(it.stream).created_us)
}

async fn hash(here: &Here, password: &[u8]) -> Result<String, Failure> {
    if !PASSWORD_BYTES.contains(&password.len()) {
        return Err(Failure::Result(Status::INVALID_PASSWORD));
    }
    here.shared.gate.hash(password).await?.map_err(|error| refused(here, &error.into()))
}

async fn commit(
    here: &Here,
    session: &Session,
    what: &'static str,
    change: Change,
) -> Result<Arc<User>, Failure> {
    let by = &session.login.as_ref().ok_or(Failure::Refused(Status::UNAUTHORIZED))?.principal;
    let user = here.shared.users.change(by.clone(), change).await;
    let user = user.map_err(|why| refused(here, &why))?;
    here.shared.events.user_changed(session.peer, by.name(), &user.name, what);
    Ok(user)
}

fn done(committed: Result<Arc<User>, Failure>) -> Answered {
    committed.map(|_| Answer::done(&[]))
}

/// Logs what the operator has to act on.
fn refused(here: &Here, why: &Refusal) -> Failure {
    if matches!(why, Refusal::Io(_) | Refusal::Full) {
        here.shared.events.user_change_failed(why);
    }
    status::of_refusal(why)
}

impl From<NotHeard> for Failure {
    fn from(_: NotHeard) -> Failure {
        Failure::Result(Status::NOT_ACCEPTED)
    }
}
