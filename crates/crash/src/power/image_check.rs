//! The check of one image after a power cut. It runs in a child process, and can be saved with the
//! image and repeated.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::device::FileSystem;
use super::image::DiskImage;
use super::plan::WorkloadPlan;
use super::supervisor::{ChildProcessLimits, ProcessOutput, run_on_image};
use super::trace::DeviceTrace;
use super::{replica, verify};
use crate::campaign::Failure;
use crate::damage_events;
use crate::ledger::{Ledger, to_json};

const CHECK_FILE: &str = "check.json";
const IMAGE_FILE: &str = "image";

/// Everything that is needed to check an image.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImageCheck {
    pub(super) fs: FileSystem,
    pub(super) seed: u64,
    pub(super) progress: Progress,
}

/// What the workload had done when the power was cut.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Progress {
    Appends {
        uses_journal: bool,
        ledger: Ledger,
    },
    Replica {
        steps_acked: usize,
        /// `steps_acked`, or one more.
        steps_started: usize,
    },
}

impl ImageCheck {
    /// Reads the check that is stored in `file`.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn load(file: &Path) -> Result<ImageCheck, Failure> {
        let json = fs::read_to_string(file).map_err(|error| Failure::io("read", file, error))?;
        let check: ImageCheck =
            serde_json::from_str(&json).map_err(|error| Failure::io("read", file, error))?;
        if let Progress::Replica { steps_acked, steps_started } = check.progress
            && !((1..=steps_started).contains(&steps_acked)
                && steps_started <= replica::step_count(check.seed))
        {
            return Err(Failure::io("read", file, "the script has no such steps"));
        }
        Ok(check)
    }

    /// Runs in the child process: checks the file system that is mounted at `point`.
    ///
    /// # Errors
    /// The first violation.
    pub fn verify(&self, point: &Path) -> Result<(), Failure> {
        match self.progress {
            Progress::Appends { uses_journal, ref ledger } => {
                if uses_journal {
                    damage_events::install_subscriber();
                }
                let plan = WorkloadPlan::generate(self.seed, uses_journal);
                println!("{}", to_json(&verify::verify(&plan, &point.join("data"), ledger)?));
                Ok(())
            }
            Progress::Replica { steps_acked, steps_started } => {
                replica::verify_after_power_cut(self.seed, point, steps_acked, steps_started)
                    .map_err(Failure::Violation)
            }
        }
    }

    /// Mounts `image` below `work`, and runs the child process on it.
    pub(super) fn run(
        &self,
        image: &DiskImage,
        work: &Path,
    ) -> Result<(DeviceTrace, ProcessOutput), Failure> {
        let file = tempfile::NamedTempFile::new_in(work)
            .and_then(|file| fs::write(&file, to_json(self)).map(|()| file))
            .map_err(|error| Failure::io("write a check in", work, error))?;
        let args = ["verify".as_ref(), file.path().as_os_str()];
        run_on_image(image, self.fs, self.seed, work, &args, ChildProcessLimits::NONE)
    }

    /// Saves the check and its image in `dir`. Returns a note for the failure's report.
    pub(super) fn save(&self, image: &DiskImage, dir: &Path) -> String {
        let saved = fs::create_dir_all(dir)
            .and_then(|()| image.save(&dir.join(IMAGE_FILE)))
            .and_then(|()| fs::write(dir.join(CHECK_FILE), to_json(self)));
        match saved {
            Ok(()) => format!("replay this image: corelog-powercut replay {}", dir.display()),
            Err(error) => format!("cannot save the image in {}: {error}", dir.display()),
        }
    }
}

/// Repeats the check of the failure saved in `dir`.
///
/// # Errors
/// A violated guarantee, or a failure of the harness.
pub fn replay_saved_failure(work: &Path, dir: &Path) -> Result<(), Failure> {
    let image = DiskImage::load(&dir.join(IMAGE_FILE));
    let image = image.map_err(|error| Failure::io("read the image in", dir, error))?;
    ImageCheck::load(&dir.join(CHECK_FILE))?.run(&image, work).map(drop)
}
