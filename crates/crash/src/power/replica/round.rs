//! Records a replica's script, cuts the power during and after its steps, and has each image checked.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fmt, fs};

use clap::ValueEnum;
use corelog_io::sim::Rng;

use super::process::{COMPLETE, INCOMPLETE};
use super::script::{Script, Step};
use crate::power::cut::{Cut, SHAPES, Shape};
use crate::power::device::{Device, FileSystem};
use crate::power::image::Image;
use crate::power::journal::Journal;
use crate::power::machine::Trouble;
use crate::power::recorder::Recording;
use crate::power::round::{Failed, PATIENCE, Rig};
use crate::power::watch::{Until, watch};
use crate::runtime;

/// The file that describes a saved image: the fields of [`Case`].
const CASE_FILE: &str = "replica";

/// Counts of the images that were checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    images: u64,
    in_truncation: u64,
    in_reset: u64,
    incomplete_backups: u64,
    complete_backups: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tally { images, in_truncation, in_reset, incomplete_backups, complete_backups } = self;
        write!(
            f,
            "{images} images, {in_truncation} during truncations, {in_reset} during resets; \
             {incomplete_backups} incomplete backups refused, {complete_backups} complete backups \
             verified"
        )
    }
}

/// What is needed to check an image.
struct Case {
    fs: FileSystem,
    seed: u64,
    /// Steps that were acknowledged before the cut.
    done: usize,
    /// Steps that had begun: `done`, or one more.
    begun: usize,
}

/// Runs the round of `seed` and adds to `tally`.
///
/// # Errors
/// A violated guarantee, or trouble with the machine.
pub fn round(rig: &Rig, seed: u64, tally: &mut Tally) -> Result<(), Failed> {
    let steps: Vec<Step> = Script::draw(seed).steps.iter().map(|(step, _)| *step).collect();
    let (journal, acknowledged) = record(rig, seed, steps.len())?;
    let is_append = |number: &usize| matches!(steps[*number], Step::Append(_));
    let (appends, others): (Vec<usize>, Vec<usize>) = (1..steps.len()).partition(is_append);
    let mut random = Rng::from_words(&[seed, 5]);
    // Each lap cuts during and after every other step, and during and after one append.
    let per_lap = 2 * (others.len() + 1);
    for nth in 0..rig.cuts {
        let number =
            others.get(nth % per_lap / 2).copied().unwrap_or_else(|| random.pick(&appends));
        let (from, to) = (acknowledged[number - 1], acknowledged[number]);
        let flushes: Vec<usize> = journal.flushes_before(to).filter(|at| *at >= from).collect();
        let (place, shape) = match (nth % 2, nth / per_lap) {
            (1, 0) => (to, Shape::None),
            (1, _) => (to, random.pick(&SHAPES).0),
            _ if flushes.is_empty() => (from.midpoint(to), random.pick(&SHAPES).0),
            (_, 0) => (flushes[flushes.len() / 2], random.pick(&SHAPES).0),
            _ => (random.pick(&flushes) + random.below(2) as usize, random.pick(&SHAPES).0),
        };
        let cut = Cut { place, shape, seed: random.next_u64(), lies: rig.lies };
        let image = cut.leaves(&rig.pristine, &journal, |at, b| rig.fs.survives_tearing(at, b));
        let done = acknowledged.partition_point(|at| *at <= place);
        let is_running = done < steps.len() && acknowledged[done - 1] < place;
        let case = Case { fs: rig.fs, seed, done, begun: done + usize::from(is_running) };
        let said = match case.check(&rig.program, &rig.work, &image) {
            Ok(said) => said,
            Err(failed) => return Err(case.keep(rig, &image, cut, failed)),
        };
        tally.images += 1;
        tally.in_truncation += u64::from(is_running && matches!(steps[done], Step::Truncate(_)));
        tally.in_reset += u64::from(is_running && matches!(steps[done], Step::Reset(_)));
        tally.incomplete_backups += u64::from(said.iter().any(|line| line == INCOMPLETE));
        tally.complete_backups += u64::from(said.iter().any(|line| line == COMPLETE));
    }
    Ok(())
}

/// Returns the journal, and its place at the acknowledgement of each step.
fn record(rig: &Rig, seed: u64, steps: usize) -> Result<(Journal, Vec<usize>), Failed> {
    let mut device = Device::attach(rig.pristine.clone(), &rig.work, seed)?;
    let (point, recording) = (device.mount(rig.fs)?, device.recording());
    let mut command = Command::new(&rig.program);
    command.arg(runtime::flag()).arg("write-replica").arg(seed.to_string()).arg(point);
    let ran = in_lockstep(command, &recording);
    let (places, complained) = ran.map_err(|error| Trouble::new("run", &rig.program, &error))?;
    if places.len() != steps || !complained.is_empty() {
        let (fs, done) = (rig.fs.name(), places.len());
        let report =
            format!("seed {seed} on {fs}: the replica failed after {done} steps\n{complained}");
        return Err(Failed::Engine { report });
    }
    device.detach()?;
    Ok((recording.journal(), places))
}

