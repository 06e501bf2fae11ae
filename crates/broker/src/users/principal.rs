//! The user of one connection, kept current at the cost of one atomic load per request.

use std::sync::Arc;

use super::store::UserStore;
use super::table::UserTable;
use super::user::{Token, User};

#[derive(Clone)]
pub(crate) struct Principal {
    user: Arc<User>,
    /// The token that the connection logged in with, if any.
    token: Option<Token>,
    /// The version of the user table that `user` was read from, or `None` before the first refresh.
    user_table_version: Option<u64>,
    is_revoked: bool,
}

impl Principal {
    /// Creates the principal of a new login. `user` may come from an outdated table; the first
    /// refresh updates it.
    pub(crate) fn new(user: Arc<User>, token: Option<Token>) -> Principal {
        Principal { user, token, user_table_version: None, is_revoked: false }
    }

    /// The user as of the last refresh. Permanently `None` once the user was deleted or
    /// deactivated, or the token has expired or was deleted.
    pub(crate) fn user(&self) -> Option<&Arc<User>> {
        (!self.is_revoked).then_some(&self.user)
    }

    pub(crate) fn name(&self) -> &str {
        &self.user.name
    }

    /// Updates the user from the current table in `users`. Returns true if the user has changed or
    /// the login was revoked.
    pub(crate) fn refresh_and_check_changed(&mut self, users: &UserStore) -> bool {
        let generation = Some(users.table_version());
        let is_expired = self.token.as_ref().is_some_and(Token::is_expired);
        if self.is_revoked || (self.user_table_version == generation && !is_expired) {
            return false;
        }
        self.user_table_version = generation;
        let table = users.table();
        let Some(current) = self.valid_user_in(&table) else {
            self.is_revoked = true;
            return true;
        };
        !Arc::ptr_eq(&std::mem::replace(&mut self.user, Arc::clone(current)), current)
    }

    /// Whether the login is still valid in `table`, with the same permissions.
    pub(super) fn has_same_access_in(&self, table: &UserTable) -> bool {
        self.valid_user_in(table).is_some_and(|user| user.permissions == self.user.permissions)
    }

    fn valid_user_in<'a>(&self, table: &'a UserTable) -> Option<&'a Arc<User>> {
        table.get(self.user.id).filter(|user| {
            let is_valid = |token: &Token| user.tokens.contains(token) && !token.is_expired();
            self.token.as_ref().is_none_or(is_valid)
                && user.deactivations == self.user.deactivations
        })
    }
}
