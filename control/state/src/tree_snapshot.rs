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
//! slot is stored, so the bytes do not depend on the history of the state. Versions 1 to 5 stored nodes by slot; these
//! are sorted first.

use super::State;
use super::file_table::{FileRows, Files, Particulars, Profile};
use super::files::{Phase, Write, WrittenFile};
use super::intents::Claim;
use super::namespace::{Inode, Links, Namespace, NamespaceBuilder};
use super::snapshot::{ITEM_BYTES, SECTION_BYTES, invalid};
use citius_wire::{ClientId, Epoch, FileKey, MountId, Place, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::io;

/// Consecutive nodes of the tree.
#[derive(Archive, Serialize, Deserialize, Default)]
pub(super) struct TreeSection {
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

#[derive(Archive, Serialize, Deserialize, Default)]
struct RareLinks {
    writer: Option<Box<FileRecord>>,
    mount: Option<MountId>,
    claim: Option<Claim>,
}

/// A node in versions 1 to 5. The root has slot 0.
#[derive(Archive, Serialize, Deserialize)]
pub(super) struct SlotNode {
    slot: u32,
    generation: u32,
    parent: u32,
    name: String,
    file: Option<Box<FileRecord>>,
    rare_links: RareLinks,
}

#[derive(Archive, Serialize, Deserialize)]
struct FileRecord {
    key: FileKey,
    mount: MountId,
    place: Place,
    write_type: WriteType,
    block_bytes: u32,
    length: u64,
    client: ClientId,
    lease_until_ms: u64,
    epoch: Epoch,
    created_ms: u64,
    modified_ms: u64,
    overwrite: bool,
    replaces: Option<Box<[u8]>>,
    phase: Phase,
}

/// Divides a tree with its files into sections.
pub(super) fn sections(tree: &Namespace, files: &FileRows) -> impl Iterator<Item = TreeSection> {
    let mut nodes = tree.in_order();
    std::iter::from_fn(move || {
        let (mut section, mut bytes) = (TreeSection::default(), 0);
        while bytes < SECTION_BYTES
            && let Some((depth, name, links)) = nodes.next()
        {
            let Links { file, writer, mount, claim } = links;
            let file = file.map(|slot| section.add_file(files.get(slot)));
            let writer = writer.and_then(|slot| files.write(slot)).map(FileRecord::of);
            bytes += ITEM_BYTES + name.len() + writer.as_ref().map_or(0, |writer| writer.bytes());
            let has_rare_links = writer.is_some() || mount.is_some() || claim.is_some();
            if has_rare_links {
                section.rare_links.push(RareLinks { writer, mount, claim });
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

/// Builds the namespace and the table of files from sections.
#[derive(Default)]
pub(super) struct TreeLoader {
    namespace: NamespaceBuilder,
    files: Files,
    mounts: Vec<MountId>,
    claims: Vec<Claim>,
}

impl TreeLoader {
    pub(super) fn load(&mut self, section: TreeSection) -> io::Result<()> {
        let (mut names, mut rare_links) = (section.names.as_str(), section.rare_links.into_iter());
        let loaded = section.nodes.iter().try_for_each(|node| {
            let name;
            (name, names) = names.split_at_checked(node.name_bytes.into())?;
            let file = match node.file {
                Some((profile, particulars)) => Some((*section.profiles.get(usize::from(profile))?, particulars)),
                None => None,
            };
            let rare_links = if node.has_rare_links { rare_links.next()? } else { RareLinks::default() };
            self.push(node.depth.into(), name, file, rare_links)
        });
        loaded.ok_or_else(no_tree)
    }

    /// Loads all nodes of a snapshot of version 1 to 5.
    pub(super) fn load_by_slot(&mut self, mut nodes: Vec<SlotNode>) -> io::Result<()> {
        // The root is its own parent and has no name, so it comes first.
        nodes.sort_unstable_by(|one, other| (one.parent, &one.name).cmp(&(other.parent, &other.name)));
        let mut stack = vec![(0, 0)];
        for _ in 0..nodes.len() {
            let (at, depth) = stack.pop().ok_or_else(no_tree)?;
            let node = &mut nodes[at];
            let file = node.file.take().map(|file| file.into_file(Inode::ROOT).0.split());
            self.push(depth, &node.name, file, std::mem::take(&mut node.rare_links)).ok_or_else(no_tree)?;
            let slot = node.slot;
            let first = nodes.partition_point(|node| node.parent < slot).max(1);
            let count = nodes[first..].iter().take_while(|node| node.parent == slot).count();
            stack.extend((first..first + count).rev().map(|child| (child, depth + 1)));
        }
        Ok(())
    }

    fn push(&mut self, depth: usize, name: &str, file: Option<(Profile, Particulars)>, rare: RareLinks) -> Option<()> {
        let RareLinks { writer, mount, claim } = rare;
        self.mounts.extend(mount);
        self.claims.extend(claim);
        self.namespace.push(depth, name, |inode| {
            let file = file.map(|file| self.files.store_complete(inode, file));
            let writer = writer.map(|record| {
                let (file, write) = record.into_file(inode);
                self.files.store_write(file, write)
            });
            Links { file, writer, mount, claim }
        })
    }

    /// Puts names and files into a state that has its mounts, rings and intents already.
    pub(super) fn finish(mut self, state: &mut State) -> io::Result<()> {
        if !self.mounts.iter().all(|mount| state.mount(*mount).is_some())
            || !self.claims.iter().all(|claim| state.intent(claim.intent).is_some())
        {
            return Err(invalid("a name belongs to a mount or an intent that does not exist"));
        }
        if !self.files.index_keys() || !self.files.epochs().all(|(epoch, files)| state.workers.pin_ring(epoch, files)) {
            return Err(invalid("a file has no ring, or appears twice"));
        }
        state.namespace = self.namespace.finish().ok_or_else(no_tree)?;
        state.files = self.files;
        Ok(())
    }
}

impl FileRecord {
    fn of((file, write): &(WrittenFile, Write)) -> Box<Self> {
        let WrittenFile { key, mount, place, write_type, block_bytes, length, epoch, modified_ms, .. } = *file;
        let Write { client, lease_until_ms, overwrite, replaces, phase } = write.clone();
        Box::new(Self {
            key,
            mount,
            place,
            write_type,
            block_bytes,
            length,
            client,
            lease_until_ms,
            epoch,
            created_ms: modified_ms,
            modified_ms,
            overwrite,
            replaces,
            phase,
        })
    }

    fn into_file(self, inode: Inode) -> (WrittenFile, Write) {
        let Self { key, mount, place, write_type, block_bytes, length, epoch, modified_ms, .. } = self;
        let Self { client, lease_until_ms, overwrite, replaces, phase, .. } = self;
        let progress = phase.progress();
        (
            WrittenFile { key, inode, mount, place, write_type, block_bytes, length, epoch, modified_ms, progress },
            Write { client, lease_until_ms, overwrite, replaces, phase },
        )
    }

    fn bytes(&self) -> usize {
        let record_bytes = match &self.phase {
            Phase::Staging(staged) => staged.record.len(),
            Phase::Intent(intent) => intent.record.len(),
            Phase::Writing | Phase::Complete => 0,
        };
        ITEM_BYTES + record_bytes + self.replaces.as_ref().map_or(0, |token| token.len())
    }
}

fn no_tree() -> io::Error {
    invalid("its names do not form a tree")
}
