//! Holds back the files of directories that a reader has not entered, such as other tables of a warehouse. This module
//! does no I/O.
//!
//! They are released only while the reader keeps entering new directories, and only if chance explains why it has not been
//! there yet.

use super::siblings::Sibling;
use std::collections::{BTreeSet, VecDeque};

/// A subtree is being avoided if it has had no read, although this many would have fallen into it at random.
const EXPECTED_READS_MAX: usize = 3;
/// The most directories that are remembered. Further ones count as new at each read.
const ENTERED_MAX: usize = 4096;

/// The directories of one tree. Names are paths below its top.
#[derive(Default)]
pub(super) struct Subtrees {
    entered: BTreeSet<String>,
    /// The top and the files of each subtree that has not been entered.
    held: Vec<(String, Vec<Sibling>)>,
    listed_files: usize,
}

/// The directories above a name, from the top down.
fn directories(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('/').map(|(at, _)| &name[..at])
}

impl Subtrees {
    pub(super) fn held_files(&self) -> usize {
        self.held.iter().map(|(_, files)| files.len()).sum()
    }

    /// Takes the files of the tree in place of earlier ones, and returns those of the entered directories.
    pub(super) fn hold_back(&mut self, files: Vec<Sibling>) -> VecDeque<Sibling> {
        (self.held, self.listed_files) = (Vec::new(), files.len());
        self.sort(files)
    }

    /// Records a read. If that enters a new directory, returns the files that were held back there.
    pub(super) fn enter(&mut self, name: &str) -> Option<VecDeque<Sibling>> {
        let top = self.first_not_entered(name)?;
        let room = ENTERED_MAX.saturating_sub(self.entered.len());
        self.entered.extend(directories(name).map(str::to_owned).take(room));
        let files = self.held.extract_if(.., |(held, _)| held == top).flat_map(|(_, files)| files).collect();
        Some(self.sort(files))
    }

    /// Releases whole subtrees until `released` has `files_min` files, for a reader that has made this many `reads`.
    pub(super) fn walk_on(&mut self, reads: usize, files_min: usize, released: &mut VecDeque<Sibling>) {
        let files_max = EXPECTED_READS_MAX * self.listed_files / reads.max(1);
        let mut subtrees = self.held.extract_if(.., |(_, files)| files.len() <= files_max);
        while released.len() < files_min
            && let Some((_, files)) = subtrees.next()
        {
            released.extend(files);
        }
    }

    fn first_not_entered<'a>(&self, name: &'a str) -> Option<&'a str> {
        directories(name).find(|directory| !self.entered.contains(*directory))
    }

    fn sort(&mut self, files: Vec<Sibling>) -> VecDeque<Sibling> {
        let mut released = VecDeque::new();
        for file in files {
            match (self.first_not_entered(&file.name), self.held.last_mut()) {
                (None, _) => released.push_back(file),
                (Some(top), Some((last, files))) if last == top => files.push(file),
                (Some(top), _) => self.held.push((top.to_owned(), vec![file])),
            }
        }
        released
    }
}
