//! Converts glommio's errors to the underlying operating system errors.

use std::io;

use glommio::GlommioError;

/// Returns the operating system's error inside `error`, with its errno. glommio's own conversion
/// keeps only the text, so a caller could not distinguish a full disk from a broken one.
pub(crate) fn os_error<T>(error: GlommioError<T>) -> io::Error {
    match error {
        GlommioError::IoError(source) | GlommioError::EnhancedIoError { source, .. } => source,
        other => io::Error::other(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converting_a_glommio_error_preserves_the_errno() {
        let error: GlommioError<()> = GlommioError::EnhancedIoError {
            source: io::Error::from_raw_os_error(libc::ENOSPC),
            op: "Writing",
            path: None,
            fd: Some(3),
        };
        assert_eq!(os_error(error).raw_os_error(), Some(libc::ENOSPC));
        let error: GlommioError<()> = io::Error::from_raw_os_error(libc::EIO).into();
        assert_eq!(os_error(error).raw_os_error(), Some(libc::EIO));
    }
}
