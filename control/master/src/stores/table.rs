//! The mount table: one under-store for each mount of the state, opened at start and when a mount is added.
//!
//! A mount that cannot be opened is degraded, but does not stop the master from starting. Its paths answer
//! `Unavailable` with the error of the store, the cluster's warnings name it, and a background task retries until it
//! opens. Clients retry `Unavailable`, so reads get a final error instead if the store keeps refusing the mount.
//!
//! Stores are opened without a lock and on a blocking thread: they read files, such as certificates, that may lie on a
//! server that is unreachable.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use citius_understore::{Folder, KeptAttributes, MountSpec as StoreSpec, Registry, Traffic, UnderStore, redact};
use citius_wire::units::{SECTOR_BYTES, parse_size};
use citius_wire::{
    FALLBACK_OPTION, Failure, MountId, NamePatterns, NamespacePath, ReadType, SCRATCH_SIZE_OPTION, SCRATCH_URI, Secret,
    Status,
};
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};

use super::catalog::LoggedCatalog;
use super::folder_permissions::FolderPermissions;
use super::keyring::Keyring;
use super::overlaps::{Location, Overlaps};
use super::real_acls::RealAcls;
use super::real_modes::RemoteModes;
use crate::folders::{FolderLocation, folder_of_store};
use crate::log::Log;
use crate::state::{Mount, MountSpec};
use crate::view::{Source, SyncInterval};

/// The pause between attempts to open degraded mounts.
pub(crate) const REOPEN_INTERVAL: Duration = Duration::from_secs(5);
/// How long an under-store may take to open, and to pass its check.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const HOME_ROOT: &str = Mount::HOME_ROOT;

/// Returns `home_root` if `uri` is the placeholder `HOME_ROOT`, and otherwise `uri` itself.
pub(crate) fn resolve_home_root<'a>(uri: &'a str, home_root: &'a str) -> &'a str {
    if uri == HOME_ROOT { home_root } else { uri }
}

/// The path of a `file:` URI, which may also be given without its scheme; other URIs as they are.
pub(crate) fn folder_of(uri: &str) -> &str {
    let path = citius_wire::without_file_scheme(uri);
    if path.len() > 1 { path.trim_end_matches('/') } else { path }
}

/// A mount and its under-store.
pub(crate) struct Mounted {
    pub(crate) source: Arc<Source>,
    pub(crate) read_only: bool,
    pub(crate) read_type: ReadType,
    pub(crate) may_prefetch: bool,
    /// Whether its option `attributes` is `masters`.
    pub(crate) keeps_attributes_in_masters: bool,
    pub(crate) folder_permissions: Option<Arc<FolderPermissions>>,
    pub(super) remote_modes: RemoteModes,
    pub(super) real_acls: RealAcls,
    /// The table's. It learns where the folder is when the store opens, except for the folder in the master's home,
    /// because a mount above the home would close that.
    overlaps: Arc<Overlaps>,
    /// Whether it is the default root: a folder in the master's home, which other hosts are not expected to have.
    pub(crate) is_home_root: bool,
    pub(crate) sync_interval_ms: i64,
    /// For how long workers answer reads with the last known rights, if that is set.
    pub(crate) fallback_max: Option<Duration>,
    /// The options without secrets.
    pub(crate) options_shown: Vec<(String, String)>,
    under_stores: Registry,
    /// The URI and options of the under-store.
    pub(crate) spec: StoreSpec,
    catalog: Option<Arc<LoggedCatalog>>,
    /// Changes whenever the options are set; see [`Mount::generation`].
    generation: u64,
    /// The traffic counted under earlier options of the same mount.
    previous_traffic: Option<Traffic>,
    /// The store, once it is opened but before it has passed its check. Repeated checks reuse this instance, which
    /// limits the number of calls that can hang on an unreachable folder.
    unchecked_store: OnceLock<Arc<dyn UnderStore>>,
    pub(crate) events: Mutex<EventStatus>,
}

/// An under-store that has passed its check.
pub(crate) struct OpenStore {
    pub(crate) store: Arc<dyn UnderStore>,
    pub(crate) location: Option<Location>,
}

