//! An immutable snapshot of all users, and the changes that produce a new snapshot from it. No I/O.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use corelog::internal::format::Identifier;

use super::permissions::Permissions;
use super::user::{Token, User};
use crate::root_user::ROOT_ID;

/// The limit on unexpired tokens per user.
const TOKENS_PER_USER_MAX: usize = 100;

pub(crate) struct UserTable {
    /// The id of the next user. Ids are never reused.
    pub(super) next_id: u32,
    users_by_id: BTreeMap<u32, Arc<User>>,
    ids_by_name: HashMap<String, u32>,
    ids_by_token_hash: HashMap<String, u32>,
}

/// A change whose secrets are already hashed.
pub(crate) enum UserChange {
    /// Creates a user. The id is assigned when the change is applied.
    Create(User),
    Delete(u32),
    Edit(u32, UserEdit),
}

pub(crate) enum UserEdit {
    Profile {
        name: Option<String>,
        is_active: Option<bool>,
    },
    /// Changes the password, but only if the stored hash still equals `expected_old_hash`, against
    /// which the old password was verified.
    Password {
        expected_old_hash: String,
        new_hash: String,
    },
    Permissions(Option<Permissions>),
    AddToken(Token),
    DeleteToken(String),
}

/// Why a change was not made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UserChangeError {
    #[error("there is no such user or token")]
    NotFound,
    #[error("a username has 3 to 50 bytes")]
    InvalidName,
    #[error("the username is taken")]
    NameTaken,
    #[error("the current password is wrong")]
    WrongPassword,
    #[error("the root user cannot be deleted")]
    CannotDeleteRoot,
    #[error("the root user cannot be restricted")]
    CannotRestrictRoot,
    #[error("the user has a token of that name")]
    TokenNameTaken,
    #[error("a user has at most {TOKENS_PER_USER_MAX} tokens")]
    TooManyTokens,
    #[error("the users file has reached its size limit; delete users, tokens or permissions")]
    TableFull,
    #[error("the change was not made and can be retried")]
    Busy,
    #[error("the leader changed; the change may or may not be made")]
    OutcomeUnknown,
    #[error("cannot store the users: {0}")]
    Io(#[from] std::io::Error),
}

impl UserTable {
    pub(super) fn new(next_id: u32, users: BTreeMap<u32, Arc<User>>) -> UserTable {
        let by_name = users.values().map(|user| (user.name.clone(), user.id)).collect();
        let by_token = users
            .values()
            .flat_map(|user| user.tokens.iter().map(|token| (token.sha256.clone(), user.id)))
            .collect();
        UserTable { next_id, users_by_id: users, ids_by_name: by_name, ids_by_token_hash: by_token }
    }

    pub(crate) fn with_root_password(mut self, hash: String) -> UserTable {
        self.root_mut().password = hash;
        self
    }

    pub(crate) fn superseded_root_password(&self) -> Option<&str> {
        self.get(ROOT_ID)?.superseded_password.as_deref()
    }

    pub(crate) fn root_mut(&mut self) -> &mut User {
        Arc::make_mut(self.users_by_id.get_mut(&ROOT_ID).expect("it cannot be deleted"))
    }

    /// Copies the deactivation counts from the previous local table `before`, because they are not
    /// replicated. Also counts the deactivations that this table introduces.
    pub(super) fn with_deactivation_counts_from(mut self, before: &UserTable) -> UserTable {
        for user in self.users_by_id.values_mut() {
            let Some(earlier) = before.get(user.id) else { continue };
            let deactivations =
                earlier.deactivations + u64::from(earlier.is_active && !user.is_active);
            Arc::make_mut(user).deactivations = deactivations;
        }
        self
    }

    /// All users, in the order of their ids.
    pub(crate) fn users(&self) -> impl Iterator<Item = &Arc<User>> {
        self.users_by_id.values()
    }

    pub(crate) fn get(&self, id: u32) -> Option<&Arc<User>> {
        self.users_by_id.get(&id)
    }

