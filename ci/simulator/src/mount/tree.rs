//! Programs on random hosts take turns changing a small directory tree. Results, contents, modes and explicitly set
//! times must match those of a local disk. After a failed call the tree's state is unknown, so a new tree is started.

use std::collections::BTreeMap;

use citius_mount::{MetadataChange, OpenFlags};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::kernel::Kernel;
use super::system_calls::Descriptor;
use super::{Files, Result, Workload, any_host, pause};
use crate::Violation;
use crate::executor::{chance, choose, event, fail, now_us, random, random_index};

/// The two names between which the tree's subdirectory is renamed back and forth.
const SUBDIRECTORIES: [&str; 2] = ["d", "e"];

pub(super) struct Trees {
    is_calm: bool,
    /// The expected state of the tree. It is `None` during a change, and after a change has failed.
    current: Mutex<Option<Tree>>,
}

/// The model of a tree, with which the answers of the mounts are compared.
struct Tree {
    root: String,
    /// An index into [`SUBDIRECTORIES`].
    subdirectory: usize,
    files: BTreeMap<String, File>,
    last_inode: u64,
}

#[derive(Clone, Debug)]
struct File {
    inode: u64,
    content: String,
    mode: u32,
    /// The modification time, if a program has set it since the content last changed.
    modified_ns: Option<u64>,
}

#[derive(Debug)]
enum Change {
    /// Rewrites a file, and sets its attributes before the close, as tar does.
    Replace {
        path: String,
        text: String,
        attributes: MetadataChange,
    },
    SetAttributes {
        path: String,
        attributes: MetadataChange,
    },
    Exchange {
        one: String,
        other: String,
    },
    Append {
        path: String,
        text: String,
    },
    Edit {
        path: String,
        offset: u64,
        text: String,
    },
    Truncate {
        path: String,
        length: u64,
    },
    Rename {
        from: String,
        to: String,
        overwrite: bool,
    },
    Link {
        from: String,
        to: String,
    },
    Unlink {
        path: String,
    },
    /// Removes `files` and then the subdirectory, and creates the subdirectory again. Sometimes `files` leaves a file
    /// out, so that the rmdir must fail.
    RemakeDirectory {
        path: String,
        files: Vec<String>,
    },
    RenameDirectory {
        from: String,
        to: String,
    },
}

impl Tree {
    async fn create() -> Result<Tree> {
        let tree = Tree { root: format!("tree-{}", now_us()), subdirectory: 0, files: BTreeMap::new(), last_inode: 0 };
        any_host().mkdir(&tree.root).await?;
        any_host().mkdir(&tree.directory(0)).await?;
        Ok(tree)
    }

    fn directory(&self, index: usize) -> String {
        format!("{}/{}", self.root, SUBDIRECTORIES[index])
    }

    fn files_in(&self, directory: &str) -> impl Iterator<Item = &String> {
        self.files.keys().filter(move |file| file.rsplit_once('/').is_some_and(|(parent, _)| parent == directory))
    }

    fn any_path(&self) -> String {
        let directory = if chance(50) { self.root.clone() } else { self.directory(self.subdirectory) };
        format!("{directory}/{}", choose(&["a", "b", "c.tmp"]))
    }

    /// A random path, which usually names an existing file.
    fn likely_file(&self) -> String {
        let existing = self.files.keys().nth(random_index(self.files.len() + 1));
        existing.cloned().unwrap_or_else(|| self.any_path())
    }

    /// Chooses a random change. Empty files are created only in runs without cluster faults (`is_calm`), because the
    /// mount may commit an empty file after its close has returned, so a fault could lose it.
    fn draw_change(&self, is_calm: bool) -> Change {
        let path = self.likely_file();
        let other = std::iter::repeat_with(|| self.any_path()).find(|other| *other != path).unwrap_or_default();
        let text = format!("<{}>", now_us());
        let attributes = MetadataChange {
            mode: chance(50).then(|| choose(&[0o600, 0o644, 0o755])),
            modified_ns: chance(50).then(|| random(0..1 << 60)),
            ..MetadataChange::default()
        };
        // A tree lasts only a few changes, and an exchange needs two files. So a small tree usually gets another file.
        let must_create = self.files.is_empty() || (self.files.len() == 1 && chance(70));
        match random(0..if must_create { 3 } else { 19 }) {
            0 if is_calm => Change::Replace { path: other, text: String::new(), attributes },
            0..3 => Change::Replace { path: other, text, attributes },
            3 => Change::Append { path, text },
            4 => Change::Edit { path, offset: random(0..20), text },
            5 => Change::Truncate { path, length: random(0..20) },
            6..9 => Change::Rename { from: path, to: other, overwrite: chance(70) },
            9 => Change::Link { from: path, to: other },
            10 | 16 => Change::Unlink { path },
            17..19 => {
                let path = self.directory(self.subdirectory);
                let files = self.files_in(&path).filter(|_| chance(90)).cloned().collect();
                Change::RemakeDirectory { path, files }
            }
            11 => Change::SetAttributes { path, attributes },
            12..14 => {
                // Prefer an existing file, because an exchange succeeds only if both paths exist.
                let other = self.files.keys().find(|file| **file != path).cloned().unwrap_or(other);
                Change::Exchange { one: path, other }
            }
            _ => Change::RenameDirectory {
                from: self.directory(self.subdirectory),
                to: self.directory(1 - self.subdirectory),
            },
        }
    }

