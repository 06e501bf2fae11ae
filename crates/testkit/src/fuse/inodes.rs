//! The inode table for the backing directory. A file's inode keeps the backing file open, so that
//! it stays usable after a rename or unlink.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fuser::{Errno, FileAttr, FileType, INodeNo};

use super::rules::RuleTarget;

/// All inodes that the kernel has looked up.
pub(super) struct InodeTable {
    root: PathBuf,
    next_number: u64,
    by_number: HashMap<u64, Inode>,
    by_path: HashMap<PathBuf, u64>,
}

struct Inode {
    /// The path relative to the root. An unlinked file keeps its last path.
    path: PathBuf,
    /// `None` for a directory.
    file: Option<Arc<File>>,
}

impl InodeTable {
    pub(super) fn new(root: &Path) -> InodeTable {
        let top = Inode { path: PathBuf::new(), file: None };
        InodeTable {
            root: root.to_owned(),
            next_number: INodeNo::ROOT.0 + 1,
            by_number: HashMap::from([(INodeNo::ROOT.0, top)]),
            by_path: HashMap::from([(PathBuf::new(), INodeNo::ROOT.0)]),
        }
    }

    fn inode(&self, number: INodeNo) -> Result<&Inode, Errno> {
        self.by_number.get(&number.0).ok_or(Errno::ESTALE)
    }

    /// Classifies this inode for matching against rules.
    pub(super) fn rule_target(&self, number: INodeNo) -> RuleTarget {
        match self.by_number.get(&number.0) {
            Some(Inode { path, file: Some(_) }) => RuleTarget::file(path),
            Some(Inode { path, file: None }) => RuleTarget::dir(path),
            None => RuleTarget::dir(Path::new("")),
        }
    }

    /// The path of `name` in the directory `parent`, relative to the root.
    pub(super) fn child_path(&self, parent: INodeNo, name: &OsStr) -> Result<PathBuf, Errno> {
        Ok(self.inode(parent)?.path.join(name))
    }

    pub(super) fn backing_path(&self, path: &Path) -> PathBuf {
        self.root.join(path)
    }

    pub(super) fn backing_dir(&self, number: INodeNo) -> Result<PathBuf, Errno> {
        Ok(self.backing_path(&self.inode(number)?.path))
    }

    pub(super) fn file(&self, number: INodeNo) -> Result<Arc<File>, Errno> {
        self.inode(number)?.file.clone().ok_or(Errno::EISDIR)
    }

    pub(super) fn attr(&self, number: INodeNo) -> Result<FileAttr, Errno> {
        let node = self.inode(number)?;
        let metadata = match &node.file {
            Some(file) => file.metadata()?,
            None => self.backing_path(&node.path).symlink_metadata()?,
        };
        Ok(attr(number, &metadata))
    }

    /// Returns the attributes of `path`, and assigns it an inode if it has none. With `create`,
    /// first opens the file with those options.
    pub(super) fn look_up_or_create(
        &mut self,
        path: PathBuf,
        create: Option<&OpenOptions>,
    ) -> Result<FileAttr, Errno> {
        let real = self.backing_path(&path);
        let created = create.map(|how| how.open(&real)).transpose()?;
        let metadata = real.symlink_metadata()?;
        let number = match self.by_path.get(&path) {
            Some(number) => *number,
            None => {
                let file = match created {
                    None if metadata.is_dir() => None,
                    None => Some(OpenOptions::new().read(true).write(true).open(&real)?),
                    created => created,
                };
                let number = self.next_number;
                self.next_number += 1;
                let node = Inode { path: path.clone(), file: file.map(Arc::new) };
                self.by_number.insert(number, node);
                self.by_path.insert(path, number);
                number
            }
        };
        Ok(attr(INodeNo(number), &metadata))
    }

    /// Records that `path` was removed.
    pub(super) fn on_removed(&mut self, path: &Path) {
        self.by_path.remove(path);
    }

    /// Records that `from`, and everything below it, was renamed to `to`.
    pub(super) fn on_renamed(&mut self, from: &Path, to: &Path) {
        self.by_path.remove(to);
        let below: Vec<_> =
            self.by_path.keys().filter(|path| path.starts_with(from)).cloned().collect();
        for old in below {
            let rest = old.strip_prefix(from).expect("it starts with it");
            // Joining an empty path would add a trailing slash.
            let new = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
            if let Some(number) = self.by_path.remove(&old) {
                if let Some(node) = self.by_number.get_mut(&number) {
                    node.path.clone_from(&new);
                }
                self.by_path.insert(new, number);
            }
        }
    }

    /// Handles the kernel's notice that it no longer uses the inode.
    pub(super) fn forget(&mut self, number: INodeNo) {
        let Some(node) = self.by_number.get(&number.0) else { return };
        // A file that still has a name keeps its inode, so that the next lookup reuses it.
        if self.by_path.get(&node.path) != Some(&number.0) {
            self.by_number.remove(&number.0);
        }
    }
}

fn attr(ino: INodeNo, metadata: &Metadata) -> FileAttr {
    let time = |t: std::io::Result<std::time::SystemTime>| t.unwrap_or(std::time::UNIX_EPOCH);
    FileAttr {
        ino,
        size: metadata.len(),
        blocks: metadata.blocks(),
        atime: time(metadata.accessed()),
        mtime: time(metadata.modified()),
        ctime: time(metadata.modified()),
        crtime: time(metadata.modified()),
        kind: FileType::from_std(metadata.file_type()).unwrap_or(FileType::RegularFile),
        perm: (metadata.mode() & 0o7777) as u16,
        nlink: u32::try_from(metadata.nlink()).unwrap_or(u32::MAX),
        uid: metadata.uid(),
        gid: metadata.gid(),
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}
