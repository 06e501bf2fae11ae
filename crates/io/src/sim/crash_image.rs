//! Snapshots of what a power cut would leave. The disk keeps running, so one run can sample many
//! power cuts.

use std::io;
use std::path::{Path, PathBuf};

use super::disk::SimDisk;
use super::fault::errno;
use super::tree::{DirTree, Node};
use super::{Rng, Sim};

/// The files and directories that a power cut left.
///
/// ```
/// use corelog_io::sim::Sim;
///
/// let sim = Sim::new(1);
/// sim.disk().put("/0.log", b"bytes").unwrap();
/// // At each step of a run: what if the power failed here? The run itself continues.
/// let image = sim.disk().image_of_power_cut(7);
/// let restarted = Sim::from_image(8, &image);
/// assert_eq!(restarted.disk().contents("/0.log").unwrap(), b"bytes");
/// ```
#[derive(Clone)]
pub struct Image {
    tree: DirTree,
}

impl Image {
    /// Every file, sorted by path.
    pub fn files(&self) -> Vec<PathBuf> {
        self.tree.files().into_iter().map(|(path, _)| path).collect()
    }

    /// All bytes of a file.
    pub fn contents(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        let ino = self.tree.resolve_path(path.as_ref())?;
        match self.tree.node(ino) {
            Some(Node::File(content)) => Ok(content.visible_bytes()),
            _ => Err(io::Error::from_raw_os_error(errno::EISDIR)),
        }
    }
}

impl SimDisk {
    /// Returns a state that [`SimDisk::power_cut`] could leave at this moment, without changing the
    /// disk. Writes in flight may be partly included. Other operations in flight, such as a rename
    /// or sync, have no effect.
    pub fn image_of_power_cut(&self, seed: u64) -> Image {
        let mut rng = Rng::new(seed);
        let mut tree = self.inner.state.borrow().tree.clone();
        tree.apply_in_flight_writes();
        tree.power_cut(&mut rng);
        Image { tree }
    }
}

impl Sim {
    /// Creates a simulation whose disk starts with the contents of `image`.
    pub fn from_image(seed: u64, image: &Image) -> Sim {
        let sim = Sim::new(seed);
        {
            let mut state = sim.disk().inner.state.borrow_mut();
            state.tree = image.tree.clone();
            state.recompute_used_space();
        }
        sim
    }
}