/// Answers each line of `command` after noting the journal's place. Returns those places, and the
/// process's complaint if it fails.
fn in_lockstep(mut command: Command, recording: &Recording) -> io::Result<(Vec<usize>, String)> {
    // A socket, unlike a pipe, has a read timeout.
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(PATIENCE))?;
    command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    drop(command);
    let mut places = Vec::new();
    for line in BufReader::new(&ours).lines() {
        let place = recording.place();
        if line.and_then(|_| (&ours).write_all(b"\n")).is_err() {
            child.kill()?;
            break;
        }
        places.push(place);
    }
    let ended = child.wait_with_output()?;
    let complained = format!("{}{}", String::from_utf8_lossy(&ended.stderr), ended.status);
    Ok((places, if ended.status.success() { String::new() } else { complained }))
}

impl Case {
    /// Mounts `image` and runs the checker on it. Returns the lines that it printed.
    fn check(&self, program: &Path, work: &Path, image: &Image) -> Result<Vec<String>, Failed> {
        let Case { fs, seed, done, begun } = *self;
        let mut device = Device::attach(image.clone(), work, seed)?;
        let mut command = Command::new(program);
        command.arg(runtime::flag()).arg("verify-replica").arg(seed.to_string());
        command.arg(device.mount(fs)?).args([done.to_string(), begun.to_string()]);
        let until = Until { patience: PATIENCE, opened: None, bytes: u64::MAX };
        let ended = watch(&mut command, &device.recording(), until)
            .map_err(|error| Trouble::new("run", program, &error))?;
        if !ended.status.is_some_and(|status| status.success()) {
            let how = if ended.hung { "hung" } else { "failed" };
            let (fs, complained) = (fs.name(), ended.complained.trim_end());
            let report = format!("seed {seed} on {fs}: the check {how}\n{complained}");
            return Err(Failed::Engine { report });
        }
        device.detach()?;
        Ok(ended.said.others)
    }

    /// Saves the image whose check `failed`, and adds to the report how to replay it.
    fn keep(&self, rig: &Rig, image: &Image, cut: Cut, mut failed: Failed) -> Failed {
        let Case { fs, seed, done, begun } = *self;
        let dir = rig.keep.join(format!("{}-replica-{seed}", fs.name()));
        let kept = fs::create_dir_all(&dir).and_then(|()| {
            image.save(&dir.join("image"))?;
            fs::write(dir.join(CASE_FILE), format!("{} {seed} {done} {begun}\n", fs.name()))
        });
        let (Failed::Engine { report } | Failed::Rig(Trouble { what: report, .. })) = &mut failed;
        *report += &format!("\n  cut at (place:shape:seed) {cut}, with {}\n  ", runtime::flag());
        *report += &match kept {
            Ok(()) => format!("replay this image: corelog-powercut replay {}", dir.display()),
            Err(error) => format!("cannot save the image in {}: {error}", dir.display()),
        };
        failed
    }

    fn parse(text: &str) -> Option<Case> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let [fs, seed, done, begun] = words[..] else { return None };
        let (fs, seed) = (FileSystem::from_str(fs, false).ok()?, seed.parse().ok()?);
        let (done, begun) = (done.parse().ok()?, begun.parse().ok()?);
        let is_valid = 0 < done && done <= begun && begun <= Script::draw(seed).steps.len();
        is_valid.then_some(Case { fs, seed, done, begun })
    }
}

/// True if `dir` holds an image that a failed [`round`] has saved.
pub fn is_kept_in(dir: &Path) -> bool {
    dir.join(CASE_FILE).exists()
}

/// Checks the image saved in `dir` again.
///
/// # Errors
/// As [`round`].
pub fn replay(program: &Path, work: &Path, dir: &Path) -> Result<(), Failed> {
    let unreadable = |error: &dyn fmt::Display| Trouble::new("read what was kept in", dir, error);
    let text = fs::read_to_string(dir.join(CASE_FILE)).map_err(|error| unreadable(&error))?;
    let case = Case::parse(&text).ok_or_else(|| unreadable(&format!("invalid case {text:?}")))?;
    let image = Image::load(&dir.join("image")).map_err(|error| unreadable(&error))?;
    case.check(program, work, &image).map(drop)
}
