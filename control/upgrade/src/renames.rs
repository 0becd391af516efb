//! Finishes the renames that 0.1.0 has acknowledged before their bucket had them. Later releases defer no rename of a
//! stored file, so their state cannot hold one.
//!
//! This only adds the copies. The removal of their sources stays pending in the converted state, so the old log remains
//! valid, and an interrupted upgrade finds its copies again.

use crate::Error;
use crate::old_log::OldLog;
use crate::old_state::DeferredRename;
use citius_control::store_spec;
use citius_understore::{Condition, FileId, Kind, Registry, Stat, StorePath, UnderStore, VersionToken};
use citius_wire::Status;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// How many bytes of two objects are compared at a time.
const PIECE_BYTES: u64 = 8 << 20;

type StoreResult<T> = citius_understore::Result<T>;

pub(crate) async fn finish_all(log: &mut OldLog, registry: Registry) -> Result<(), Error> {
    let mut stores = BTreeMap::new();
    while let Some(rename) = log.state.next_rename() {
        let [from, to] = rename.paths.each_ref().map(ToString::to_string);
        let failed = |error: citius_understore::Error| Error::Rename {
            from: from.clone(),
            to: to.clone(),
            reason: error.to_string(),
        };
        let store = match stores.entry(rename.mount.id) {
            Entry::Occupied(opened) => opened.into_mut(),
            Entry::Vacant(missing) => {
                let spec = store_spec(&rename.mount.uri, &rename.mount.options.0, false);
                missing.insert(registry.open(&spec).map_err(failed)?)
            }
        };
        let (file, copy) = (rename.file, copy(&**store, &rename).await.map_err(failed)?);
        if let Some(token) = copy {
            log.state.finish_rename(file, token.as_bytes(), log.coverage.time_ms);
        } else {
            tracing::warn!("the rename of {from} to {to} is undone, because another program has changed one of them");
            log.state.undo_rename(file);
        }
    }
    Ok(())
}

/// Returns the version of the copy, or `None` if there can be none without destroying another program's file.
async fn copy(store: &dyn UnderStore, rename: &DeferredRename<'_>) -> StoreResult<Option<VersionToken>> {
    let (from, to) = (StorePath::parse(&rename.from)?, StorePath::parse(&rename.to)?);
    let token = VersionToken::new(&rename.token)?;
    if stat(store, &from).await?.is_none_or(|source| source.token != token) {
        return Ok(None);
    }
    for directory in &rename.new_directories {
        match store.mkdir(&StorePath::parse(directory)?).await {
            Err(error) if error.status() != Status::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    let condition = match stat(store, &to).await? {
        None => Condition::MustNotExist,
        Some(target) if Some(target.token.as_bytes()) == rename.replaces.as_deref() => {
            Condition::Replaces(target.token)
        }
        Some(target) => {
            let is_copy = target.kind == Kind::File
                && target.len == rename.length
                && are_equal(store, [(&from, &token), (&to, &target.token)], rename.length).await?;
            return Ok(is_copy.then_some(target.token));
        }
    };
    // With the file's key as its id, the master's sweep removes an upload that a crash leaves behind.
    let mut staged = store.stage(&to, FileId(rename.file.0), Some(rename.length)).await?;
    let published = async {
        staged.copy(&from, &token, rename.length).await?;
        staged.seal().await?;
        staged.publish(&condition).await
    };
    let published = published.await;
    if published.is_err() {
        drop(staged.abandon().await);
    }
    match published {
        // An archived object cannot be copied, however often that is tried.
        Err(error) if error.status() == Status::Unsupported => Ok(None),
        published => published.map(Some),
    }
}

async fn stat(store: &dyn UnderStore, path: &StorePath) -> StoreResult<Option<Stat>> {
    match store.stat(path).await {
        Err(error) if error.status() == Status::NotFound => Ok(None),
        found => found.map(Some),
    }
}

async fn are_equal(store: &dyn UnderStore, files: [(&StorePath, &VersionToken); 2], length: u64) -> StoreResult<bool> {
    for start in (0..length).step_by(PIECE_BYTES as usize) {
        let end = length.min(start + PIECE_BYTES);
        let mut pieces = [(); 2].map(|()| vec![0; (end - start) as usize]);
        for ((path, token), piece) in files.into_iter().zip(&mut pieces) {
            let mut sink = |offset: u64, bytes: &[u8]| {
                piece[(offset - start) as usize..][..bytes.len()].copy_from_slice(bytes);
            };
            store.read(path, token, start..end, &mut sink).await?;
        }
        if pieces[0] != pieces[1] {
            return Ok(false);
        }
    }
    Ok(true)
}
