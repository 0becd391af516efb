//! Translates the system calls of programs into the FUSE requests that Linux would send.
//!
//! As in Linux, a call that changes directory entries locks the inodes involved, a write locks its file, an open is
//! retried after `ESTALE`, and RELEASE is asynchronous. This kernel caches no names, attributes or pages.
//! It follows no symbolic link: an open or a `chmod` of one fails with `ELOOP`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use citius_mount::{
    Attempt, Close, CloseQuestion, Metadata, MetadataChange, NewNode, NodeId, OpenFlags, Opened, Write,
};
use citius_wire::Lock;
use parking_lot::Mutex;
use rustix::fs::FileType;
use rustix::io::Errno;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};

use super::Result;
use super::kernel::{Kernel, Kind};
use crate::Bug;
use crate::cluster::cluster;

/// The number of recently looked-up inodes that the simulated kernel caches while they are unused. It is small, so that
/// the simulation also exercises FUSE `FORGET` requests.
const RECENT_INODES_MAX: usize = 12;
/// The size of a read. No file of the workloads is longer.
const READ_BYTES: usize = 64 << 10;

/// The nodes that the kernel knows.
#[derive(Default)]
pub(super) struct Inodes {
    by_node: BTreeMap<u64, Weak<Inode>>,
    recent: VecDeque<Arc<Inode>>,
}

/// An inode that the kernel knows. Dropping it tells the server to forget its lookups.
struct Inode {
    kernel: &'static Kernel,
    node: NodeId,
    lookups: AtomicU64,
    /// Whether the last lookup has found a symbolic link.
    is_link: AtomicBool,
    lock: Arc<RwLock<()>>,
}

/// A name in a directory.
struct Place {
    directory: Arc<Inode>,
    name: String,
}

/// An open file descriptor, owned by a single process.
pub(super) struct Descriptor {
    inode: Arc<Inode>,
    opened: Opened,
    /// The id of the process, used as the FUSE lock owner.
    owner: u64,
    lock: Mutex<Option<Lock>>,
    /// A write that the injected bug [`Bug::EarlyUnlock`] delays until after the unlock.
    held_back: Mutex<Option<(Option<u64>, String)>>,
}

impl Inode {
    fn check_no_link(&self) -> Result<()> {
        if self.is_link.load(Ordering::Relaxed) { Err(Errno::LOOP) } else { Ok(()) }
    }

    async fn set_attributes(self: &Arc<Self>, author: Option<u64>, change: MetadataChange) -> Result<()> {
        self.check_no_link()?;
        let _locked = lock_all([self]).await;
        let node = self.node;
        let call = self.kernel.call(Kind::SetAttributes, &(node, change), move |vfs, _| async move {
            vfs.set_metadata(node, None, author, change).await.map(drop)
        });
        call.await
    }
}

impl Drop for Inode {
    fn drop(&mut self) {
        let node = self.node;
        let count = *self.lookups.get_mut();
        if count > 0 {
            drop(self.kernel.call(Kind::Forget, &node, move |vfs, _| async move {
                vfs.forget(node, count);
                Ok(())
            }));
        }
    }
}

impl Kernel {
    /// `open` without `O_CREAT`.
    pub(super) async fn open(&'static self, path: &str, flags: OpenFlags) -> Result<Descriptor> {
        self.open_twice(path, flags, false).await
    }

    /// `open` with `O_CREAT`.
    pub(super) async fn open_or_create(&'static self, path: &str, flags: OpenFlags) -> Result<Descriptor> {
        self.open_twice(path, flags, true).await
    }

    pub(super) async fn read_file(&'static self, path: &str) -> Result<String> {
        let file = self.open(path, OpenFlags::default()).await?;
        let content = file.read().await;
        file.close().await.and(content)
    }

    pub(super) async fn mkdir(&'static self, path: &str) -> Result<()> {
        let (place, _locked) = self.lock_new_name(path).await?;
        let parent = place.directory.node;
        let name = place.name.clone();
        let entry = self.call(Kind::Mkdir, &path, move |vfs, call| async move {
            Ok(vfs.mkdir(new_node(parent, &name, 0o755), call).await?.node)
        });
        self.count_lookup(entry.await?);
        Ok(())
    }

    pub(super) async fn link(&'static self, from: &str, to: &str) -> Result<()> {
        let source = self.find(from).await?;
        let (place, _locked) = self.lock_new_name(to).await?;
        let _source_locked = lock_all([&source]).await;
        let node = source.node;
        let parent = place.directory.node;
        let name = place.name.clone();
        let entry = self.call(Kind::Link, &[from, to], move |vfs, call| async move {
            Ok(vfs.link(node, (parent, &name), call).await?.node)
        });
        self.count_lookup(entry.await?);
        Ok(())
    }

