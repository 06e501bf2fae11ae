//! Password hashes: Argon2id with a random salt, stored as a PHC string that records the
//! parameters.

use std::io;

use argon2::password_hash::phc::{Output, ParamsString, PasswordHash, Salt};
use argon2::password_hash::{self, Error};
use argon2::{Algorithm, Argon2, Block, Params, Version};

/// The length of a salt in bytes.
const SALT_LEN: usize = 16;

/// The capacity to allocate, in blocks of 1 KiB. This is more than a hash needs, because above 32
/// MiB glibc always maps an allocation separately, and so returns it to the kernel when it is
/// freed. The excess is never touched, so it does not become resident.
const RESERVED_ARGON2_BLOCKS: usize = 33 << 10;

/// A password hasher. It reuses its working memory until [`Hasher::release_memory`] is called.
#[derive(Default)]
pub(crate) struct Hasher {
    memory: Vec<Block>,
    /// The number of hashes computed so far.
    #[cfg(test)]
    pub(super) hash_count: usize,
}

impl Hasher {
    /// Returns `$argon2id$v=19$m=..,t=..,p=..$salt$hash`, with a new salt. By design this takes
    /// tens of milliseconds and 19 MiB.
    ///
    /// # Errors
    /// The kernel's random number generator failed.
    pub(crate) fn hash(&mut self, password: &[u8]) -> io::Result<String> {
        let salt = crate::root_user::random_bytes::<SALT_LEN>()?;
        Ok(hash_with_defaults(password, &salt, self.reserve_working_memory())
            .map_err(io::Error::other)?
            .to_string())
    }

    /// Whether `stored` is the hash of `password`. Takes as long for a wrong password, or without a hash,
    /// as for a right one.
    pub(crate) fn verify(&mut self, stored: Option<&str>, password: &[u8]) -> bool {
        let Some(stored) = stored.and_then(parse) else {
            let _ = std::hint::black_box(hash_with_defaults(
                password,
                &[0; SALT_LEN],
                self.reserve_working_memory(),
            ));
            return false;
        };
        hash_with_stored_params(&stored, password, self.reserve_working_memory())
            .is_ok_and(|hash| stored.hash == Some(hash))
    }

    /// Returns the memory to the kernel.
    pub(crate) fn release_memory(&mut self) {
        self.memory = Vec::new();
    }

    fn reserve_working_memory(&mut self) -> &mut Vec<Block> {
        #[cfg(test)]
        {
            self.hash_count += 1;
        }
        self.memory.reserve(RESERVED_ARGON2_BLOCKS.saturating_sub(self.memory.len()));
        &mut self.memory
    }
}

/// Parses a PHC string. Returns `None` if it is malformed or lacks the hash.
pub(super) fn parse(text: &str) -> Option<PasswordHash> {
    PasswordHash::new(text).ok().filter(|hash| hash.hash.is_some())
}

/// Hashes `password` with the current default parameters.
fn hash_with_defaults(
    password: &[u8],
    salt: &[u8],
    memory: &mut Vec<Block>,
) -> password_hash::Result<PasswordHash> {
    let algorithm = Algorithm::default();
    let version = Version::default();
    let params = Params::default();
    let shown = ParamsString::try_from(&params)?;
    let hash = compute_hash(algorithm, version, params, (password, salt), memory)?;
    Ok(PasswordHash {
        algorithm: algorithm.ident(),
        version: Some(version.into()),
        params: shown,
        salt: Some(Salt::new(salt)?),
        hash: Some(hash),
    })
}

/// Hashes `password` with the salt and the parameters of `stored`.
fn hash_with_stored_params(
    stored: &PasswordHash,
    password: &[u8],
    memory: &mut Vec<Block>,
) -> password_hash::Result<Output> {
    let algorithm = Algorithm::try_from(stored.algorithm.as_str())?;
    let version = stored.version.map_or(Ok(Version::default()), Version::try_from)?;
    let salt: &[u8] = stored.salt.as_ref().ok_or(Error::SaltInvalid)?;
    compute_hash(algorithm, version, Params::try_from(stored)?, (password, salt), memory)
}

fn compute_hash(
    algorithm: Algorithm,
    version: Version,
    params: Params,
    (password, salt): (&[u8], &[u8]),
    memory: &mut Vec<Block>,
) -> password_hash::Result<Output> {
    memory.resize(params.block_count(), Block::new());
    let len = params.output_len().unwrap_or(Params::DEFAULT_OUTPUT_LEN);
    let argon2 = Argon2::new(algorithm, version, params);
    let mut buffer = [0; Output::MAX_LENGTH];
    let out = buffer.get_mut(..len).ok_or(Error::OutputSize)?;
    argon2.hash_password_into_with_memory(password, salt, out, memory)?;
    Ok(Output::new(out)?)
}

#[cfg(test)]
mod tests {
    use argon2::password_hash::PasswordVerifier;

    use super::*;

    #[test]
    fn a_hash_is_salted_and_matches_only_its_password() {
        let mut hasher = Hasher::default();
        let one = hasher.hash(b"secret").unwrap();
        let other = hasher.hash(b"secret").unwrap();
        assert_ne!(one, other);
        assert!(one.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{one}");
        // Each computation reuses the memory of the previous one, whose contents must not matter.
        assert!(hasher.verify(Some(&one), b"secret"));
        for wrong in [&b""[..], b"secre", b"secret ", b"Secret"] {
            assert!(!hasher.verify(Some(&one), wrong), "{wrong:?}");
        }
        assert!(hasher.verify(Some(&one), b"secret"));
        for wrong in ["", "secret", "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ"] {
            assert!(parse(wrong).is_none() && !hasher.verify(Some(wrong), b"secret"), "{wrong}");
        }
    }

    /// The `argon2` crate accepts our hashes, and we accept its hashes with non-default parameters.
    #[test]
    fn hashes_interoperate_with_the_argon2_crate() {
        let mut hasher = Hasher::default();
        let text = hasher.hash(b"secret").unwrap();
        assert!(Argon2::default().verify_password(b"secret", text.as_str()).is_ok());
        let params = Params::new(64, 1, 1, Some(24)).unwrap();
        let salt = [7; SALT_LEN];
        let hash = password_hash::PasswordHasher::hash_password_with_salt(
            &Argon2::new(Algorithm::Argon2i, Version::V0x13, params),
            b"secret",
            &salt,
        );
        let text = hash.unwrap().to_string();
        assert!(hasher.verify(Some(&text), b"secret") && !hasher.verify(Some(&text), b"secreT"));
    }
}
