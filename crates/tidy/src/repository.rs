//! Loads every hand-written file of the repository once.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::source::Source;

/// A text file that is not Rust.
pub(crate) struct NonRustFile {
    pub(crate) path: String,
    pub(crate) text: String,
}

#[derive(Default)]
pub(crate) struct Repository {
    /// Every Rust file.
    pub(crate) sources: Vec<Source>,
    /// Every other hand-written file: manifests, documents and scripts.
    pub(crate) documents: Vec<NonRustFile>,
}

pub(crate) static REPOSITORY: LazyLock<Repository> = LazyLock::new(Repository::load);

/// The extensions of the hand-written files to load, besides Rust sources and scripts.
const DOCUMENT_EXTENSIONS: &[&str] = &["toml", "md", "sh", "py", "yml", "yaml"];

impl Repository {
    fn load() -> Repository {
        let mut tree = Repository::default();
        tree.load_folder(Path::new(""));
        tree
    }

    fn load_folder(&mut self, folder: &Path) {
        for (name, is_folder) in sorted_names_with_folder_flag(&repository_root().join(folder)) {
            let path = folder.join(&name);
            if is_folder {
                if !is_generated_folder(&name) && name != ".git" {
                    self.load_folder(&path);
                }
                continue;
            }
            let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or("");
            let is_script = path.starts_with(".ci") || path.starts_with("scripts");
            if extension != "rs" && !is_script && !DOCUMENT_EXTENSIONS.contains(&extension) {
                continue;
            }
            // Concurrent tests create and delete files, so a listed file may be gone.
            let Ok(text) = fs::read_to_string(repository_root().join(&path)) else { continue };
            let path = path.to_str().expect("a path of ours is UTF-8").to_string();
            if extension == "rs" {
                self.sources.push(Source::new(&path, &text));
            } else {
                self.documents.push(NonRustFile { path, text });
            }
        }
    }

    /// The text of a document, or `None` if it does not exist.
    pub(crate) fn document(&self, path: &str) -> Option<&str> {
        let document = self.documents.iter().find(|document| document.path == path);
        document.map(|document| document.text.as_str())
    }

    pub(crate) fn documents_with_path_suffix(
        &self,
        extension: &str,
    ) -> impl Iterator<Item = &NonRustFile> {
        self.documents.iter().filter(move |document| document.path.ends_with(extension))
    }
}

/// Whether a folder with this name holds output of the build, the fuzzer or the benchmark.
fn is_generated_folder(name: &str) -> bool {
    ["target", "corpus", "artifacts", "coverage"].contains(&name) || name.ends_with(".tmp")
}

/// Whether a path relative to the repository root exists.
pub(crate) fn exists(path: &str) -> bool {
    repository_root().join(path).exists()
}

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The sorted names in a folder, each with whether it is a folder. Links are not followed.
fn sorted_names_with_folder_flag(folder: &Path) -> Vec<(String, bool)> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries
        .filter_map(|entry| {
            let is_folder = entry.file_type().ok()?.is_dir();
            Some((entry.file_name().into_string().ok()?, is_folder))
        })
        .collect();
    names.sort();
    names
}