impl OpenStore {
    pub(crate) async fn locate(store: Arc<dyn UnderStore>) -> Result<Self, Failure> {
        let Some(folder) = store.folder().and_then(|_| folder_of_store(&*store)) else {
            return Ok(Self { location: store.place().map(|place| Location::Remote(place.to_owned())), store });
        };
        let located =
            tokio::time::timeout(CHECK_TIMEOUT, crate::raft::host::unblock(move || FolderLocation::of(&folder)));
        let location = located.await.unwrap_or_else(|late| Err(late.into())).map_err(|error| {
            Failure::new(Status::Unavailable, format!("cannot find the folder {}: {error}", store.uri()))
        })?;
        Ok(Self { store, location: Some(Location::Folder(location)) })
    }
}

impl Deref for Mounted {
    type Target = Source;

    fn deref(&self) -> &Source {
        &self.source
    }
}

/// All mounts, by id.
pub(crate) struct MountTable {
    under_stores: Registry,
    home_root: String,
    keyring: Arc<Keyring>,
    /// The Raft log, in which under-stores can keep key-value records (their catalogs).
    log: Option<Log>,
    mounts: RwLock<HashMap<MountId, Arc<Mounted>>>,
    pub(super) overlaps: Arc<Overlaps>,
    /// Whether any mount has the option `permissions=folder`. Most clusters have none, and this flag saves their
    /// requests a lookup.
    has_folder_permissions: AtomicBool,
    /// Whether any mount has an under-store other than a local folder. Scratch directories do not count.
    has_remote: AtomicBool,
    has_scratch: AtomicBool,
}

/// The mount specification that the under-store crate takes.
pub fn store_spec(uri: &str, options: &[(String, Secret)], read_only: bool) -> StoreSpec {
    StoreSpec { uri: uri.to_owned(), options: store_options(options, read_only).collect(), read_only }
}

/// Returns the mount options to pass to the under-store, which leaves out most of those that Citius handles itself. A
/// writable mount passes `permissions=folder` on, because the store must then make its changes as the requesting user.
/// A worker whose release does not know that option refuses the mount.
pub(crate) fn store_options(options: &[(String, Secret)], read_only: bool) -> impl Iterator<Item = (String, Secret)> {
    let own = OwnOptions::of(options).ok();
    let acts_for_users = !read_only && own.as_ref().is_some_and(|own| own.permissions.as_deref() == Some("folder"));
    let others = options.iter().filter(|(name, _)| !is_own_option(name));
    // Workers must know the size of a scratch directory.
    let size = own.and_then(|own| Some((SCRATCH_SIZE_OPTION.to_owned(), Secret::new(own.size?))));
    others
        .cloned()
        .chain(size)
        .chain(acts_for_users.then(|| (Mount::PERMISSIONS_OPTION.to_owned(), Secret::new("folder"))))
}

/// Whether Citius handles this mount option itself. None of these is a secret.
pub(super) fn is_own_option(name: &str) -> bool {
    OwnOptions::NAMES.iter().any(|own| name.eq_ignore_ascii_case(own))
}

/// The mount options that Citius handles itself, rather than the under-store. An option that is not set is `None`.
struct OwnOptions {
    read_type: Option<ReadType>,
    may_prefetch: Option<bool>,
    permissions: Option<String>,
    attributes: Option<String>,
    size: Option<String>,
    immutable: Option<NamePatterns>,
    stale_if_error: Option<Duration>,
    fallback: Option<FallbackOption>,
}

/// The value of the option `fallback`.
#[derive(Clone, Copy)]
enum FallbackOption {
    Switch(bool),
    /// For this long after a worker has last heard of the masters.
    For(Duration),
}

impl FallbackOption {
    fn parse(text: &str) -> Result<Self, Failure> {
        let parsed = text.parse().map(Self::Switch).or_else(|_| humantime::parse_duration(text).map(Self::For));
        parsed.map_err(|_| Failure::invalid("the option fallback must be true, false or a duration, such as 1h"))
    }

    fn shown(self) -> String {
        match self {
            Self::Switch(is_on) => is_on.to_string(),
            Self::For(duration) => humantime::format_duration(duration).to_string(),
        }
    }
}