    pub(super) async fn symlink(&'static self, target: String, path: &str) -> Result<()> {
        let (place, _locked) = self.lock_new_name(path).await?;
        let parent = place.directory.node;
        let name = place.name.clone();
        let entry = self.call(Kind::Symlink, &path, move |vfs, call| async move {
            Ok(vfs.symlink(new_node(parent, &name, 0o777), target.as_bytes(), call).await?.node)
        });
        self.count_lookup(entry.await?);
        Ok(())
    }

    pub(super) async fn read_link(&'static self, path: &str) -> Result<String> {
        let inode = self.find(path).await?;
        let node = inode.node;
        let read = self.call(Kind::Read, &path, move |vfs, _| async move {
            Ok(String::from_utf8_lossy(&vfs.read_link(node).await?).into_owned())
        });
        read.await
    }

    pub(super) async fn unlink(&'static self, path: &str) -> Result<()> {
        let place = self.find_place(path).await?;
        let _locked = lock_all([&place.directory]).await;
        let victim = self.look_up(&place).await?.ok_or(Errno::NOENT)?;
        let _victim_locked = lock_all([&victim]).await;
        let parent = place.directory.node;
        let name = place.name.clone();
        self.call(Kind::Unlink, &path, move |vfs, call| async move { vfs.remove((parent, &name), call).await }).await
    }

    pub(super) async fn rename(&'static self, from: &str, to: &str, overwrite: bool) -> Result<()> {
        let old = self.find_place(from).await?;
        let new = self.find_place(to).await?;
        let _locked = lock_all([&old.directory, &new.directory]).await;
        let source = self.look_up(&old).await?.ok_or(Errno::NOENT)?;
        let victim = self.look_up(&new).await?;
        if victim.is_some() && !overwrite {
            return Err(Errno::EXIST);
        }
        let _files_locked = lock_all([&source, victim.as_ref().unwrap_or(&source)]).await;
        let [old, new] = [&old, &new].map(|place| (place.directory.node, place.name.clone()));
        let rename = self.call(Kind::Rename, &[from, to], move |vfs, call| async move {
            vfs.rename((old.0, &old.1), (new.0, &new.1), overwrite, call).await
        });
        rename.await
    }

    pub(super) async fn exchange(&'static self, paths: [&str; 2]) -> Result<()> {
        let places = [self.find_place(paths[0]).await?, self.find_place(paths[1]).await?];
        let _locked = lock_all([&places[0].directory, &places[1].directory]).await;
        let one = self.look_up(&places[0]).await?.ok_or(Errno::NOENT)?;
        let other = self.look_up(&places[1]).await?.ok_or(Errno::NOENT)?;
        let _files_locked = lock_all([&one, &other]).await;
        let names = places.each_ref().map(|place| (place.directory.node, place.name.clone()));
        let exchange = self.call(Kind::Exchange, &paths, move |vfs, call| async move {
            vfs.exchange(names.each_ref().map(|(parent, name)| (*parent, name.as_str())), call).await
        });
        exchange.await
    }

    /// Simulates `stat`, with a FUSE lookup of the path.
    pub(super) async fn stat(&'static self, path: &str) -> Result<Metadata> {
        let Place { directory, name } = self.find_place(path).await?;
        let _shared = directory.lock.read().await;
        let parent = directory.node;
        let lookup = self.call(Kind::Lookup, &path, move |vfs, _| async move {
            vfs.lookup(parent, &name).await.map(|entry| (entry.node, entry.metadata))
        });
        let (node, metadata) = lookup.await?;
        self.count_lookup(node);
        Ok(metadata)
    }

    /// The `fsync` of a directory.
    pub(super) async fn sync_directory(&'static self) -> Result<()> {
        self.call(Kind::Fsync, &"a directory", |vfs, _| async move { vfs.sync_directory(NodeId::ROOT).await }).await
    }

    /// `chmod` or `utimensat`.
    pub(super) async fn set_attributes(&'static self, path: &str, change: MetadataChange) -> Result<()> {
        self.find(path).await?.set_attributes(None, change).await
    }

    async fn open_twice(&'static self, path: &str, flags: OpenFlags, may_create: bool) -> Result<Descriptor> {
        static PROCESSES: AtomicU32 = AtomicU32::new(1);
        let flags = OpenFlags { thread: PROCESSES.fetch_add(1, Ordering::Relaxed), ..flags };
        match self.open_once(path, flags, may_create).await {
            Err(Errno::STALE) => {
                self.open_once(path, OpenFlags { attempt: Attempt::AfterLookup, ..flags }, may_create).await
            }
            opened => opened,
        }
    }

