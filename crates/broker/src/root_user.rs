//! The root user, which has every permission, and its password.

use std::fmt;

/// The root user's id.
pub(crate) const ROOT_ID: u32 = 0;
/// The root user's name, unless it was renamed.
pub(crate) const ROOT_NAME: &str = "iggy";

/// The lengths that any user's password may have.
pub(crate) const PASSWORD_LEN_RANGE: std::ops::RangeInclusive<usize> = 3..=100;

/// The environment variable that holds the root password.
pub const PASSWORD_VARIABLE: &str = "CORELOG_ROOT_PASSWORD";

/// The root user's password: 3 to 100 bytes.
#[derive(Clone)]
pub struct RootPassword(String);

impl RootPassword {
    /// Validates and wraps `password`.
    ///
    /// # Errors
    /// The password is shorter than 3 or longer than 100 bytes, so no client could send it.
    pub fn new(password: impl Into<String>) -> Result<RootPassword, String> {
        let password = password.into();
        let found = password.len();
        if PASSWORD_LEN_RANGE.contains(&found) {
            Ok(RootPassword(password))
        } else {
            Err(format!("the password must be 3 to 100 bytes long, got {found}"))
        }
    }

    /// Generates a random password of 32 letters and digits.
    ///
    /// # Errors
    /// The kernel's random number generator failed.
    pub fn generated() -> std::io::Result<RootPassword> {
        const PASSWORD_ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
        let letter = |byte: u8| char::from(PASSWORD_ALPHABET[usize::from(byte % 32)]);
        Ok(RootPassword(random_bytes::<32>()?.map(letter).iter().collect()))
    }

    /// Returns the plain text, so that a generated password can be shown once.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// Returns `N` random bytes from the kernel.
///
/// # Errors
/// `getrandom` failed or returned too few bytes.
pub(crate) fn random_bytes<const N: usize>() -> std::io::Result<[u8; N]> {
    let mut random = [0; N];
    let got = rustix::rand::getrandom(&mut random, rustix::rand::GetRandomFlags::empty())?;
    match got == N {
        true => Ok(random),
        false => Err(std::io::Error::other("getrandom returned too few bytes")),
    }
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootPassword")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_outside_3_to_100_bytes_is_rejected() {
        assert!(RootPassword::new("ab").unwrap_err().ends_with("got 2"));
        assert!(RootPassword::new("a".repeat(100)).is_ok());
        assert!(RootPassword::new("a".repeat(101)).is_err());
    }

    #[test]
    fn generated_passwords_differ_and_are_hidden_from_debug_output() {
        let one = RootPassword::generated().unwrap();
        let other = RootPassword::generated().unwrap();
        assert_ne!(one.reveal(), other.reveal());
        assert_eq!(one.reveal().len(), 32);
        assert!(!format!("{one:?}").contains(one.reveal()));
    }
}