impl OwnOptions {
    const NAMES: [&str; 8] = [
        ReadType::MOUNT_OPTION,
        "prefetch",
        Mount::PERMISSIONS_OPTION,
        "attributes",
        SCRATCH_SIZE_OPTION,
        "immutable",
        "stale_if_error",
        FALLBACK_OPTION,
    ];

    /// # Errors
    /// `InvalidArgument` for an unknown value.
    fn of(options: &[(String, Secret)]) -> Result<Self, Failure> {
        let find =
            |own| options.iter().find(|(name, _)| name.eq_ignore_ascii_case(own)).map(|(_, value)| value.expose());
        let [read_type, prefetch, permissions, attributes, size, immutable, stale_if_error, fallback] =
            Self::NAMES.map(find);
        let no_boolean = |_| Failure::invalid("the option prefetch must be true or false");
        let no_duration = |_| Failure::invalid("the option stale_if_error must be a duration, such as 0s, 30m or 1d");
        if !matches!(permissions, None | Some("mount" | "folder")) {
            return Err(Failure::invalid("the option permissions must be mount or folder"));
        }
        if !matches!(attributes, None | Some("bucket" | "masters")) {
            return Err(Failure::invalid("the option attributes must be bucket or masters"));
        }
        Ok(Self {
            attributes: attributes.map(str::to_owned),
            size: size.map(str::to_owned),
            immutable: immutable.map(str::parse).transpose()?,
            stale_if_error: stale_if_error.map(humantime::parse_duration).transpose().map_err(no_duration)?,
            fallback: fallback.map(FallbackOption::parse).transpose()?,
            permissions: permissions.map(str::to_owned),
            read_type: read_type.map(str::parse).transpose().map_err(Failure::invalid)?,
            may_prefetch: prefetch.map(str::parse).transpose().map_err(no_boolean)?,
        })
    }

    fn shown(&self) -> impl Iterator<Item = (String, String)> {
        let values = [
            self.read_type.map(|read_type| read_type.name().to_owned()),
            self.may_prefetch.map(|may_prefetch| may_prefetch.to_string()),
            self.permissions.clone(),
            self.attributes.clone(),
            self.size.clone(),
            self.immutable.as_ref().map(|patterns| patterns.as_str().to_owned()),
            self.stale_if_error.map(|duration| humantime::format_duration(duration).to_string()),
            self.fallback.map(FallbackOption::shown),
        ];
        Self::NAMES.into_iter().zip(values).filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }
}

/// Opens a store and checks that it works. `previous_traffic` is that of the store it replaces, if there is one.
///
/// # Errors
/// The store's own, named error; `TimedOut` if it does not answer in time.
pub(crate) async fn open_checked(
    under_stores: Registry,
    spec: &StoreSpec,
    previous_traffic: Option<Traffic>,
) -> Result<Arc<dyn UnderStore>, Failure> {
    let store = open(under_stores, spec, previous_traffic).await?;
    check(&store, spec).await?;
    Ok(store)
}

pub(crate) async fn open(
    under_stores: Registry,
    spec: &StoreSpec,
    previous_traffic: Option<Traffic>,
) -> Result<Arc<dyn UnderStore>, Failure> {
    let opened = spec.clone();
    let opening = crate::raft::host::unblock(move || Ok(under_stores.reopen(&opened, previous_traffic.as_ref())));
    match tokio::time::timeout(CHECK_TIMEOUT, opening).await {
        Ok(Ok(opened)) => opened.map_err(|error| crate::failure::of_mount(&error)),
        Ok(Err(error)) => {
            let message = format!("{} could not be opened because of a bug in Citius: {error}", spec.redacted_uri());
            Err(Failure::new(Status::Internal, message))
        }
        Err(_) => Err(timed_out(spec, "check that the files named in its options can be read")),
    }
}

pub(crate) async fn check(store: &Arc<dyn UnderStore>, spec: &StoreSpec) -> Result<(), Failure> {
    let checked = tokio::time::timeout(CHECK_TIMEOUT, store.check()).await;
    checked.map_err(|_| timed_out(spec, "check that it runs"))?.map_err(|error| crate::failure::of_mount(&error))
}

