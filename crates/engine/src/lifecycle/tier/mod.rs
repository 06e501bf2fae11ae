//! The engine's part of tiered storage. The partitions' part is in `corelog-storage`.

pub(crate) mod keeper;
pub(super) mod owner_file;
pub(crate) mod restore;
pub(crate) mod settings;
