//! Names and files in a snapshot.

use super::State;
use super::file_table::{FileSlot, Files, Particulars, Profile};
use super::files::{Phase, Write, WrittenFile};
use super::intents::Claim;
use super::namespace::{Inode, Links, Namespace, NamespaceBuilder};
use super::snapshot::invalid;
use citius_wire::{Account, Added, ClientId, Epoch, FileKey, MountId, Place, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::io;

#[derive(Archive, Serialize, Deserialize, Default)]
pub(crate) struct TreeSection {
    nodes: Vec<TreeNode>,
    names: String,
    profiles: Vec<Profile>,
    rare_links: Vec<RareLinks>,
}

#[derive(Archive, Serialize, Deserialize)]
struct TreeNode {
    depth: u16,
    name_bytes: u8,
    file: Option<(u16, Particulars)>,
    has_rare_links: bool,
}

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
    lease_until_ms: u64,
    epoch: Epoch,
    created_ms: u64,
    modified_ms: u64,
    overwrite: bool,
    replaces: Option<Box<[u8]>>,
    phase: Phase,
    #[rkyv(with = Added<63>)]
    account: Account,
}

#[derive(Default)]
pub(super) struct FileLoader {
    files: Files,
    nodes_count: u32,
    mounts: Vec<MountId>,
    claims: Vec<Claim>,
}

impl FileLoader {
    pub(super) fn load(&mut self, section: &TreeSection) -> io::Result<()> {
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

    pub(super) fn finish(mut self, state: &mut State) -> io::Result<()> {
        if !self.mounts.iter().all(|mount| state.mount(*mount).is_some())
            || !self.claims.iter().all(|claim| state.intent(claim.intent).is_some())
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

#[derive(Default)]
pub(crate) struct NameLoader {
    namespace: NamespaceBuilder,
    complete_count: u32,
    writes_count: u32,
    is_damaged: bool,
}

impl NameLoader {
    pub(crate) fn load(&mut self, section: &TreeSection) {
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

    pub(super) fn finish(self) -> io::Result<Namespace> {
        self.namespace.finish().filter(|_| !self.is_damaged).ok_or_else(no_tree)
    }
}

fn count_up(count: &mut u32) -> u32 {
    std::mem::replace(count, *count + 1)
}

impl FileRecord {
    fn into_file(self, inode: Inode) -> (WrittenFile, Write) {
        let Self { key, mount, place, write_type, block_bytes, length, epoch, modified_ms, .. } = self;
        let Self { client, lease_until_ms, overwrite, replaces, phase, account, .. } = self;
        let progress = phase.progress();
        (
            WrittenFile {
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
            },
            Write { client, lease_until_ms, overwrite, replaces, phase },
        )
    }
}

fn no_tree() -> io::Error {
    invalid("its names do not form a tree")
}
