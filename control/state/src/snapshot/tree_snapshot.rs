//! Names and files in a snapshot.
//!
//! ```text
//!  /            depth:  0   1     2   2   1          parents first, and children in order of their names
//!  ├ data       names:  "" "data" "a" "b" "tmp"      one string for each section
//!  │ ├ a
//!  │ └ b
//!  └ tmp
//! ```
//!
//! In this order, the tree is loaded section by section, without a search and without an allocation for each file. No
//! slot is stored, so the bytes do not depend on the history of the state.
//!
//! Names and files link to each other by slot, but are loaded independently: both number their slots from 0 in this
//! order, so each loader finds the slots of the other by counting.

use crate::State;
use crate::changes::intents::Claim;
use crate::files::table::{FileRows, FileSlot, Files, Particulars, Profile};
use crate::files::{Phase, Write, WrittenFile};
use crate::namespace::{Inode, Links, Namespace, NamespaceBuilder};
use crate::snapshot::{ITEM_BYTES, SECTION_BYTES, invalid};
use citius_wire::{Account, ClientId, Epoch, FileKey, MountId, Place, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::io;

/// Consecutive nodes of the tree in a snapshot, about 4,000.
#[derive(Archive, Serialize, Deserialize, Default)]
pub struct TreeSection {
    nodes: Vec<TreeNode>,
    names: String,
    /// The profile of the first file, and of each file whose predecessor has another.
    profiles: Vec<Profile>,
    /// One for each node that has any.
    rare_links: Vec<RareLinks>,
}

#[derive(Archive, Serialize, Deserialize)]
struct TreeNode {
    depth: u16,
    name_bytes: u8,
    /// A complete file, with the index of its profile.
    file: Option<(u16, Particulars)>,
    has_rare_links: bool,
}

const _: () = assert!(SECTION_BYTES / ITEM_BYTES < u16::MAX as usize, "the profiles of a section can be numbered");

#[derive(Archive, Serialize, Deserialize, Clone, Default)]
struct RareLinks {
    writer: Option<Box<FileRecord>>,
    mount: Option<MountId>,
    claim: Option<Claim>,
}

#[derive(Archive, Serialize, Deserialize, Clone)]
struct FileRecord {
    key: FileKey,
    mount: MountId,
    place: Place,
    write_type: WriteType,
    block_bytes: u32,
    length: u64,
    client: ClientId,
    epoch: Epoch,
    modified_ms: u64,
    phase: Phase,
    account: Account,
}

/// A node with its depth and its name, before it is put into a section.
type LooseNode<'a> = (usize, &'a str, Option<WrittenFile>, RareLinks);

/// Divides a tree with its files into sections.
pub(crate) fn sections(tree: &Namespace, files: &FileRows) -> impl Iterator<Item = TreeSection> {
    divide(tree.in_order().map(|(depth, name, Links { file, writer, mount, claim })| {
        let writer = writer.and_then(|slot| files.write(slot)).map(FileRecord::of);
        (depth, name, file.map(|slot| files.get(slot)), RareLinks { writer, mount, claim })
    }))
}

fn divide<'a>(mut nodes: impl Iterator<Item = LooseNode<'a>>) -> impl Iterator<Item = TreeSection> {
    std::iter::from_fn(move || {
        let mut section = TreeSection::default();
        let mut bytes = 0;
        while bytes < SECTION_BYTES
            && let Some((depth, name, file, rare)) = nodes.next()
        {
            let file = file.map(|file| section.add_file(file));
            bytes += ITEM_BYTES + name.len() + rare.writer.as_ref().map_or(0, |writer| writer.bytes());
            let has_rare_links = rare.writer.is_some() || rare.mount.is_some() || rare.claim.is_some();
            if has_rare_links {
                section.rare_links.push(rare);
            }
            section.names.push_str(name);
            section.nodes.push(TreeNode { depth: depth as u16, name_bytes: name.len() as u8, file, has_rare_links });
        }
        (bytes > 0).then_some(section)
    })
}

impl TreeSection {
    fn add_file(&mut self, file: WrittenFile) -> (u16, Particulars) {
        let (profile, particulars) = file.split();
        if self.profiles.last() != Some(&profile) {
            self.profiles.push(profile);
        }
        (self.profiles.len() as u16 - 1, particulars)
    }
}

/// Builds the table of files from sections.
#[derive(Default)]
pub(crate) struct FileLoader {
    files: Files,
    nodes_count: u32,
    mounts: Vec<MountId>,
    claims: Vec<Claim>,
}

