//! A fast path for pipelined `stat` requests that arrive together. They share one check of the leader's read lease and
//! one read lock on the state. The state cannot change under that lock, so files below one directory also share the
//! path walk from the root.
//!
//! These requests cannot be handled as one `Batch` request, because each needs its own reply.

use citius_wire::{Encoder, EntryKind, FrameBuffer, MountId, NamespacePath, SingleStat, StatAttributes, UserRole};

use super::Reader;
use super::last_directory::LastDirectory;
use super::link_files::may_be_behind_link;
use super::reading::{Cached, ReadTerms, found_info};
use super::resolve::not_found;
use crate::callers::{Principal, may_be_guarded};
use crate::state::{Overlay, Resolution};
use crate::view::{SyncInterval, Tolerance};

/// The most `stat` requests that are answered under one read lock on the state. Log entries cannot be applied while
/// that lock is held.
const STATS_PER_LOCK_MAX: u64 = 512;

/// A directory with no entries in the replicated state, so that paths below it can be looked up directly in the
/// under-store's cached metadata.
struct StoreDirectory {
    /// The directory's path, with a trailing slash.
    prefix: String,
    mount: MountId,
    tolerance: Tolerance,
    /// The offset at which the mount-relative part of a path begins.
    store_path_start: usize,
}

impl StoreDirectory {
    /// Finds the topmost directory above `path` that has no entries in the replicated state.
    fn above(path: &str, resolution: &Resolution<'_>, asker: ReadTerms) -> Option<Self> {
        let Resolution { mount, store_path, overlay: Overlay::None, is_changing: false, known_bytes, .. } = *resolution
        else {
            return None;
        };
        let slash = (known_bytes + 1..path.len()).find(|at| path.as_bytes()[*at] == b'/')?;
        Some(Self {
            prefix: path[..=slash].to_owned(),
            mount: mount.id,
            tolerance: asker.tolerance(SyncInterval::from_ms(mount.sync_interval_ms).ok()?),
            store_path_start: path.len() - store_path.len(),
        })
    }
}

impl Reader {
    /// Answers the `stat` requests at the front of `requests`, and appends the answers to `replies`. Stops at the first
    /// request that cannot be answered from memory. Returns the number answered. The replies are for callers who
    /// [follow links](crate::callers::Links::Followed).
    pub(crate) fn answer_stats(
        &self,
        principal: &Principal,
        last: &mut LastDirectory,
        requests: &mut FrameBuffer,
        replies: &mut Vec<u8>,
        encoder: &mut Encoder,
        now_ms: u64,
    ) -> u64 {
        let user = &*principal.user;
        let asker = ReadTerms::of(principal, now_ms);
        if requests.buffered() == 0 || user.role < UserRole::Reader || self.leader.check_read_lease().is_err() {
            return 0;
        }
        let mut path = NamespacePath::root();
        let mut in_store = None::<StoreDirectory>;
        let mut loaded = String::new();
        self.leader.state(|state| {
            let mut answer = |stat: SingleStat<'_>| {
                let text = stat.path();
                if !path.try_assign(text)
                    || !self.resolver.locks.is_readable(text)
                    || self.leader.needs_folders(state, text)
                    || may_be_guarded(text)
                    || state.write_leases().over(path.as_str()).is_some()
                {
                    return None;
                }
                if self.leader.stores.has_remote()
                    && let directory = &text[..=text.rfind('/')?]
                    && directory != loaded
                {
                    self.resolver.stored.is_loaded(state, text, now_ms).then_some(())?;
                    directory.clone_into(&mut loaded);
                }
                let directory =
                    if user.is_superuser() { None } else { Some(last.enter(&self.leader, state, user, text)?) };
                if !in_store.as_ref().is_some_and(|above| text.starts_with(&above.prefix)) {
                    let resolution = state.tree().resolve(&path).ok()?;
                    in_store = StoreDirectory::above(text, &resolution, asker);
                    if in_store.is_none() {
                        match self.cached_info(state, &path, &resolution, asker) {
                            Ok(Cached::Info(info)) if info.own.link.is_none() => stat.reply(encoder, replies, info),
                            Ok(_) => return None,
                            Err(failure) if may_be_behind_link(state, text, &failure) => return None,
                            Err(failure) => stat.reply_with(encoder, replies, Err(failure)),
                        }
                        return Some(());
                    }
                }
                let &StoreDirectory { mount, tolerance, store_path_start, .. } = in_store.as_ref()?;
                let store_path = &text[store_path_start..];
                self.resolver.view.cache.read(mount, store_path, &tolerance, |found| {
                    match found_info(mount, found) {
                        Some(info) if info.own.link.is_some() => return None,
                        Some(mut info) => {
                            let inheriting = directory.filter(|directory| {
                                info.kind == EntryKind::File && directory.inherits_all(state, text)
                            });
                            match inheriting.map(|directory| &mut directory.attributes) {
                                Some(Some((own_mode, attributes))) if *own_mode == info.own.mode => {
                                    stat.reply_directly(replies, &info, attributes)
                                }
                                kept => {
                                    self.add_attributes(state, store_path, &mut info);
                                    kept.into_iter()
                                        .for_each(|kept| *kept = Some(info.own.mode).zip(StatAttributes::of(&info)));
                                    stat.reply(encoder, replies, info);
                                }
                            }
                        }
                        None => match not_found(&path) {
                            failure if may_be_behind_link(state, text, &failure) => return None,
                            failure => stat.reply_with(encoder, replies, Err(failure)),
                        },
                    }
                    Some(())
                })?
            };
            (0..STATS_PER_LOCK_MAX).map_while(|_| requests.take_stat(&mut answer)).count() as u64
        })
    }
}