fn timed_out(spec: &StoreSpec, advice: &str) -> Failure {
    let seconds = CHECK_TIMEOUT.as_secs();
    let message = format!("{} did not answer within {seconds} s: {advice}", spec.redacted_uri());
    Failure::new(Status::TimedOut, message)
}

impl Mounted {
    /// Creates a mount of the state, not open yet. `previous` is the same mount with its earlier options.
    ///
    /// # Errors
    /// If its sync interval or read type is invalid. Both are checked before they are logged.
    fn new(table: &MountTable, mount: &Mount, previous: Option<&Self>) -> Result<Self, Failure> {
        let under_stores = table.under_stores;
        let uri = table.uri(mount);
        let spec = store_spec(uri, &table.keyring.decrypted(&mount.options), mount.read_only);
        let own = OwnOptions::of(&mount.options.0)?;
        let is_standby = matches!(table.log, Some(Log::Standby(_)));
        let mut options_shown = under_stores.redacted_options(&spec);
        options_shown.extend(own.shown());
        let interval =
            SyncInterval::from_ms(if is_standby { mount.standby_interval_ms() } else { mount.sync_interval_ms })?;
        let name = (mount.id, mount.path.clone(), redact(uri));
        let earlier = previous.map(|previous| &*previous.source);
        let source = Source::new(name, interval, own.immutable.unwrap_or_default(), own.stale_if_error, earlier);
        Ok(Self {
            source: Arc::new(source),
            read_only: mount.read_only,
            read_type: own.read_type.unwrap_or_default(),
            may_prefetch: own.may_prefetch.unwrap_or(true),
            keeps_attributes_in_masters: own.attributes.as_deref() == Some("masters"),
            folder_permissions: mount.has_folder_permissions().then(|| FolderPermissions::new(folder_of(uri))),
            remote_modes: RemoteModes::default(),
            real_acls: RealAcls::new(folder_of(uri)),
            overlaps: Arc::clone(&table.overlaps),
            is_home_root: mount.uri == HOME_ROOT,
            sync_interval_ms: SyncInterval::chosen_ms(mount.sync_interval_ms),
            fallback_max: if let Some(FallbackOption::For(duration)) = own.fallback { Some(duration) } else { None },
            options_shown: options_shown.into_iter().collect(),
            under_stores,
            spec,
            catalog: table.log.clone().map(|log| Arc::new(LoggedCatalog { log, mount: mount.id })),
            generation: mount.generation,
            previous_traffic: previous.and_then(Self::traffic).cloned(),
            unchecked_store: OnceLock::new(),
            events: Mutex::default(),
        })
    }

    /// The attributes that its under-store keeps on its own files.
    pub(crate) fn kept_attributes(&self) -> KeptAttributes {
        self.checked().map_or(KeptAttributes::Nothing, |store| store.kept_attributes())
    }

    /// Whether Citius writes attributes to the under-store, if that is a bucket.
    pub(crate) fn stores_attributes(&self) -> bool {
        !self.read_only && !self.keeps_attributes_in_masters
    }

    /// Returns the under-store's folder if it is a local folder. Unlike `open`, this also answers while the master and
    /// the workers see different directories at its path.
    pub(crate) fn folder(&self) -> Option<Folder> {
        self.checked()?.folder()
    }

    /// The traffic with the under-store so far; `None` if it was never open.
    pub(crate) fn traffic(&self) -> Option<&Traffic> {
        self.checked().map(|store| store.traffic()).or(self.previous_traffic.as_ref())
    }

    pub(crate) fn is_writable(&self) -> bool {
        !self.read_only && self.open().is_none_or(|store| store.capabilities().writes)
    }

    /// Refuses changes if the mount is read-only or its under-store supports no writes, before anything is logged or
    /// sent.
    ///
    /// # Errors
    /// `ReadOnly`.
    pub(crate) fn check_writable(&self, path: &NamespacePath) -> Result<(), Failure> {
        let message = if self.read_only {
            format!("{path} lies in the mount at {}, which is read-only", self.path)
        } else if !self.is_writable() {
            let at = &self.path;
            let uri = &self.uri_shown;
            format!("{path} lies in the mount at {at}, whose under-store {uri} takes no writes: write to another mount")
        } else {
            return Ok(());
        };
        Err(Failure::new(Status::ReadOnly, message))
    }

