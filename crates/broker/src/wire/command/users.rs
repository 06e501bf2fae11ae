//! Commands about users, permissions and tokens.

use std::ops::Range;

use corelog::internal::format::{Identifier, OptionsBlock};

use super::{MalformedBody, Reader};
use crate::users::{Grant, GrantsByResourceId, PermissionFlags, Permissions};

/// The limit on stream and topic grants in one user's permissions.
const GRANTS_PER_USER_MAX: usize = 16_384;

/// The request body of CREATE_USER.
pub(crate) struct CreateUser<'a> {
    pub(crate) name: &'a str,
    pub(crate) password: &'a [u8],
    pub(crate) is_active: bool,
    pub(crate) permissions: Option<Permissions>,
    pub(crate) options: OptionsBlock<'a>,
}

/// The request body of UPDATE_USER.
pub(crate) struct UpdateUser<'a> {
    pub(crate) user: Identifier<'a>,
    pub(crate) name: Option<&'a str>,
    pub(crate) is_active: Option<bool>,
    pub(crate) options: OptionsBlock<'a>,
}

/// The request body of CHANGE_PASSWORD.
pub(crate) struct ChangePassword<'a> {
    pub(crate) user: Identifier<'a>,
    pub(crate) current_password: &'a [u8],
    pub(crate) new_password: &'a [u8],
}

/// The request body of UPDATE_PERMISSIONS.
pub(crate) struct UpdatePermissions<'a> {
    pub(crate) user: Identifier<'a>,
    pub(crate) permissions: Option<Permissions>,
}

/// The request body of CREATE_PERSONAL_ACCESS_TOKEN.
pub(crate) struct CreateToken<'a> {
    pub(crate) name: &'a str,
    /// The token's lifetime, or `None` if it never expires.
    pub(crate) lifetime_us: Option<u64>,
}

impl<'a> CreateUser<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let name = reader.name()?;
        let password = reader.u8_prefixed_bytes()?;
        let is_active = read_is_active(&mut reader)?;
        let permissions = read_optional(&mut reader, read_permissions)?;
        Ok(CreateUser { name, password, is_active, permissions, options: reader.options()? })
    }
}

impl<'a> UpdateUser<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let user = reader.identifier()?;
        let name = read_optional(&mut reader, Reader::name)?;
        let is_active = read_optional(&mut reader, read_is_active)?;
        Ok(UpdateUser { user, name, is_active, options: reader.options()? })
    }
}

impl<'a> ChangePassword<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let user = reader.identifier()?;
        Ok(ChangePassword {
            user,
            current_password: reader.u8_prefixed_bytes()?,
            new_password: reader.u8_prefixed_bytes()?,
        })
    }
}

impl<'a> UpdatePermissions<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let user = reader.identifier()?;
        Ok(UpdatePermissions { user, permissions: read_optional(&mut reader, read_permissions)? })
    }
}

impl<'a> CreateToken<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let name = reader.name()?;
        let lifetime_us = reader.u64()?;
        let lifetime_us = Some(lifetime_us).filter(|us| (1..u64::MAX).contains(us));
        Ok(CreateToken { name, lifetime_us })
    }
}

fn read_optional<'a, T>(
    reader: &mut Reader<'a>,
    read: impl FnOnce(&mut Reader<'a>) -> Result<T, MalformedBody>,
) -> Result<Option<T>, MalformedBody> {
    reader.flag()?.then(|| read(reader)).transpose()
}

/// Reads a user's status, and returns whether it is active.
fn read_is_active(reader: &mut Reader<'_>) -> Result<bool, MalformedBody> {
    match reader.u8()? {
        1 => Ok(true),
        2 => Ok(false),
        _ => Err(MalformedBody),
    }
}

fn read_permissions(reader: &mut Reader<'_>) -> Result<Permissions, MalformedBody> {
    let len = reader.u32()? as usize;
    let reader = &mut Reader::new(reader.bytes(len)?);
    let mut remaining = GRANTS_PER_USER_MAX;
    let global = read_flags(reader, PermissionFlags::GLOBAL_BITS)?;
    Ok(Permissions {
        global,
        streams: read_grants(reader, PermissionFlags::STREAM_BITS, &mut remaining)?,
    })
}

/// Reads a list of grants. Each entry is preceded by a 1, and a 0 ends the list.
fn read_grants(
    reader: &mut Reader<'_>,
    bits: Range<u16>,
    remaining: &mut usize,
) -> Result<GrantsByResourceId, MalformedBody> {
    let mut all = GrantsByResourceId::new();
    while reader.flag()? {
        *remaining = remaining.checked_sub(1).ok_or(MalformedBody)?;
        let id = reader.u32()?;
        let flags = read_flags(reader, bits.clone())?;
        let topics = match bits == PermissionFlags::STREAM_BITS {
            true => read_grants(reader, PermissionFlags::TOPIC_BITS, remaining)?,
            false => GrantsByResourceId::new(),
        };
        if all.insert(id, Grant { flags, created_us: None, topics }).is_some() {
            return Err(MalformedBody);
        }
    }
    Ok(all)
}

fn read_flags(
    reader: &mut Reader<'_>,
    mut bits: Range<u16>,
) -> Result<PermissionFlags, MalformedBody> {
    bits.try_fold(PermissionFlags(0), |all, bit| {
        Ok(all.or(PermissionFlags(u16::from(reader.flag()?) << bit)))
    })
}
