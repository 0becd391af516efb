//! One command for many new files in one directory.

use super::State;
use super::command::{Caller, Reply};
use super::files::{Phase, Progress, Write, WrittenFile};
use citius_wire::{Failure, FileKey, MountId, NamespacePath, Place, Serial, Status, WriteType};
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct CreateMany {
    pub(crate) directory: String,
    pub(crate) mount: MountId,
    pub(crate) write_type: WriteType,
    pub(crate) block_bytes: u32,
    pub(crate) overwrite: bool,
    pub(crate) lease_ms: u32,
    pub(crate) names: String,
    pub(crate) files: Vec<NewFile>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NewFile {
    pub(crate) key: FileKey,
    pub(crate) place: Place,
    pub(crate) name_bytes: u8,
}

impl CreateMany {
    fn iter(&self, first: Caller) -> impl Iterator<Item = (Caller, &str, NewFile)> {
        let mut names = self.names.as_str();
        self.files.iter().zip(first.serial.0..u64::MAX).map_while(move |(file, serial)| {
            let name;
            (name, names) = names.split_at_checked(file.name_bytes.into())?;
            Some((Caller { serial: Serial(serial), ..first }, name, *file))
        })
    }
}

impl State {
    pub(super) fn create_many(
        &mut self,
        create: &CreateMany,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let first = caller.ok_or_else(|| Failure::new(Status::InvalidArgument, "only a client can write files"))?;
        let CreateMany { mount, write_type, block_bytes, overwrite, .. } = *create;
        let directory = NamespacePath::parse(&create.directory)?;
        // Whatever is above the first file is above all of them.
        let path = directory.join(create.iter(first).next().map_or("", |(_, name, _)| name))?;
        self.check_create(block_bytes, &path)?;
        self.find_writable(&path, mount)?;

        let time_of_day_ms = self.time_of_day_ms(now_ms);
        let epoch = self.ring().epoch;
        let lease_until_ms = now_ms + u64::from(create.lease_ms);
        let mut parent = self.namespace.find(&directory);
        self.files.prefetch(create.files.iter().map(|file| file.key));
        let is_kept = |state: &Self, name: &str| {
            let kept = &state.reservations.kept;
            !kept.is_empty() && directory.join(name).is_ok_and(|path| kept.contains_key(path.as_str()))
        };
        let mut count = 0;
        for (caller, name, NewFile { key, place, .. }) in create.iter(first).take(self.sessions.count_unanswered(first))
        {
            let is_ordinary = directory.join(name).is_ok()
                && parent.is_none_or(|parent| self.namespace.child(parent, name).is_none())
                && !is_kept(self, name)
                && self.check_room(key, false).is_ok();
            if !is_ordinary {
                break;
            }
            let parent = *parent.get_or_insert_with(|| self.namespace.ensure(&directory));
            self.namespace.add_writer(parent, name, |inode| {
                let length = 0;
                let modified_ms = time_of_day_ms;
                let progress = Progress::Leased;
                self.files.insert(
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
                        account: self.entries.payer,
                        progress,
                    },
                    Write { client: caller.client, lease_until_ms, overwrite, replaces: None, phase: Phase::Writing },
                )
            });
            count += 1;
        }
        let created = create.iter(first).take(count as usize);
        let answers = created.map(|(caller, _, file)| (caller.serial, Ok(Reply::Created { file: file.key, epoch })));
        if count > 0 {
            self.sessions.record_all(first.client, answers);
        }
        self.workers.pin_ring(epoch, count.into());
        Ok(Reply::CreatedMany { count, epoch })
    }
}
