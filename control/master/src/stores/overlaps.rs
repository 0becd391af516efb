//! Knows which mounts show the same files, because the directory of one contains that of the other.
//!
//! A mount is compared with the others once, when its store opens. A lookup visits only the mounts that overlap.

use std::collections::BTreeMap;

use citius_wire::MountId;
use hashbrown::HashMap;
use parking_lot::RwLock;

use crate::folders::FolderLocation;
use crate::state::join;

/// Where the files of a mount are.
#[derive(Clone)]
pub(crate) enum Location {
    Folder(FolderLocation),
    /// See [`citius_understore::UnderStore::place`].
    Remote(String),
}

impl Location {
    /// Returns the way from `outer` down to this directory, if it is that directory or lies inside it.
    fn path_in(&self, outer: &Self) -> Option<&str> {
        match (self, outer) {
            (Self::Folder(own), Self::Folder(outer)) => own.path_in(outer),
            (Self::Remote(own), Self::Remote(outer)) => below(own, outer),
            _ => None,
        }
    }
}

/// Returns the rest of a path that is `top` or lies below it.
fn below<'a>(path: &'a str, top: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(top)?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

/// Has an entry for each mount of the table.
#[derive(Default)]
pub(super) struct Overlaps(RwLock<HashMap<MountId, MountOverlaps>>);

#[derive(Default)]
struct MountOverlaps {
    /// `None` until the store is open, and for a store without a place.
    location: Option<Location>,
    others: BTreeMap<MountId, Overlap>,
}

/// Where another mount's directory is, with the way from the outer directory down to the inner one.
enum Overlap {
    Around(String),
    Inside(String),
}

impl Overlap {
    fn of(own: &Location, other: &Location) -> Option<Self> {
        let around = own.path_in(other).map(|way_down| Self::Around(way_down.to_owned()));
        around.or_else(|| Some(Self::Inside(other.path_in(own)?.to_owned())))
    }

    /// The path under which the other mount shows this one's `store_path`, if it does.
    fn other_path(&self, store_path: &str) -> Option<String> {
        Some(match self {
            Self::Around(way_down) if store_path.is_empty() => way_down.clone(),
            Self::Around(way_down) => join(way_down, store_path),
            Self::Inside(way_down) => below(store_path, way_down)?.to_owned(),
        })
    }
}

impl Overlaps {
    /// Makes these the only mounts.
    pub(super) fn set_mounts(&self, ids: impl Iterator<Item = MountId>) {
        let mut folders = self.0.write();
        let kept = ids.map(|id| (id, folders.remove(&id).unwrap_or_default())).collect();
        let removed = std::mem::replace(&mut *folders, kept);
        folders.values_mut().for_each(|folder| folder.others.retain(|id, _| !removed.contains_key(id)));
    }

    /// Records where a mount's files are, unless the mount has been removed while its store was opened.
    pub(super) fn locate(&self, id: MountId, location: &Location) {
        let mut folders = self.0.write();
        if folders.remove(&id).is_none() {
            return;
        }
        let mut others = BTreeMap::new();
        for (other_id, other) in folders.iter_mut() {
            let Some(theirs) = &other.location else { continue };
            other.others.remove(&id);
            other.others.extend(Overlap::of(theirs, location).map(|overlap| (id, overlap)));
            others.extend(Overlap::of(location, theirs).map(|overlap| (*other_id, overlap)));
        }
        folders.insert(id, MountOverlaps { location: Some(location.clone()), others });
    }

    pub(super) fn is_own_folder(&self, id: MountId) -> bool {
        self.0
            .read()
            .get(&id)
            .is_some_and(|mount| matches!(&mount.location, Some(Location::Folder(folder)) if folder.is_own))
    }

    pub(super) fn has_others(&self, id: MountId) -> bool {
        self.0.read().get(&id).is_some_and(|mount| !mount.others.is_empty())
    }

    pub(super) fn other_paths(&self, id: MountId, store_path: &str) -> Vec<(MountId, String)> {
        let folders = self.0.read();
        let others = folders.get(&id).into_iter().flat_map(|folder| &folder.others);
        others.filter_map(|(other, overlap)| Some((*other, overlap.other_path(store_path)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn overlaps_follow_the_mounts() {
        let top = tempfile::tempdir().unwrap();
        let [outer, inner, apart] = [1, 2, 3].map(MountId);
        let overlaps = Overlaps::default();
        let locate = |id, folder: &str| {
            std::fs::create_dir_all(top.path().join(folder)).unwrap();
            overlaps.locate(id, &Location::Folder(FolderLocation::of(&top.path().join(folder)).unwrap()));
        };
        overlaps.set_mounts([outer, inner, apart].into_iter());
        [(inner, "a/b"), (outer, "a"), (apart, "ab")].into_iter().for_each(|(id, folder)| locate(id, folder));
        assert_eq!(overlaps.other_paths(inner, "f"), [(outer, "b/f".to_owned())]);
        assert_eq!(overlaps.other_paths(outer, "b/f"), [(inner, "f".to_owned())]);
        assert_eq!([overlaps.other_paths(outer, "bf"), overlaps.other_paths(apart, "f")], [[], []]);

        overlaps.set_mounts([outer, apart].into_iter());
        locate(inner, "a/b");
        assert_eq!(overlaps.other_paths(outer, "b/f"), []);
    }
}
