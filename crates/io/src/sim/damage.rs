//! Direct file access for tests: inspecting, damaging and creating files. Changes are immediate and
//! durable, and take no virtual time.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::disk::SimDisk;
use super::fault::errno;
use super::file_content::FileContent;
use super::tree::Node;

impl SimDisk {
    /// All bytes of a file as readers see them.
    pub fn contents(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        self.with_file(path.as_ref(), |content| content.visible_bytes())
    }

    /// The durable bytes of a file. They survive any power cut, provided that its name is durable
    /// too.
    pub fn durable_contents(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        self.with_file(path.as_ref(), |content| content.durable_bytes())
    }

    /// Every file, sorted by path.
    pub fn files(&self) -> Vec<PathBuf> {
        let state = self.inner.state.borrow();
        state.tree.files().into_iter().map(|(path, _)| path).collect()
    }

    /// Whether a file, directory or link exists at `path`.
    pub fn exists(&self, path: impl AsRef<Path>) -> bool {
        self.inner.state.borrow().tree.resolve_path(path.as_ref()).is_ok()
    }

    /// Creates a file and its parent directories. If the file exists, replaces its contents, also
    /// for open handles.
    pub fn put(&self, path: impl AsRef<Path>, bytes: &[u8]) -> io::Result<()> {
        let path = path.as_ref();
        if self.exists(path) {
            self.with_file(path, |content| content.replace_durably(bytes))?;
            self.inner.state.borrow_mut().recompute_used_space();
            return Ok(());
        }
        let mut state = self.inner.state.borrow_mut();
        let mut content = FileContent::default();
        content.replace_durably(bytes);
        let space = content.allocated_bytes();
        state.tree.insert_durably(path, Node::File(content))?;
        state.used_bytes += space;
        Ok(())
    }

    /// Creates a symbolic link. It is never followed, so it needs no target.
    pub fn put_symlink(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.inner.state.borrow_mut().tree.insert_durably(path.as_ref(), Node::Symlink).map(|_| ())
    }

    /// Removes a directory entry.
    pub fn delete(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut state = self.inner.state.borrow_mut();
        let ino = state.tree.remove_durably(path.as_ref())?;
        state.on_unlinked(ino);
        state.recompute_used_space();
        Ok(())
    }

    /// Flips one bit, in the visible data and in every version that could survive a power cut.
    pub fn flip_bit(&self, path: impl AsRef<Path>, byte: u64, bit: u8) -> io::Result<()> {
        assert!(bit < 8, "a byte has no bit {bit}");
        self.modify_bytes(path.as_ref(), byte..byte + 1, |_, old| old ^ (1 << bit))
    }

    /// Zeroes a range of bytes.
    pub fn zero(&self, path: impl AsRef<Path>, range: Range<u64>) -> io::Result<()> {
        self.modify_bytes(path.as_ref(), range, |_, _| 0)
    }

    /// Overwrites bytes; the file does not grow.
    pub fn overwrite(&self, path: impl AsRef<Path>, at: u64, bytes: &[u8]) -> io::Result<()> {
        let range = at..at + bytes.len() as u64;
        self.modify_bytes(path.as_ref(), range, |position, _| bytes[(position - at) as usize])
    }

    /// Truncates a file or extends it with zeros. Its unsynced changes become durable.
    pub fn truncate(&self, path: impl AsRef<Path>, len: u64) -> io::Result<()> {
        self.with_file(path.as_ref(), |content| {
            let mut bytes = content.visible_bytes();
            bytes.resize(usize::try_from(len).expect("a simulated file fits in memory"), 0);
            content.replace_durably(&bytes);
        })?;
        self.inner.state.borrow_mut().recompute_used_space();
        Ok(())
    }

    /// Makes the file count as having a second name, as if a backup had linked it.
    ///
    /// # Errors
    /// There is no such file.
    pub fn hard_link(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut state = self.inner.state.borrow_mut();
        let ino = state.tree.resolve_path(path.as_ref())?;
        state.hard_linked_inodes.insert(ino);
        Ok(())
    }

    fn modify_bytes(
        &self,
        path: &Path,
        range: Range<u64>,
        to: impl Fn(u64, u8) -> u8,
    ) -> io::Result<()> {
        self.with_file(path, |content| {
            assert!(
                range.end <= content.len(),
                "{}: bytes {range:?} of a file of {}",
                path.display(),
                content.len()
            );
            let mut from = range.start;
            while from < range.end {
                let end = range.end.min(crate::align_up(from + 1));
                content.corrupt_range(from..end, &to);
                from = end;
            }
        })?;
        // Modifying bytes in a hole of a sparse file allocates a block, so the used space may have
        // grown.
        self.inner.state.borrow_mut().recompute_used_space();
        Ok(())
    }

    fn with_file<T>(
        &self,
        path: &Path,
        access: impl FnOnce(&mut FileContent) -> T,
    ) -> io::Result<T> {
        let mut state = self.inner.state.borrow_mut();
        let ino = state.tree.resolve_path(path)?;
        match state.tree.node(ino) {
            Some(Node::File(_)) => Ok(access(state.tree.content_mut(ino))),
            _ => Err(io::Error::from_raw_os_error(errno::EISDIR)),
        }
    }
}
