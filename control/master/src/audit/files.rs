//! The files of the audit log.
//!
//! ```text
//!  audit.jsonl, audit.jsonl.1 …      shared by all users; a user may fill a quarter of a file per day
//!  audit-overflow/ada.17.jsonl …     the lines of the user ada beyond that budget
//! ```
//! This keeps one user from rotating the lines of others out of the shared files. If the overflow directory is full,
//! one file of the user with the most overflow files is deleted.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{Source, notice};

/// A file is rotated when it has this size, and this many old ones are kept.
const FILE_BYTES_MAX: u64 = if cfg!(test) { 1000 } else { 64 << 20 };
const OLD_FILES_MAX: u32 = if cfg!(test) { 2 } else { 15 };
/// The bytes of audit lines that one source (usually a user) may add to the shared audit file per interval. Further
/// lines go to the source's own overflow files, which also have this size.
const SOURCE_BYTES_MAX: u64 = FILE_BYTES_MAX / 4;
const BUDGET_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const OVERFLOW_FILES_MAX: usize = if cfg!(test) { 4 } else { 64 };

pub(super) struct Files {
    pub(super) path: PathBuf,
    shared: File,
    budgets_since: Instant,
    budgets: BTreeMap<String, Budget>,
}

enum Budget {
    /// The bytes that the source may still add to the shared file.
    Left(u64),
    /// The budget is used up, and the source's lines go to this overflow file.
    Spent(File),
}

impl Files {
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        Ok(Self { shared: open_file(&path)?, path, budgets_since: Instant::now(), budgets: BTreeMap::new() })
    }

    pub(super) fn append(&mut self, source: &Source, lines: &[u8]) -> io::Result<()> {
        let Source::Limited(name) = source else { return self.shared.write_all(lines) };
        let budget = self.budgets.entry(name.clone()).or_insert(Budget::Left(SOURCE_BYTES_MAX));
        match budget {
            Budget::Left(bytes) if *bytes >= lines.len() as u64 => {
                *bytes -= lines.len() as u64;
                return self.shared.write_all(lines);
            }
            Budget::Left(_) => self.shared.write_all(&notice(source, "overflow", None))?,
            Budget::Spent(file) if file.metadata()?.len() < SOURCE_BYTES_MAX => return file.write_all(lines),
            Budget::Spent(_) => {}
        }
        let mut file = next_overflow_file(&self.path, name)?;
        let written = file.write_all(lines);
        *budget = Budget::Spent(file);
        written
    }

    /// Rotates the shared audit file if it is full. Each user has a byte quota in that file. The quotas are reset at
    /// each rotation, and at least once per `BUDGET_INTERVAL`.
    pub(super) fn tend(&mut self) -> io::Result<()> {
        let is_full = self.shared.metadata()?.len() >= FILE_BYTES_MAX;
        if is_full || self.budgets_since.elapsed() >= BUDGET_INTERVAL {
            self.budgets.clear();
            self.budgets_since = Instant::now();
        }
        if is_full { self.rotate() } else { Ok(()) }
    }

    fn rotate(&mut self) -> io::Result<()> {
        let path = &self.path;
        let name = |number: u32| if number == 0 { path.clone() } else { path.with_added_extension(number.to_string()) };
        for number in (0..OLD_FILES_MAX).rev() {
            match fs::rename(name(number), name(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.shared = open_file(path)?;
        Ok(())
    }
}

fn next_overflow_file(shared: &Path, source: &str) -> io::Result<File> {
    let folder = shared.with_file_name(format!("{}-overflow", shared.file_stem().unwrap_or_default().display()));
    DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
    let path_of = |source: &str, number: u64| folder.join(format!("{source}.{number}.jsonl"));
    let parse = |name: &str| {
        let (source, number) = name.strip_suffix(".jsonl")?.rsplit_once('.')?;
        Some((number.parse::<u64>().ok()?, source.to_owned()))
    };
    let files: BTreeMap<_, _> =
        fs::read_dir(&folder)?.filter_map(|entry| parse(entry.ok()?.file_name().to_str()?)).collect();
    let count_of = |source: &String| files.values().filter(|other| *other == source).count();
    if files.len() >= OVERFLOW_FILES_MAX
        && let Some((oldest, largest)) = files.iter().rev().max_by_key(|(_, source)| count_of(source))
    {
        fs::remove_file(path_of(largest, *oldest))?;
    }
    open_file(&path_of(source, files.keys().last().map_or(1, |last| last + 1)))
}

fn open_file(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn write(files: &mut Files, source: &Source, text: &str) {
        files.append(source, text.as_bytes()).and_then(|()| files.tend()).unwrap();
    }

    #[test]
    fn full_files_are_rotated_and_the_oldest_is_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let mut files = Files::open(folder.path().join("audit.jsonl")).unwrap();
        ["1", "2", "3"].iter().for_each(|text| write(&mut files, &Source::Trusted, &text.repeat(1000)));
        let read = |ending: &str| fs::read_to_string(format!("{}{ending}", files.path.display())).unwrap();
        assert!(read("").is_empty() && read(".1").contains('3') && read(".2").contains('2'));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
    }

    #[test]
    fn a_flood_pushes_out_only_its_own_lines() {
        let folder = tempfile::tempdir().unwrap();
        let mut files = Files::open(folder.path().join("audit.jsonl")).unwrap();
        let [ada, eve] = ["ada", "eve"].map(|name| Source::Limited(name.to_owned()));
        write(&mut files, &eve, "evidence\n");
        write(&mut files, &ada, &"work\n".repeat(100));
        (0..1000).for_each(|_| write(&mut files, &eve, &"flood\n".repeat(10)));
        let shared = fs::read_to_string(&files.path).unwrap();
        assert!(shared.starts_with("evidence") && shared.contains(r#""user":"eve","action":"overflow""#), "{shared}");
        let overflow = folder.path().join("audit-overflow");
        assert_eq!(fs::read_to_string(overflow.join("ada.1.jsonl")).unwrap().len(), 500);
        assert_eq!(fs::read_dir(overflow).unwrap().count(), OVERFLOW_FILES_MAX);
    }
}