    pub(crate) fn get_by_name(&self, name: &str) -> Option<&Arc<User>> {
        self.get(*self.ids_by_name.get(name)?)
    }

    pub(crate) fn find(&self, user: Identifier<'_>) -> Option<&Arc<User>> {
        match user {
            Identifier::Numeric(id) => self.get(id),
            Identifier::String(name) => self.get_by_name(name.as_str()),
        }
    }

    /// The unexpired token that has this secret, and its owner.
    pub(crate) fn find_by_token_secret(&self, secret: &[u8]) -> Option<(&Arc<User>, &Token)> {
        let sha256 = Token::hash(secret);
        let user = self.get(*self.ids_by_token_hash.get(&sha256)?)?;
        let token = user.tokens.iter().find(|token| token.sha256 == sha256)?;
        (!token.is_expired()).then_some((user, token))
    }

    /// The table after `change`, and the user that it created, changed or deleted.
    pub(super) fn apply(
        &self,
        change: UserChange,
    ) -> Result<(UserTable, Arc<User>), UserChangeError> {
        let mut next_id = self.next_id;
        let mut users = self.users_by_id.clone();
        let user = match change {
            UserChange::Create(user) => {
                self.check_name(&user.name, next_id)?;
                let user = User { id: next_id, ..user };
                // `u32::MAX` is never assigned, because the protocol uses it for "no user".
                next_id = next_id.checked_add(1).ok_or(UserChangeError::TableFull)?;
                user
            }
            UserChange::Delete(ROOT_ID) => return Err(UserChangeError::CannotDeleteRoot),
            UserChange::Delete(id) => {
                let user = users.remove(&id).ok_or(UserChangeError::NotFound)?;
                return Ok((UserTable::new(next_id, users), user));
            }
            UserChange::Edit(id, edit) => {
                self.edit(User::clone(self.get(id).ok_or(UserChangeError::NotFound)?), edit)?
            }
        };
        let user = Arc::new(user);
        users.insert(user.id, Arc::clone(&user));
        Ok((UserTable::new(next_id, users), user))
    }

    fn edit(&self, mut user: User, edit: UserEdit) -> Result<User, UserChangeError> {
        match edit {
            UserEdit::Profile { is_active: Some(false), .. } | UserEdit::Permissions(_)
                if user.id == ROOT_ID =>
            {
                return Err(UserChangeError::CannotRestrictRoot);
            }
            UserEdit::Profile { name, is_active } => {
                user.name = name.unwrap_or(user.name);
                self.check_name(&user.name, user.id)?;
                user.is_active = is_active.unwrap_or(user.is_active);
                user.deactivations += u64::from(!user.is_active);
            }
            UserEdit::Password { expected_old_hash: checked, new_hash: new }
                if checked == user.password =>
            {
                if user.id == ROOT_ID {
                    user.superseded_password.get_or_insert(checked);
                }
                user.password = new;
            }
            UserEdit::Password { .. } => return Err(UserChangeError::WrongPassword),
            UserEdit::Permissions(permissions) => user.permissions = permissions,
            UserEdit::AddToken(token) => {
                user.tokens.retain(|token| !token.is_expired());
                if user.tokens.iter().any(|other| other.name == token.name) {
                    return Err(UserChangeError::TokenNameTaken);
                }
                if user.tokens.len() >= TOKENS_PER_USER_MAX {
                    return Err(UserChangeError::TooManyTokens);
                }
                user.tokens.push(token);
            }
            UserEdit::DeleteToken(name) => {
                let at = user.tokens.iter().position(|token| token.name == name);
                user.tokens.remove(at.ok_or(UserChangeError::NotFound)?);
            }
        }
        Ok(user)
    }

    /// Checks that user `id` may have `name`.
    fn check_name(&self, name: &str, id: u32) -> Result<(), UserChangeError> {
        match self.ids_by_name.get(name) {
            _ if !(3..=50).contains(&name.len()) => Err(UserChangeError::InvalidName),
            Some(owner) if *owner != id => Err(UserChangeError::NameTaken),
            _ => Ok(()),
        }
    }
}
