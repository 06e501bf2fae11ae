//! The file that says which bucket catalog this data directory may replace.

use std::fs::{self, File};
use std::io::{self, Write};

use corelog_format::tier::{OWNER_FILE, Owner};
use corelog_io::{IoError, IoOp};
use rustix::rand::{GetRandomFlags, getrandom};

use crate::data_dir::{DataDir, read_small, sync_dir};
use crate::lifecycle::copy::failed;

/// The stored record, or a new one if there is no file.
pub(super) fn load(dir: &DataDir) -> Result<Owner, IoError> {
    let path = dir.root().join(OWNER_FILE);
    if !path.try_exists().map_err(failed(IoOp::Open, &path))? {
        return Ok(Owner { id: new_id(dir)?, sequence: 0, is_claimed: false });
    }
    let decoded = Owner::decode(&read_small(&path, 4096)?);
    decoded.map_err(|why| failed(IoOp::Read, &path)(io::Error::other(format!("it {why}"))))
}

pub(super) fn new_id(dir: &DataDir) -> Result<u64, IoError> {
    let mut id = [0; 8];
    let filled = getrandom(&mut id, GetRandomFlags::empty());
    filled.map_err(|errno| failed(IoOp::Write, &dir.root().join(OWNER_FILE))(errno.into()))?;
    Ok(u64::from_le_bytes(id))
}

/// Stores the record durably. An existing file is overwritten within its one sector, which is atomic and
/// works on a full disk.
pub(super) fn store(dir: &DataDir, owner: &Owner) -> Result<(), IoError> {
    let path = dir.root().join(OWNER_FILE);
    let write = |mut file: File| file.write_all(&owner.encode()).and_then(|()| file.sync_data());
    match File::options().write(true).open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let temporary = path.with_extension("tmp");
            File::create(&temporary).and_then(write).map_err(failed(IoOp::Write, &temporary))?;
            fs::rename(&temporary, &path).map_err(failed(IoOp::Rename, &temporary))?;
        }
        file => file.and_then(write).map_err(failed(IoOp::Write, &path))?,
    }
    sync_dir(dir.root())
}

/// Gives the backup `to` of a tiered directory a record that no bucket has, so that it only reads.
pub(crate) fn disown(from: &DataDir, to: &DataDir) -> Result<(), IoError> {
    if !from.root().join(OWNER_FILE).exists() {
        return Ok(());
    }
    store(to, &Owner { id: new_id(to)?, sequence: 0, is_claimed: true })
}
