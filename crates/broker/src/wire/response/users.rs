//! Encodes users, permissions and tokens.

use std::ops::Range;

use super::{put_length_prefixed, put_name, put_u32, put_u64};
use crate::users::{GrantsByResourceId, PermissionFlags, Permissions, Token, User};

/// Encodes a user, without its permissions.
pub(crate) fn encode_user(out: &mut Vec<u8>, user: &User) {
    put_u32(out, user.id);
    put_u64(out, user.created_us);
    out.push(if user.is_active { 1 } else { 2 });
    put_name(out, &user.name);
    // Users have no options.
    put_u32(out, 0);
}

/// Encodes the permissions, which follow the output of [`encode_user`] in a reply for a single
/// user.
pub(crate) fn encode_permissions(out: &mut Vec<u8>, permissions: Option<&Permissions>) {
    let Some(permissions) = permissions else { return put_u32(out, 0) };
    let mut bytes = Vec::new();
    encode_flags(&mut bytes, permissions.global, PermissionFlags::GLOBAL_BITS);
    encode_grants(&mut bytes, &permissions.streams, PermissionFlags::STREAM_BITS);
    out.push(1);
    put_length_prefixed(out, &bytes);
}

fn encode_grants(out: &mut Vec<u8>, all: &GrantsByResourceId, bits: Range<u16>) {
    for (id, grant) in all {
        out.push(1);
        put_u32(out, *id);
        encode_flags(out, grant.flags, bits.clone());
        if bits == PermissionFlags::STREAM_BITS {
            encode_grants(out, &grant.topics, PermissionFlags::TOPIC_BITS);
        }
    }
    out.push(0);
}

fn encode_flags(out: &mut Vec<u8>, flags: PermissionFlags, bits: Range<u16>) {
    out.extend(bits.map(|bit| u8::from(flags.0 >> bit & 1 == 1)));
}

/// Encodes a token's name and expiry.
pub(crate) fn encode_token(out: &mut Vec<u8>, token: &Token) {
    put_name(out, &token.name);
    put_u64(out, token.expires_us.unwrap_or(0));
}

/// Encodes the secret of a new token.
pub(crate) fn encode_token_secret(secret: &str) -> Vec<u8> {
    let mut out = Vec::new();
    put_name(&mut out, secret);
    out
}
