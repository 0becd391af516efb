//! The master of the test server: namespace, capabilities and rings.

use super::*;
use citius_wire::{AccessOperation, AccessOutcome, Acl, Permissions};

impl State {
    pub(super) fn new_key(&self) -> FileKey {
        let number = self.keys.fetch_add(1, Ordering::Relaxed);
        FileKey::of_version(MountId(9), "key", &number.to_le_bytes())
    }

    pub(super) fn ring(&self) -> Ring {
        self.rings.lock().unwrap().last().unwrap().clone()
    }

    pub(super) fn ring_of(&self, epoch: Epoch) -> Result<Ring, Failure> {
        if epoch == Epoch(0) {
            return Ok(self.ring());
        }
        let rings = self.rings.lock().unwrap();
        let ring = rings.iter().find(|ring| ring.epoch == epoch).cloned();
        ring.ok_or_else(|| Failure::new(Status::NotFound, "no such epoch"))
    }

    pub(super) fn read_metadata(&self, operation: &Operation) -> Result<Outcome, Failure> {
        let find = |path: &String| {
            let files = self.files.lock().unwrap();
            files.get(path).cloned().ok_or_else(|| Failure::new(Status::NotFound, format!("{path} does not exist")))
        };
        match operation {
            Operation::Stat { path } if path == "/" => Ok(Outcome::Info(FileInfo {
                path: path.clone(),
                kind: EntryKind::Directory,
                length: 0,
                modified_ms: 0,
                version: FileKey([0; 16]),
                persistence: Persistence::Persisted,
                block_bytes: 0,
                mount: MountId(1),
                is_mount: true,
                attributes: None,
                has_acl: false,
                etag: None,
                own: Default::default(),
            })),
            Operation::Stat { path } => Ok(Outcome::Info(info(path, &find(path)?))),
            Operation::Ring { epoch } => Ok(Outcome::Ring(Box::new(self.ring_of(*epoch)?))),
            Operation::WaitReason { .. }
            | Operation::OpenIfCached(_)
            | Operation::Within(_)
            | Operation::CheckRead(_) => Ok(Outcome::Done),
            Operation::Lease { .. } => Ok(Outcome::Lease(None)),
            Operation::MountList => Ok(Outcome::Mounts(Vec::new())),
            Operation::Open { path, .. } => {
                let stored = find(path)?;
                let is_persisted = stored.persistence == Persistence::Persisted;
                if stored.persistence == Persistence::Lost {
                    return Err(Failure::new(Status::DataLost, "its only copies are gone"));
                }
                let epoch = if is_persisted { self.ring().epoch } else { stored.epoch };
                let origin = if is_persisted {
                    Origin::UnderStore { token: vec![1], is_checked: true }
                } else {
                    Origin::Memory { epoch }
                };
                let claims = self.claims(path, &stored, origin, Access::Read);
                Ok(Outcome::Opened(Box::new(Opened {
                    may_prefetch: false,
                    is_read_only: false,
                    may_be_outdated: false,
                    is_in_bucket: false,
                    properties: Vec::new(),
                    info: info(path, &stored),
                    place: stored.place,
                    epoch,
                    expires_ms: claims.expires_ms,
                    read_type: citius_wire::ReadType::Cache,
                    capability: claims.sign(&KEY).into(),
                    hold: None,
                })))
            }
            Operation::OpenMoved(_) => Err(Failure::new(Status::NotFound, "nothing is renamed")),
            Operation::PersistedKey { .. } => Err(Failure::new(Status::NotFound, "no file changes its key")),
            Operation::Access(access) if matches!(**access, AccessOperation::Permissions(_)) => {
                let public = Permissions { access: Acl::of_mode(0o644), ..Permissions::closed() };
                Ok(Outcome::Access(Box::new(AccessOutcome::Permissions(public))))
            }
            other => panic!("unexpected {other:?}"),
        }
    }

    pub(super) fn claims(&self, path: &str, stored: &Stored, origin: Origin, access: Access) -> Claims {
        Claims {
            file: stored.key,
            place: stored.place,
            mount: MountId(1),
            path: path.to_owned(),
            origin,
            length: stored.bytes.len() as u64,
            block_bytes: stored.block_bytes,
            access,
            user: "test".into(),
            expires_ms: now_ms() + self.capability_ms.load(Ordering::Relaxed),
        }
    }