    /// Applies a change to the model as a local disk would, except that a hard link makes a copy, and keeps both names
    /// from being written.
    fn apply(&mut self, change: &Change) -> Result<()> {
        match change {
            Change::Replace { path, text, attributes } => {
                self.last_inode += 1;
                let new = File { inode: self.last_inode, content: String::new(), mode: 0o644, modified_ns: None };
                self.files.entry(path.clone()).or_insert(new);
                self.content_to_change(path)?.clone_from(text);
                self.file(path)?.set(attributes);
            }
            Change::SetAttributes { path, attributes } => self.file(path)?.set(attributes),
            Change::Exchange { one, other } => {
                let files = [self.file(other)?.clone(), self.file(one)?.clone()];
                self.files.extend([one.clone(), other.clone()].into_iter().zip(files));
            }
            Change::Append { path, text } => self.content_to_change(path)?.push_str(text),
            Change::Edit { path, offset, text } => {
                let content = self.content_to_change(path)?;
                let range = *offset as usize..*offset as usize + text.len();
                resize(content, content.len().max(range.end));
                content.replace_range(range, text);
            }
            Change::Truncate { path, length } => resize(self.content_to_change(path)?, *length as usize),
            Change::Rename { from, to, overwrite } => {
                self.copy(from, to, *overwrite)?;
                self.files.remove(from);
            }
            Change::Link { from, to } => self.copy(from, to, false)?,
            Change::Unlink { path } => drop(self.files.remove(path).ok_or(Errno::NOENT)?),
            Change::RemakeDirectory { path, files } => {
                self.files.retain(|file, _| !files.contains(file));
                if self.files_in(path).next().is_some() {
                    return Err(Errno::NOTEMPTY);
                }
            }
            Change::RenameDirectory { from, to } => {
                let files = std::mem::take(&mut self.files).into_iter();
                self.files = files.map(|(path, content)| (path.replace(from, to), content)).collect();
                self.subdirectory = 1 - self.subdirectory;
            }
        }
        Ok(())
    }

    fn file(&mut self, path: &str) -> Result<&mut File> {
        self.files.get_mut(path).ok_or(Errno::NOENT)
    }

    fn content_to_change(&mut self, path: &str) -> Result<&mut String> {
        let inode = self.file(path)?.inode;
        if self.files.values().filter(|file| file.inode == inode).count() > 1 {
            return Err(Errno::OPNOTSUPP);
        }
        let file = self.file(path)?;
        file.modified_ns = None;
        Ok(&mut file.content)
    }

    fn copy(&mut self, from: &str, to: &str, overwrite: bool) -> Result<()> {
        let content = self.file(from)?.clone();
        if !overwrite && self.files.contains_key(to) {
            return Err(Errno::EXIST);
        }
        self.files.insert(to.to_owned(), content);
        Ok(())
    }
}

impl File {
    fn set(&mut self, change: &MetadataChange) {
        self.mode = change.mode.unwrap_or(self.mode);
        self.modified_ns = change.modified_ns.or(self.modified_ns);
    }

    async fn compare_attributes(&self, path: &str) -> Result<()> {
        let shown = any_host().stat(path).await?;
        let mode = shown.mode & 0o7777;
        if mode != self.mode || self.modified_ns.is_some_and(|time| time != shown.modified_ns) {
            fail(Violation::WrongAnswer(format!("{path} has {mode:#o} and {} instead of {self:?}", shown.modified_ns)));
        }
        event("attributes compared", format_args!("{path}"));
        Ok(())
    }
}