    /// Tries to open the store. Returns whether it is open now.
    pub(crate) async fn try_open(&self) -> bool {
        if self.checked().is_some() {
            return !self.is_disputed();
        }
        match self.open_and_check().await {
            Ok(store) => {
                self.set_store(&store);
                true
            }
            Err(failure) => {
                self.set_open_error(failure);
                false
            }
        }
    }

    fn set_store(&self, OpenStore { store, location }: &OpenStore) {
        if let Some(location) = location.as_ref().filter(|_| !self.is_home_root) {
            self.overlaps.locate(self.id, location);
        }
        if let Some(catalog) = self.catalog.clone() {
            store.use_catalog(catalog);
        }
        self.set_open(Arc::clone(store));
    }

    /// Lets the rights of this mount count in other mounts, even if its check fails or its options are refused, as after
    /// the loss of the store key. Opening a store sends no request, and the store without options is only asked its place.
    async fn locate_unchecked(&self, opened: Option<&Arc<dyn UnderStore>>) {
        let without_options = StoreSpec { options: BTreeMap::new(), ..self.spec.clone() };
        let store = match opened {
            Some(store) => Some(Arc::clone(store)),
            None => open(self.under_stores, &without_options, None).await.ok(),
        };
        if let Some(place) = store.as_ref().and_then(|store| store.place()) {
            self.overlaps.locate(self.id, &Location::Remote(place.to_owned()));
        }
    }

    async fn open_and_check(&self) -> Result<OpenStore, Failure> {
        let store = match self.unchecked_store.get() {
            Some(store) => store,
            None => {
                let opened = open(self.under_stores, &self.spec, self.previous_traffic.clone()).await;
                self.locate_unchecked(opened.as_ref().ok()).await;
                let opened = opened?;
                self.unchecked_store.get_or_init(|| opened)
            }
        };
        // Skip the check if the store has records in the Raft log (a catalog). With those records it can locate cached
        // files even while its server is unreachable.
        if !self.catalog.as_ref().is_some_and(|catalog| catalog.has_records()) {
            check(store, &self.spec).await?;
        }
        OpenStore::locate(Arc::clone(store)).await
    }
}

impl MountTable {
    /// An empty table. `under_stores` are the kinds that can be mounted, `home_root` is the URI for [`HOME_ROOT`].
    pub(crate) fn new(under_stores: Registry, home_root: String, keyring: Arc<Keyring>, log: Option<Log>) -> Self {
        Self {
            log,
            under_stores,
            home_root,
            keyring,
            mounts: RwLock::default(),
            overlaps: Arc::default(),
            has_folder_permissions: false.into(),
            has_remote: false.into(),
            has_scratch: false.into(),
        }
    }

    pub(crate) fn has_folder_permissions(&self) -> bool {
        self.has_folder_permissions.load(Relaxed)
    }

    pub(crate) fn has_remote(&self) -> bool {
        self.has_remote.load(Relaxed)
    }

    pub(crate) fn has_scratch(&self) -> bool {
        self.has_scratch.load(Relaxed)
    }

    /// The URI of a mount's under-store.
    pub(crate) fn uri<'a>(&'a self, mount: &'a Mount) -> &'a str {
        resolve_home_root(&mount.uri, &self.home_root)
    }

    /// A mount, if it is in the table.
    pub(crate) fn get(&self, id: MountId) -> Option<Arc<Mounted>> {
        self.mounts.read().get(&id).cloned()
    }

    /// A mount that the state refers to.
    ///
    /// # Errors
    /// `Unavailable` for a moment after the state has changed and before the table is updated.
    pub(crate) fn find(&self, id: MountId) -> Result<Arc<Mounted>, Failure> {
        self.get(id).ok_or_else(|| Failure::new(Status::Unavailable, "mounts are being updated: try again"))
    }

    /// All mounts, by id.
    pub(crate) fn all(&self) -> Vec<Arc<Mounted>> {
        let mut all: Vec<_> = self.mounts.read().values().cloned().collect();
        all.sort_by_key(|mounted| mounted.id);
        all
    }

