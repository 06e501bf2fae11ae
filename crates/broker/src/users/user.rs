//! A user and its personal access tokens, as they are stored.

use std::io;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corelog::internal::format::Identifier;
use serde::{Deserialize, Serialize};

use super::permissions::{PermissionFlags, Permissions};
use crate::root_user::{ROOT_ID, ROOT_NAME, random_bytes};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct User {
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) created_us: u64,
    pub(crate) is_active: bool,
    /// The password's Argon2id hash, as a PHC string. The root user's hash is stored in a separate
    /// file.
    pub(crate) password: String,
    /// The hash of the root password that a startup had set, once a client has changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) superseded_password: Option<String>,
    pub(crate) permissions: Option<Permissions>,
    pub(crate) tokens: Vec<Token>,
    /// The number of deactivations since the broker started. A login is revoked when this changes.
    #[serde(skip)]
    pub(crate) deactivations: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Token {
    pub(crate) name: String,
    /// SHA-256 of the secret, in Base64. A secret of 400 random bits needs no slow hash.
    pub(crate) sha256: String,
    pub(crate) expires_us: Option<u64>,
}

impl User {
    /// The root user of a new data directory, without its password.
    pub(super) fn root() -> User {
        User {
            id: ROOT_ID,
            name: ROOT_NAME.to_owned(),
            // Apache Iggy's server reports this creation time for the root user.
            created_us: 1,
            is_active: true,
            password: String::new(),
            superseded_password: None,
            permissions: Some(Permissions {
                global: PermissionFlags::ALL,
                ..Permissions::default()
            }),
            tokens: Vec::new(),
            deactivations: 0,
        }
    }

    pub(crate) fn is_identified_by(&self, user: Identifier<'_>) -> bool {
        match user {
            Identifier::Numeric(id) => id == self.id,
            Identifier::String(name) => name.as_str() == self.name,
        }
    }
}

impl Token {
    /// A new token and its secret.
    pub(crate) fn generate(name: &str, expires_us: Option<u64>) -> io::Result<(Token, String)> {
        let secret = STANDARD.encode(random_bytes::<50>()?);
        let sha256 = Token::hash(secret.as_bytes());
        Ok((Token { name: name.to_owned(), sha256, expires_us }, secret))
    }

    pub(super) fn hash(secret: &[u8]) -> String {
        STANDARD.encode(digest(&SHA256, secret))
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.expires_us.is_some_and(|at| at <= super::now_us())
    }
}