impl Change {
    async fn execute(&self, kernel: &'static Kernel) -> Result<()> {
        let writing = OpenFlags { can_write: true, ..OpenFlags::default() };
        let file = match self {
            Change::Replace { path, .. } => {
                kernel.open_or_create(path, OpenFlags { truncates: true, ..writing }).await?
            }
            Change::Append { path, .. } => kernel.open(path, OpenFlags { appends: true, ..writing }).await?,
            Change::Edit { path, .. } | Change::Truncate { path, .. } => kernel.open(path, writing).await?,
            Change::Rename { from, to, overwrite } => return kernel.rename(from, to, *overwrite).await,
            Change::SetAttributes { path, attributes } => return kernel.set_attributes(path, *attributes).await,
            Change::Exchange { one, other } => {
                return kernel
                    .exchange([one, other])
                    .await
                    .inspect(|()| event("files exchanged", format_args!("{one}")));
            }
            Change::Link { from, to } => return kernel.link(from, to).await,
            Change::Unlink { path } => return kernel.unlink(path).await,
            Change::RemakeDirectory { path, files } => {
                for file in files {
                    any_host().unlink(file).await?;
                }
                kernel.unlink(path).await?;
                pause().await;
                return any_host().mkdir(path).await.inspect(|()| event("directory remade", format_args!("{path}")));
            }
            Change::RenameDirectory { from, to } => {
                return kernel
                    .rename(from, to, true)
                    .await
                    .inspect(|()| event("directory renamed", format_args!("{to}")));
            }
        };
        let changed = self.change_content(&file).await;
        pause().await;
        file.close().await.and(changed)
    }

    async fn change_content(&self, file: &Descriptor) -> Result<()> {
        match self {
            Change::Replace { text, attributes, .. } => {
                if !text.is_empty() {
                    file.write(Some(0), text.clone()).await?;
                }
                file.set_attributes(*attributes).await
            }
            Change::Append { text, .. } => file.write(None, text.clone()).await,
            Change::Edit { offset, text, .. } => file.write(Some(*offset), text.clone()).await,
            Change::Truncate { length, .. } => file.truncate(*length).await,
            _ => Ok(()),
        }
    }
}

impl Trees {
    pub(super) fn new(is_calm: bool) -> Trees {
        Trees { is_calm, current: Mutex::default() }
    }

    async fn change_and_read(&self) -> Result<()> {
        let current = self.current.lock().take();
        let mut tree = match current {
            Some(tree) => tree,
            None => Tree::create().await?,
        };
        let change = tree.draw_change(self.is_calm);
        let answer = change.execute(any_host()).await;
        let expected = tree.apply(&change);
        compare(&change, answer, expected)?;
        let path = tree.likely_file();
        let expected = tree.file(&path).cloned();
        *self.current.lock() = Some(tree);
        match (any_host().read_file(&path).await, expected) {
            (Ok(read), Ok(written)) if read != written.content => {
                fail(Violation::DataLost(format!("{path} reads as {read:?} instead of {written:?}")));
                Ok(())
            }
            (Ok(_), Ok(written)) => written.compare_attributes(&path).await,
            (answer, expected) => compare(&path, answer.map(drop), expected.map(drop)),
        }
    }
}

impl Workload for Trees {
    fn programs(&self) -> usize {
        1
    }

    fn run(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.change_and_read())
    }

    fn check(&self, stored: &Files) -> std::result::Result<(), Violation> {
        let Some(Tree { root, files, .. }) = &*self.current.lock() else { return Ok(()) };
        let mut stored = stored.clone();
        stored.retain(|path, _| path.split('/').next() == Some(root));
        let files: Files = files.iter().map(|(path, file)| (path.clone(), file.content.clone())).collect();
        if stored == files { Ok(()) } else { Err(Violation::StoreDiffers(format!("{stored:?} instead of {files:?}"))) }
    }
}

/// Compares a call's result with the model's. An unexpected success, `ENOENT`, `EEXIST` or `ENOTEMPTY` fails the
/// simulation. Any other error is returned, because a fault may explain it.
fn compare(call: &dyn std::fmt::Debug, answer: Result<()>, expected: Result<()>) -> Result<()> {
    match answer {
        _ if answer == expected => {}
        Ok(()) | Err(Errno::NOENT | Errno::EXIST | Errno::NOTEMPTY | Errno::OPNOTSUPP) => {
            fail(Violation::WrongAnswer(format!("{call:?} gave {answer:?} instead of {expected:?}")));
        }
        Err(errno) => return Err(errno),
    }
    Ok(())
}

fn resize(content: &mut String, length: usize) {
    content.truncate(length);
    content.extend(std::iter::repeat_n('\0', length - content.len()));
}