    /// Updates the table to the mounts of the state, and returns the mounts that must be opened. `opened` is the store
    /// of a mount that was opened before it was logged. A mount with new options keeps its previous store until the new
    /// one is open, so that it is never closed: see [`MountTable::replace`].
    pub(crate) fn update<'a>(
        &self,
        mounts: impl Iterator<Item = &'a Mount>,
        opened: Option<&(MountId, OpenStore)>,
    ) -> Vec<Arc<Mounted>> {
        let mut table = self.mounts.write();
        let mounts = Vec::from_iter(mounts);
        self.overlaps.set_mounts(mounts.iter().map(|mount| mount.id));
        let mut updated = HashMap::new();
        let mut unopened = Vec::new();
        for mount in mounts {
            let previous = table.remove(&mount.id);
            let mounted = match previous.as_ref().filter(|previous| previous.generation == mount.generation) {
                Some(same) => Arc::clone(same),
                None => match Mounted::new(self, mount, previous.as_deref()) {
                    Ok(mounted) => Arc::new(mounted),
                    Err(failure) => {
                        tracing::error!(mount = %mount.path, %failure, "a mount of the state cannot be used");
                        continue;
                    }
                },
            };
            if let Some((_, store)) = opened.filter(|(id, _)| *id == mount.id) {
                mounted.set_store(store);
            }
            let is_new = previous.as_ref().is_none_or(|previous| !Arc::ptr_eq(previous, &mounted));
            if is_new && mounted.checked().is_none() {
                unopened.push(Arc::clone(&mounted));
                updated.insert(mount.id, previous.unwrap_or(mounted));
            } else {
                updated.insert(mount.id, mounted);
            }
        }
        self.has_folder_permissions
            .store(updated.values().chain(&unopened).any(|mounted| mounted.folder_permissions.is_some()), Relaxed);
        let is_remote =
            |mounted: &Arc<Mounted>| !folder_of(&mounted.spec.uri).starts_with('/') && !mounted.is_scratch();
        self.has_remote.store(updated.values().any(is_remote), Relaxed);
        self.has_scratch.store(updated.values().any(|mounted| mounted.is_scratch()), Relaxed);
        *table = updated;
        unopened
    }

    /// Replaces a mount by the same mount with newer options.
    pub(crate) fn replace(&self, mounted: Arc<Mounted>) {
        if let Some(previous) =
            self.mounts.write().get_mut(&mounted.id).filter(|previous| previous.generation < mounted.generation)
        {
            *previous = mounted;
        }
    }
}

/// Refuses duplicate options, and invalid values for the options that Citius handles itself. The under-store checks the
/// other options.
fn check_options(uri: &str, options: &[(String, Secret)]) -> Result<(), Failure> {
    let own = OwnOptions::of(options)?;
    if own.fallback.is_some() && uri == SCRATCH_URI {
        return Err(Failure::invalid("a scratch directory has no store to fall back on: remove the option fallback"));
    }
    if own.permissions.as_deref() == Some("folder") && !folder_of(uri).starts_with('/') {
        let message = "permissions=folder needs a folder: write /path/to/folder";
        return Err(Failure::invalid(message));
    }
    check_size(uri, own.size.as_deref()).map_err(Failure::invalid)?;
    let mut names: Vec<&str> = options.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(duplicate) => {
            let message = format!("the option {} is given twice: remove one of them", duplicate[0]);
            Err(Failure::invalid(message))
        }
        None => Ok(()),
    }
}

/// A scratch directory needs a size, and no other mount has one.
fn check_size(uri: &str, size: Option<&str>) -> Result<(), String> {
    let is_scratch = citius_understore::with_lowercase_scheme(uri).starts_with(SCRATCH_URI);
    match size.map(parse_size) {
        None if is_scratch => Err("a scratch directory needs a size: add --size 200GiB, or the option size".to_owned()),
        Some(_) if !is_scratch => {
            Err("only a mount of scratch: has a size: limit others with `citius quota set`".to_owned())
        }
        Some(Err(reason)) => Err(format!("the size is invalid: {reason}")),
        Some(Ok(bytes)) if bytes < SECTOR_BYTES as u64 => Err("the size must be at least 4KiB".to_owned()),
        _ => Ok(()),
    }
}

