//! Decodes a login, which has either a username and password or a token.

use super::{MalformedBody, Reader};

/// The body of a login request.
pub(crate) struct Login<'a> {
    /// The client's protocol version: `major << 20 | minor << 10 | patch`.
    pub(crate) protocol_version: u32,
    pub(crate) sdk: &'a str,
    pub(crate) sdk_version: &'a str,
    /// `None` if the credentials decode as neither a password nor a token.
    pub(crate) secret: Option<Secret<'a>>,
}

/// The credentials of a login.
pub(crate) enum Secret<'a> {
    Password { user: &'a str, password: &'a [u8] },
    Token(&'a [u8]),
}

impl<'a> Login<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, MalformedBody> {
        let mut reader = Reader::new(body);
        let version = reader.u32()?;
        let sdk = reader.name()?;
        let sdk_version = reader.name()?;
        let rest = &body[reader.position()..];
        let secret = decode_password(rest).or_else(|_| decode_token(rest)).ok();
        Ok(Login { protocol_version: version, sdk, sdk_version, secret })
    }
}

/// Decodes a username and password. Like a token, they are followed by a context field, which is
/// ignored.
fn decode_password(bytes: &[u8]) -> Result<Secret<'_>, MalformedBody> {
    let mut reader = Reader::new(bytes);
    let user = reader.name()?;
    let password = reader.u8_prefixed_bytes()?;
    skip_login_context_field(&mut reader)?;
    Ok(Secret::Password { user, password })
}

fn decode_token(bytes: &[u8]) -> Result<Secret<'_>, MalformedBody> {
    let mut reader = Reader::new(bytes);
    let token = reader.u8_prefixed_bytes()?;
    skip_login_context_field(&mut reader)?;
    Ok(Secret::Token(token))
}

fn skip_login_context_field(reader: &mut Reader<'_>) -> Result<(), MalformedBody> {
    let len = reader.u32()?;
    reader.bytes(usize::try_from(len).map_err(|_| MalformedBody)?)?;
    Ok(())
}
