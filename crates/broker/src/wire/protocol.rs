//! The supported protocol versions, and the differences between SDK versions.

use corelog::internal::OptionKeys;

/// The protocol version 0.11.0, encoded as in a login: `major << 20 | minor << 10 | patch`.
pub(crate) const VERSION: u32 = 11 << 10;

/// The oldest supported version: the same minor version with patch 0.
pub(crate) const VERSION_MIN: u32 = 11 << 10;

/// The version of Apache Iggy's server that the broker reports as its own, because clients infer
/// features from it.
pub(crate) const EMULATED_IGGY_VERSION: &str = "0.9.0-edge.5";

/// The same server version as a number, with three digits each for minor and patch.
pub(crate) const EMULATED_IGGY_VERSION_NUMBER: u32 = 9_000;

/// Whether `version` is supported: at least the oldest version, and not of a later minor version.
pub(crate) const fn is_supported(version: u32) -> bool {
    version >= VERSION_MIN && version >> 10 <= VERSION >> 10
}

/// The topic option keys that a client expects in replies, which differ between the pre-releases
/// and the releases of Iggy's SDKs. Those SDKs are recognised by names such as `rust-sdk`, and
/// pre-releases by their version. Any other client gets both sets of keys.
pub(crate) fn option_keys_for_sdk(sdk: &str, sdk_version: &str) -> OptionKeys {
    let pre_release = sdk_version.split_once("-edge.").or_else(|| sdk_version.split_once(".dev"));
    match pre_release {
        _ if !sdk.ends_with("-sdk") => OptionKeys::Both,
        Some((release, _)) if is_known_release(release) => OptionKeys::EnforceFsync,
        None if is_known_release(sdk_version) => OptionKeys::Durability,
        _ => OptionKeys::Both,
    }
}

/// True for a released SDK, which gives each send and offset write a new request number. Pre-releases
/// reuse numbers, and so may clients that are written by hand.
pub(crate) fn has_unique_request_numbers(sdk_version: &str) -> bool {
    is_known_release(sdk_version)
}

fn is_known_release(sdk_version: &str) -> bool {
    let parts: Vec<_> = sdk_version.split('.').map(str::parse::<u32>).collect();
    matches!(parts[..], [Ok(0), Ok(9..=11), Ok(_)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_patch_of_the_current_minor_version_is_supported() {
        assert_eq!(VERSION, 11_264);
        assert!(is_supported(11 << 10) && is_supported((11 << 10) + 9));
        assert!(!is_supported(10 << 10) && !is_supported(12 << 10) && !is_supported(1 << 20));
    }
}