/// The specification to log for a mount that a client adds.
///
/// # Errors
/// `InvalidArgument` for a duplicate option or an invalid sync interval.
pub(crate) fn mount_spec(
    uri: &str,
    options: Vec<(String, Secret)>,
    read_only: bool,
    sync_interval_ms: Option<i64>,
) -> Result<MountSpec, Failure> {
    check_options(uri, &options)?;
    let uri = citius_understore::with_lowercase_scheme(uri).into_owned();
    let sync_interval_ms = SyncInterval::logged_ms(sync_interval_ms, &uri);
    SyncInterval::from_ms(sync_interval_ms)?;
    if uri == SCRATCH_URI && (read_only || sync_interval_ms != 0) {
        return Err(Failure::invalid("a scratch directory cannot be read-only, and has no sync interval"));
    }
    Ok(MountSpec { uri, options: crate::state::MountOptions(options), read_only, sync_interval_ms })
}

/// The status of the change notifications that a mount has received from its bucket since its options were last set.
#[derive(Default)]
pub(crate) struct EventStatus {
    pub(crate) count: u64,
    /// The delay of the most recent notifications: the time from the oldest change that they reported until no client
    /// could miss that change any more.
    pub(crate) lag_ms: u64,
    pub(crate) has_receivers: bool,
    pub(crate) queue_error: Option<String>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::MountOptions;

    const ID: MountId = MountId(1);

    fn table_of(registry: Registry) -> MountTable {
        MountTable::new(registry, String::new(), Keyring::new(&citius_wire::Token([7; 32]), registry).into(), None)
    }

    fn mount(generation: u64) -> Mount {
        let path = NamespacePath::parse("/m").unwrap();
        let options = MountOptions::default();
        Mount { id: ID, path, uri: "file:///".into(), options, read_only: false, sync_interval_ms: 0, generation }
    }

    /// Setting options to the same values reopens the mount too, because a file that an option names may have changed.
    /// The previous store serves until the new one is open.
    #[tokio::test]
    async fn setting_options_reopens_a_mount_without_closing_it() {
        let registry = Registry::new(&[citius_understore::FOLDERS]);
        let table = table_of(registry);
        let update = |generation| table.update([mount(generation)].iter(), None);
        let current_store = || Arc::clone(table.get(ID).unwrap().open().unwrap());
        assert!(update(0).remove(0).try_open().await);
        let first = current_store();
        assert!(update(0).is_empty());

        let unopened = update(5).remove(0);
        assert!(Arc::ptr_eq(&current_store(), &first));
        assert!(unopened.try_open().await);
        table.replace(unopened);
        let second = current_store();
        assert!(!Arc::ptr_eq(&second, &first));

        let store = registry.open(&store_spec("file:///", &[], false)).unwrap();
        let opened = (ID, OpenStore { store, location: None });
        assert!(table.update([mount(6)].iter(), Some(&opened)).is_empty(), "it was opened before it was logged");
        assert!(Arc::ptr_eq(&current_store(), &opened.1.store));
        assert!(update(6).is_empty());
    }

    /// A folder may appear a moment after the master has started, so reads give up only after the second refusal in a
    /// row.
    #[tokio::test]
    async fn first_refusal_is_retryable_and_the_second_is_final() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("missing");
        let table = table_of(Registry::new(&[citius_understore::FOLDERS]));
        let missing = Mount { uri: format!("file://{}", folder.display()), ..mount(0) };
        let mounted = table.update([missing].iter(), None).remove(0);

        assert!(!mounted.try_open().await);
        assert!(mounted.store().is_err_and(|failure| failure.status == Status::Unavailable));
        assert!(!mounted.is_refused(), "after one refusal");
        assert!(!mounted.try_open().await);
        assert!(mounted.is_refused(), "after two refusals");

        mounted.set_open_error(Failure::new(Status::TimedOut, "the store did not answer"));
        assert!(!mounted.is_refused(), "a timeout is no refusal");
        assert!(!mounted.try_open().await);
        assert!(!mounted.is_refused(), "a timeout restarts the count");
        assert!(!mounted.try_open().await);
        assert!(mounted.is_refused());

        std::fs::create_dir(&folder).unwrap();
        assert!(mounted.try_open().await);
        assert!(!mounted.is_refused(), "after the store has opened");
    }
}