impl FileLoader {
    pub(crate) fn load(&mut self, section: &TreeSection) -> io::Result<()> {
        let mut rare_links = section.rare_links.iter();
        for node in &section.nodes {
            let inode = NamespaceBuilder::inode_of(count_up(&mut self.nodes_count));
            if let Some((profile, particulars)) = node.file {
                let profile = section.profiles.get(usize::from(profile)).ok_or_else(no_tree)?;
                self.files.store_complete(inode, (*profile, particulars));
            }
            if node.has_rare_links {
                let RareLinks { writer, mount, claim } = rare_links.next().ok_or_else(no_tree)?;
                self.mounts.extend(mount);
                self.claims.extend(claim);
                if let Some((file, write)) = writer.clone().map(|record| record.into_file(inode)) {
                    self.files.store_write(file, write);
                }
            }
        }
        Ok(())
    }

    /// Puts the files into a state that has its mounts, rings and intents already.
    pub(crate) fn finish(mut self, state: &mut State) -> io::Result<()> {
        if !self.mounts.iter().all(|mount| state.mounts.get(*mount).is_some())
            || !self.claims.iter().all(|claim| state.intents.get(claim.intent).is_some())
        {
            return Err(invalid("a name belongs to a mount or an intent that does not exist"));
        }
        if !self.files.index_keys() || !self.files.epochs().all(|(epoch, files)| state.workers.pin_ring(epoch, files)) {
            return Err(invalid("a file has no ring, or appears twice"));
        }
        state.files = self.files;
        Ok(())
    }
}

/// Builds the tree of names from the sections that [`NamelessState::read`](crate::NamelessState::read) hands out.
#[derive(Default)]
pub struct NameLoader {
    namespace: NamespaceBuilder,
    complete_count: u32,
    writes_count: u32,
    is_damaged: bool,
}

impl NameLoader {
    /// Adds the next section. If it is damaged, [`NamelessState::with_names`](crate::NamelessState::with_names) fails.
    pub fn load(&mut self, section: &TreeSection) {
        self.is_damaged = self.is_damaged || self.try_load(section).is_none();
    }

    fn try_load(&mut self, section: &TreeSection) -> Option<()> {
        let mut names = section.names.as_str();
        let mut rare_links = section.rare_links.iter();
        section.nodes.iter().try_for_each(|node| {
            let name;
            (name, names) = names.split_at_checked(node.name_bytes.into())?;
            let file = node.file.is_some().then(|| FileSlot::of_complete(count_up(&mut self.complete_count)));
            let mut links = Links { file, ..Links::default() };
            if node.has_rare_links {
                let RareLinks { writer, mount, claim } = rare_links.next()?;
                let writer = writer.is_some().then(|| FileSlot::of_write(count_up(&mut self.writes_count)));
                links = Links { file, writer, mount: *mount, claim: *claim };
            }
            self.namespace.push(node.depth.into(), name, links)
        })
    }

    pub(crate) fn finish(self) -> io::Result<Namespace> {
        self.namespace.finish().filter(|_| !self.is_damaged).ok_or_else(no_tree)
    }
}

/// Increments a count, and returns what it was before.
fn count_up(count: &mut u32) -> u32 {
    std::mem::replace(count, *count + 1)
}

impl FileRecord {
    fn of((file, write): &(WrittenFile, Write)) -> Box<Self> {
        let WrittenFile { key, mount, place, write_type, block_bytes, length, epoch, modified_ms, account, .. } = *file;
        let Write { client, phase } = write.clone();
        Box::new(Self {
            key,
            mount,
            place,
            write_type,
            block_bytes,
            length,
            client,
            epoch,
            modified_ms,
            phase,
            account,
        })
    }

    fn into_file(self, inode: Inode) -> (WrittenFile, Write) {
        let Self { key, mount, place, write_type, block_bytes, length, client, epoch, modified_ms, phase, account } =
            self;
        let progress = phase.progress();
        let file = WrittenFile {
            key,
            inode,
            mount,
            place,
            write_type,
            block_bytes,
            length,
            epoch,
            modified_ms,
            account,
            progress,
        };
        (file, Write { client, phase })
    }

    fn bytes(&self) -> usize {
        let record_bytes = match &self.phase {
            Phase::Staging(staged) => staged.record.len(),
            Phase::Intent(intent) => intent.record.len(),
            Phase::Writing | Phase::Complete => 0,
        };
        ITEM_BYTES + record_bytes
    }
}

fn no_tree() -> io::Error {
    invalid("its names do not form a tree")
}