    async fn open_once(&'static self, path: &str, flags: OpenFlags, may_create: bool) -> Result<Descriptor> {
        let inode = if may_create {
            let place = self.find_place(path).await?;
            let _locked = lock_all([&place.directory]).await;
            match self.look_up(&place).await? {
                Some(_) if flags.is_exclusive => return Err(Errno::EXIST),
                Some(inode) => inode,
                None => return self.create(&place, flags).await,
            }
        } else {
            self.find(path).await?
        };
        inode.check_no_link()?;
        let _locked = if flags.truncates { lock_all([&inode]).await } else { Vec::new() };
        let node = inode.node;
        let opened =
            self.call(Kind::Open, &(path, flags), move |vfs, call| async move { vfs.open(node, flags, call).await });
        Ok(Descriptor::new(inode, flags, opened.await?))
    }

    async fn create(&'static self, place: &Place, flags: OpenFlags) -> Result<Descriptor> {
        let parent = place.directory.node;
        let name = place.name.clone();
        let created = self.call(Kind::Create, &(&place.name, flags), move |vfs, call| async move {
            vfs.create(new_node(parent, &name, 0o644), flags, call).await.map(|(entry, opened)| (entry.node, opened))
        });
        let (node, opened) = created.await?;
        Ok(Descriptor::new(self.count_lookup(node), flags, opened))
    }

    async fn find(&'static self, path: &str) -> Result<Arc<Inode>> {
        self.enter(&self.find_place(path).await?).await
    }

    async fn find_place(&'static self, path: &str) -> Result<Place> {
        let mut names = path.split('/').map(str::to_owned);
        let mut place = Place { directory: self.inode(NodeId::ROOT), name: names.next().unwrap_or_default() };
        for name in names {
            place = Place { directory: self.enter(&place).await?, name };
        }
        Ok(place)
    }

    /// Locks the directory of a name that is about to be made, and fails if the name exists.
    async fn lock_new_name(&'static self, path: &str) -> Result<(Place, Vec<OwnedRwLockWriteGuard<()>>)> {
        let place = self.find_place(path).await?;
        let locked = lock_all([&place.directory]).await;
        if self.look_up(&place).await?.is_some() { Err(Errno::EXIST) } else { Ok((place, locked)) }
    }

    async fn enter(&'static self, place: &Place) -> Result<Arc<Inode>> {
        let _shared = place.directory.lock.read().await;
        self.look_up(place).await?.ok_or(Errno::NOENT)
    }

    /// Looks up a name. The caller has locked the directory.
    async fn look_up(&'static self, place: &Place) -> Result<Option<Arc<Inode>>> {
        let parent = place.directory.node;
        let name = place.name.clone();
        let lookup = self.call(Kind::Lookup, &place.name, move |vfs, _| async move {
            vfs.lookup(parent, &name).await.map(|entry| (entry.node, FileType::from_raw_mode(entry.metadata.mode)))
        });
        let (node, kind) = match lookup.await {
            Err(Errno::NOENT) => return Ok(None),
            found => found?,
        };
        let inode = self.count_lookup(node);
        inode.is_link.store(kind == FileType::Symlink, Ordering::Relaxed);
        Ok(Some(inode))
    }

    fn count_lookup(&'static self, node: NodeId) -> Arc<Inode> {
        let inode = self.inode(node);
        inode.lookups.fetch_add(1, Ordering::Relaxed);
        let recent = &mut self.inodes.lock().recent;
        recent.push_front(inode.clone());
        recent.truncate(RECENT_INODES_MAX);
        inode
    }

    fn inode(&'static self, node: NodeId) -> Arc<Inode> {
        let by_node = &mut self.inodes.lock().by_node;
        let new = || {
            Arc::new(Inode {
                kernel: self,
                node,
                lookups: AtomicU64::new(0),
                is_link: AtomicBool::new(false),
                lock: Arc::default(),
            })
        };
        let inode = by_node.get(&node.0).and_then(Weak::upgrade).unwrap_or_else(new);
        by_node.insert(node.0, Arc::downgrade(&inode));
        inode
    }
}

fn new_node(parent: NodeId, name: &str, mode: u32) -> NewNode<'_> {
    NewNode { parent, name, mode, umask: 0, uid: 0, gid: 0 }
}

/// Locks each of the inodes once, in the order of their node numbers.
async fn lock_all<const N: usize>(mut inodes: [&Arc<Inode>; N]) -> Vec<OwnedRwLockWriteGuard<()>> {
    inodes.sort_by_key(|inode| inode.node.0);
    let mut inodes = inodes.to_vec();
    inodes.dedup_by_key(|inode| inode.node);
    let mut guards = Vec::new();
    for inode in inodes {
        guards.push(inode.lock.clone().write_owned().await);
    }
    guards
}

impl Descriptor {
    fn new(inode: Arc<Inode>, flags: OpenFlags, opened: Opened) -> Descriptor {
        let owner = flags.thread.into();
        Descriptor { inode, opened, owner, lock: Mutex::default(), held_back: Mutex::default() }
    }

