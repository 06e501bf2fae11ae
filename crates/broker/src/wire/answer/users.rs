//! Users, permissions and tokens, as clients read them.

use std::ops::Range;

use super::{put_long, put_name, put_u32, put_u64};
use crate::users::{Flags, Grants, Permissions, Token, User};

/// A user in a list.
pub(crate) fn user(out: &mut Vec<u8>, user: &User) {
    put_u32(out, user.id);
    put_u64(out, user.created_us);
    out.push(if user.is_active { 1 } else { 2 });
    put_name(out, &user.name);
    // Users have no options.
    put_u32(out, 0);
}

/// What follows [`user`] if it is asked for by itself.
pub(crate) fn permissions(out: &mut Vec<u8>, permissions: Option<&Permissions>) {
    let Some(permissions) = permissions else { return put_u32(out, 0) };
    let mut bytes = Vec::new();
    flags(&mut bytes, permissions.global, Flags::GLOBAL_BITS);
    grants(&mut bytes, &permissions.streams, Flags::STREAM_BITS);
    out.push(1);
    put_long(out, &bytes);
}

fn grants(out: &mut Vec<u8>, all: &Grants, bits: Range<u16>) {
    for (id, grant) in all {
        out.push(1);
        put_u32(out, *id);
        flags(out, grant.flags, bits.clone());
        if bits == Flags::STREAM_BITS {
            grants(out, &grant.topics, Flags::TOPIC_BITS);
        }
    }
    out.push(0);
}

fn flags(out: &mut Vec<u8>, flags: Flags, bits: Range<u16>) {
    out.extend(bits.map(|bit| u8::from(flags.0 >> bit & 1 == 1)));
}

/// A token in a list.
pub(crate) fn token(out: &mut Vec<u8>, token: &Token) {
    put_name(out, &token.name);
    put_u64(out, token.expires_us.unwrap_or(0));
}

/// The secret of a new token.
pub(crate) fn secret(secret: &str) -> Vec<u8> {
    let mut out = Vec::new();
    put_name(&mut out, secret);
    out
}