    pub(super) fn mutate(&self, operation: &Operation) -> Result<Outcome, Failure> {
        match operation {
            Operation::Create { path, overwrite, write_type, block_bytes, .. } => {
                if !overwrite && self.files.lock().unwrap().contains_key(path) {
                    return Err(Failure::new(Status::AlreadyExists, format!("{path} exists")));
                }
                let file = self.new_key();
                let block_bytes = if *block_bytes == 0 { units::BLOCK_BYTES_DEFAULT } else { *block_bytes };
                let place = Place::of_path(MountId(1), path);
                let epoch = self.ring().epoch;
                let stored = Stored {
                    key: file,
                    bytes: Arc::default(),
                    block_bytes,
                    place,
                    persistence: Persistence::MemoryOnly,
                    epoch,
                };
                let claims =
                    self.claims(path, &stored, Origin::Writer { write_type: *write_type, epoch }, Access::Write);
                let writing =
                    PendingFile { path: path.clone(), block_bytes, write_type: *write_type, ..PendingFile::default() };
                self.writing.lock().unwrap().insert(file, writing);
                Ok(Outcome::Created(Box::new(Created {
                    copies_within: None,
                    is_tentative: false,
                    part_bytes: 0,
                    is_upload_overdue: false,
                    file,
                    place,
                    epoch,
                    block_bytes,
                    write_type: *write_type,
                    capability: claims.sign(&KEY).into(),
                    lease_ms: self.lease_ms.load(Ordering::Relaxed) as u32,
                    is_new_file: false,
                    metadata: None,
                })))
            }
            Operation::Complete { file, length, .. } => {
                let mut writing = self.writing.lock().unwrap();
                let written = writing.get_mut(file).unwrap();
                assert_eq!(written.write_type, WriteType::MustCache);
                let (path, bytes, block_bytes) = assemble(written, *length);
                let place = Place::of_path(MountId(1), &path);
                let stored = Stored {
                    key: *file,
                    bytes: Arc::new(bytes),
                    block_bytes,
                    place,
                    persistence: Persistence::MemoryOnly,
                    epoch: self.ring().epoch,
                };
                self.files.lock().unwrap().insert(path, stored);
                Ok(Outcome::Done)
            }
            Operation::Poll(poll) => {
                for (_, activity) in poll.report.activity.iter().flat_map(|report| &report.directories) {
                    self.reported_bytes.fetch_add(activity.read_bytes, Ordering::Relaxed);
                }
                self.reported_requests
                    .fetch_add(poll.report.traffic.as_ref().map_or(0, |traffic| traffic.requests), Ordering::Relaxed);
                let standing = |claim: &citius_wire::Claim| match claim {
                    citius_wire::Claim::Write(file) => match self.mutate(&Operation::PersistedKey { file: *file }) {
                        Err(failure) if failure.status != Status::FileBusy => citius_wire::Standing::Ended(failure),
                        _ => citius_wire::Standing::Held,
                    },
                    other => panic!("unexpected {other:?}"),
                };
                let standings = poll.claims.iter().map(standing).collect();
                Ok(Outcome::Polled(Box::new(citius_wire::Polled { recalls: None, standings })))
            }
            Operation::PersistedKey { file } | Operation::Abort { file } => {
                let mut writing = self.writing.lock().unwrap();
                let file = writing.get_mut(file).ok_or_else(|| Failure::new(Status::NotFound, "no such write"))?;
                if file.is_aborted {
                    return Err(Failure::new(Status::Aborted, "the file was deleted while it was written"));
                }
                file.is_aborted = matches!(operation, Operation::Abort { .. });
                if file.is_aborted { Ok(Outcome::Done) } else { Err(Failure::new(Status::FileBusy, "being written")) }
            }
            Operation::Delete { path, .. } => {
                for file in self.writing.lock().unwrap().values_mut().filter(|file| file.path == *path) {
                    file.is_aborted = true;
                }
                self.files.lock().unwrap().remove(path);
                Ok(Outcome::Done)
            }
            Operation::Rename { from, to, .. } => {
                let mut files = self.files.lock().unwrap();
                let missing = || Failure::new(Status::NotFound, format!("{from} does not exist"));
                let stored = files.remove(from).ok_or_else(missing)?;
                files.insert(to.clone(), stored);
                Ok(Outcome::Done)
            }
            Operation::Mkdir { path, .. }
                if path.ends_with("busy")
                    && self.busy.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() =>
            {
                Err(Failure::new(Status::Busy, "not now"))
            }
            Operation::Mkdir { .. } | Operation::MountRemove { .. } => Ok(Outcome::Done),
            other => panic!("unexpected {other:?}"),
        }
    }
}

pub(super) fn assemble(file: &PendingFile, length: u64) -> (String, Vec<u8>, u32) {
    assert_eq!(file.sealed.keys().copied().collect::<Vec<_>>(), (0..file.sealed.len() as u32).collect::<Vec<_>>());
    let bytes: Vec<u8> = file.blocks.values().flatten().copied().collect();
    assert_eq!(bytes.len() as u64, length);
    (file.path.clone(), bytes, file.block_bytes)
}

pub(super) fn info(path: &str, stored: &Stored) -> FileInfo {
    FileInfo {
        path: path.to_owned(),
        kind: EntryKind::File,
        length: stored.bytes.len() as u64,
        modified_ms: 1,
        version: stored.key,
        persistence: stored.persistence,
        block_bytes: stored.block_bytes,
        mount: MountId(1),
        is_mount: false,
        attributes: None,
        has_acl: false,
        etag: None,
        own: Default::default(),
    }
}

pub(super) fn now_ms() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as u64
}