    /// Reads the whole file.
    pub(super) async fn read(&self) -> Result<String> {
        let Inode { kernel, node, .. } = *self.inode;
        let handle = Some(self.opened.handle);
        let read = kernel.call(Kind::Read, &node, move |vfs, _| async move {
            Ok(String::from_utf8_lossy(vfs.read(node, handle, 0, READ_BYTES).await?.as_ref()).into_owned())
        });
        read.await
    }

    /// Writes `text` at `offset`, or appends it if `offset` is `None`.
    pub(super) async fn write(&self, offset: Option<u64>, text: String) -> Result<()> {
        if cluster().has_bug(Bug::EarlyUnlock) && self.lock.lock().is_some() {
            *self.held_back.lock() = Some((offset, text));
            return Ok(());
        }
        let _locked = lock_all([&self.inode]).await;
        let Inode { kernel, node, .. } = *self.inode;
        let handle = self.opened.handle;
        let author = Some(self.owner);
        let write = kernel.call(Kind::Write, &(node, offset, text.clone()), move |vfs, call| async move {
            vfs.write(node, handle, Write { bytes: text.as_bytes(), offset, author, thread: 0, call: Some(call) }).await
        });
        write.await
    }

    pub(super) async fn truncate(&self, length: u64) -> Result<()> {
        let _locked = lock_all([&self.inode]).await;
        let Inode { kernel, node, .. } = *self.inode;
        let handle = Some(self.opened.handle);
        let author = Some(self.owner);
        let change = MetadataChange { length: Some(length), ..MetadataChange::default() };
        let truncate = kernel.call(Kind::Truncate, &(node, length), move |vfs, _| async move {
            vfs.set_metadata(node, handle, author, change).await.map(drop)
        });
        truncate.await
    }

    /// `fchmod` or `futimens`.
    pub(super) async fn set_attributes(&self, change: MetadataChange) -> Result<()> {
        self.inode.set_attributes(Some(self.owner), change).await
    }

    pub(super) async fn fsync(&self) -> Result<()> {
        let _locked = lock_all([&self.inode]).await;
        let Inode { kernel, node, .. } = *self.inode;
        let handle = self.opened.handle;
        kernel.call(Kind::Fsync, &node, move |vfs, _| async move { vfs.sync(node, handle).await }).await
    }

    /// Locks the whole file exclusively, with `flock` if `is_flock` and otherwise with `fcntl`. Fails with `EAGAIN`
    /// instead of waiting.
    pub(super) async fn try_lock(&self, is_flock: bool) -> Result<()> {
        let Inode { kernel, node, .. } = *self.inode;
        let handle = self.opened.handle;
        let lock = Lock { owner: self.owner, first: 0, last: i64::MAX as u64, pid: 1, is_exclusive: true, is_flock };
        *self.lock.lock() = Some(lock);
        kernel
            .call(Kind::Lock, &(node, lock.owner), move |vfs, _| async move { vfs.try_lock(node, handle, lock).await })
            .await
    }

    pub(super) async fn unlock(&self) -> Result<()> {
        let Inode { kernel, node, .. } = *self.inode;
        let handle = self.opened.handle;
        let Some(lock) = *self.lock.lock() else { return Ok(()) };
        kernel
            .call(Kind::Unlock, &(node, lock.owner), move |vfs, _| async move { vfs.unlock(node, handle, lock).await })
            .await?;
        *self.lock.lock() = None;
        let Some((offset, text)) = self.held_back.lock().take() else { return Ok(()) };
        super::pause().await;
        self.write(offset, text).await?;
        self.fsync().await
    }

    pub(super) async fn close(self) -> Result<()> {
        if self.held_back.lock().is_some() {
            let _ = self.unlock().await;
        }
        let Inode { kernel, node, .. } = *self.inode;
        let Opened { handle, needs_flush, .. } = self.opened;
        let owner = self.owner;
        let flushed = if needs_flush {
            let flush = kernel.call(Kind::Flush, &node, move |vfs, _| async move {
                // The real server checks in `/proc` whether the process that opened the file is closing its last
                // descriptor for it. Simulated programs never duplicate descriptors, so the answer is always yes.
                let is_opener =
                    vfs.question_of_close(node, handle, owner) == Some(CloseQuestion::IsLastOfOpener(owner as u32));
                vfs.flush(node, handle, owner, if is_opener { Close::Last } else { Close::InPassing }).await
            });
            flush.await
        } else {
            Ok(())
        };
        let flock_owner = self.lock.lock().filter(|lock| lock.is_flock).map(|lock| lock.owner);
        drop(kernel.call(Kind::Release, &node, move |vfs, call| async move {
            vfs.release(node, handle, flock_owner, call).await
        }));
        if cluster().has_bug(Bug::CloseWithoutBytes) { Ok(()) } else { flushed }
    }
}
