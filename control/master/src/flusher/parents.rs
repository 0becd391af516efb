//! Makes the directories of an unpersisted file again, after another program has removed them from the under-store.
//!
//! They get the rights that they had. The log has those that were set through Citius. A file system also has modes of
//! its own, which are gone with the directory, so the leader notes them when such a file is created.
//!
//! A client's write-back queue remembers rights too, for the changes that no master has seen yet.

use citius_understore::{Depth, StorePath};
use citius_wire::{Failure, FileKey, NamespacePath};
use parking_lot::Mutex;

use super::Flusher;
use crate::changes::on_files::keep_settable;
use crate::failure;
use crate::namespace::waits::Turn;
use crate::state::Change;
use crate::stores::table::Mounted;
use crate::view::BoundedLru;

/// Limit for the directories whose modes are remembered.
const DIRECTORIES_MAX: usize = 1 << 16;
/// How long new files in a directory cost no further look at its mode.
const LOOK_INTERVAL_MS: u64 = 5000;

/// The modes of the directories in which files were recently created that are persisted later.
pub(super) type DirectoryModes = Mutex<BoundedLru<NamespacePath, SeenMode, DIRECTORIES_MAX>>;

#[derive(Default)]
pub(super) struct SeenMode {
    mode: Option<u16>,
    next_look_ms: u64,
}

impl Flusher {
    /// Notes the modes of the directories of a new file, if it goes to a file system after its close.
    pub(crate) async fn note_parents(&self, change: &Change) {
        let Change::Create(create) = change else { return };
        if create.write_type.is_persisted_at_close() {
            return;
        }
        let Some(mounted) = self.leader.stores.get(create.mount) else { return };
        if !mounted.has_modes() {
            return;
        }
        let now_ms = self.leader.now_ms();
        let parent = NamespacePath::parse(&create.path).ok().and_then(|path| path.parent());
        for directory in std::iter::successors(parent, NamespacePath::parent).take_while(|path| *path != mounted.path) {
            {
                let mut modes = self.directory_modes.lock();
                let seen = modes.get_or_insert_mut_ref(&directory, SeenMode::default);
                if now_ms < seen.next_look_ms {
                    return;
                }
                seen.next_look_ms = now_ms + LOOK_INTERVAL_MS;
            }
            let found = Box::pin(self.resolver.resolve_for(None, &directory, now_ms)).await;
            if let Some(mode) = found.ok().and_then(|found| found.entry.own()?.mode) {
                self.directory_modes.lock().get_or_insert_mut(directory, SeenMode::default).mode = Some(mode);
            }
        }
    }

    /// Makes the missing directories of a file. A worker must not do this: without the path lock it could bring back a
    /// directory that a user has just deleted.
    pub(super) async fn restore_parent(&self, file: FileKey) -> Result<(), Failure> {
        let Some((path, _guard)) = self.resolver.lock_file(file, Turn::InLine).await? else { return Ok(()) };
        let mounted = self.resolver.resolve_uncached(&path).await?.mounted;
        let Some(parent) = mounted.store_path(&path)?.parent().filter(|parent| !parent.is_root()) else {
            return Ok(());
        };
        let store = mounted.store()?;
        let made = self.intents.make_missing_directory(&**store, &parent, &Default::default()).await;
        let made = made.map_err(|error| failure::of_store("writing", &error, &path))?;
        for directory in &made {
            if let Err(failure) = self.restore_rights(&mounted, directory).await {
                // Otherwise the next attempt would put the file into directories that are open to all.
                for directory in made.iter().rev() {
                    drop(self.leader.fence().run(store.delete_dir(directory, Depth::Empty)).await);
                }
                return Err(failure);
            }
        }
        Ok(())
    }

    async fn restore_rights(&self, mounted: &Mounted, directory: &StorePath) -> Result<(), Failure> {
        let path = mounted.namespace_path(directory.as_str())?;
        let own_mode = self.directory_modes.lock().get(&path).and_then(|seen| seen.mode);
        let rights =
            self.leader.state(|state| state.entries().rights_to_restore(mounted.id, directory.as_str(), own_mode));
        let rights = keep_settable(rights, mounted.kept_attributes());
        if rights.is_empty() {
            return Ok(());
        }
        let set = self.leader.fence().run(mounted.store()?.set_attributes(directory, &rights)).await;
        self.resolver.view.changed(mounted.id, directory.as_str(), None);
        match set {
            Some(Err(error)) if error.is_transient() => return Err(failure::of_store("changing", &error, &path)),
            Some(Err(error)) => tracing::warn!(%path, %error, "the under-store refuses the rights of a directory"),
            Some(Ok(())) | None => {}
        }
        Ok(())
    }
}
