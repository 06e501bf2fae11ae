//! The `compression_algorithm` of a topic, by code and by name.

/// The compression that producers declare for a topic. The engine itself compresses nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Compression {
    /// Code 1, `none`.
    #[default]
    None,
    /// Code 2, `gzip`.
    Gzip,
}

impl Compression {
    /// The code byte.
    pub const fn code(self) -> u8 {
        match self {
            Compression::None => 1,
            Compression::Gzip => 2,
        }
    }

    /// The algorithm's name in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
        }
    }

    /// Returns the algorithm with this code, or `None` if the code is unknown.
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Compression::None),
            2 => Some(Compression::Gzip),
            _ => None,
        }
    }

    /// Returns the algorithm with this name, ignoring ASCII case, or `None` if the name is unknown.
    pub fn from_name(name: &str) -> Option<Self> {
        [Compression::None, Compression::Gzip]
            .into_iter()
            .find(|algorithm| algorithm.name().eq_ignore_ascii_case(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_and_names_round_trip_and_unknown_ones_are_rejected() {
        for code in 0..=u8::MAX {
            let algorithm = Compression::from_code(code);
            assert_eq!(algorithm.map(Compression::code), matches!(code, 1 | 2).then_some(code));
            let named = algorithm.map(|known| Compression::from_name(known.name()));
            assert_eq!(named, algorithm.map(Some));
        }
        assert_eq!(Compression::from_name("GzIP"), Some(Compression::Gzip));
        assert_eq!(Compression::from_name("NONE"), Some(Compression::None));
        for wrong in ["", "gzip ", "zstd", "1", "gz\u{131}p"] {
            assert_eq!(Compression::from_name(wrong), None, "{wrong:?}");
        }
    }
}
