//! The fixtures that a test case acts on. Each is created when its placeholder is first used, and belongs to the user
//! `ada` and the group `ml`.

use super::model::Modes;
use crate::support::poll;
use crate::users::{Team, mode, write};
use citius_client::raw::wire::{ObjectChange, UploadId, UploadName};
use citius_client::{Client, Config, JobKind, JobSpec, LineageSpec, Ttl, TtlAction, User, UserRole, wait};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

pub(super) const TTL: Ttl = Ttl { duration_ms: 3_600_000, action: TtlAction::Free };

pub(super) struct Scene<'a> {
    team: &'a Team,
    modes: Modes,
    owner: OnceLock<Client>,
    made: Mutex<HashMap<String, Arc<OnceLock<String>>>>,
    original: OnceLock<String>,
}

impl<'a> Scene<'a> {
    pub(super) fn new(team: &'a Team, modes: Modes) -> Self {
        Self { team, modes, owner: OnceLock::new(), made: Mutex::default(), original: OnceLock::new() }
    }

    /// Replaces each `{placeholder}`.
    pub(super) fn fill(&self, text: &str) -> String {
        let names = text.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
        let names = names.filter(|name| !name.is_empty() && name.chars().all(char::is_lowercase));
        names.fold(text.to_owned(), |text, name| text.replace(&format!("{{{name}}}"), &self.get(name)))
    }

    pub(super) fn get(&self, placeholder: &str) -> String {
        let cell = Arc::clone(self.made.lock().unwrap().entry(placeholder.to_owned()).or_default());
        cell.get_or_init(|| self.make(placeholder).unwrap()).clone()
    }

    /// Whether the entries of the test directory still have their original names, versions and attributes.
    pub(super) fn is_intact(&self) -> bool {
        self.original.get().is_none_or(|original| *original == self.listing())
    }

    pub(super) fn owner(&self) -> &Client {
        let config = Config { acts_for: Some("ada".into()), ..Config::without_leases() };
        self.owner.get_or_init(|| self.team.local.client_with(config))
    }

    pub(super) fn upload(&self) -> UploadName {
        UploadName { path: self.get("new"), id: UploadId::from_hex(&self.get("upload")).unwrap() }
    }

    fn make(&self, placeholder: &str) -> Result<String, citius_client::Error> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let admin = &self.team.admin;
        let file = || self.get("file");
        Ok(match placeholder {
            // A name that is not in use yet.
            "name" => format!("name-{}", NUMBER.fetch_add(1, Ordering::Relaxed)),
            // A top-level directory, which is also an S3 bucket.
            "dir" => {
                let dir = self.fill("/{name}");
                let file = self.fill("/{name}/file");
                self.owner().mkdir(&dir, false)?;
                match self.modes.file {
                    Some(bits) => {
                        write(self.owner(), &file).and_then(|()| self.owner().set_attributes(&file, mode(bits)))?
                    }
                    None => write(admin, &file)?,
                }
                self.owner().set_attributes(&dir, mode(self.modes.dir))?;
                self.original.set(self.listing()).unwrap();
                dir
            }
            "file" => self.fill("{dir}/file"),
            "new" => self.fill("{dir}/new"),
            "pinned" => admin.pin(&file()).map(|()| file())?,
            "expiring" => admin.set_ttl(&file(), Some(TTL)).map(|()| file())?,
            "limited" => admin.set_quota(&self.get("dir"), Some(1 << 30)).map(|()| self.get("dir"))?,
            // An empty folder on this machine.
            "folder" => {
                tempfile::tempdir_in(self.team.local.home.parent().unwrap()).unwrap().keep().display().to_string()
            }
            "mount" => admin.mount_add(&self.fill("/{name}-mount"), &self.get("folder"), Default::default())?.path,
            "user" => admin.add_user(User::new(&self.get("name"), UserRole::Reader)).map(|()| self.get("name"))?,
            "token" => self.team.token("ada").id().unwrap().to_string(),
            "master" => admin.masters()?.remove(0).address,
            "worker" => admin.workers()?.remove(0).member.data_address,
            "job" => self.owner().submit_job(JobSpec::new(JobKind::Load, vec![file()]))?.to_string(),
            // A lineage record (a registered command with its inputs and outputs) whose command has failed.
            "record" => {
                let id = self.owner().lineage_submit(&lineage(self.fill("/data/{name}")))?.id;
                poll("the run ends", || admin.lineage(id).unwrap().failure.ok_or(String::new()));
                id.to_string()
            }
            // A multipart upload to the path `{new}`.
            "upload" => {
                let id = UploadId(u128::from(NUMBER.fetch_add(1, Ordering::Relaxed)).to_be_bytes());
                let begin = ObjectChange::BeginUpload(UploadName { path: self.get("new"), id }, Default::default());
                wait(self.owner().as_async().change_objects(begin))?.map(|()| id.to_string())?
            }
            _ => panic!("{{{placeholder}}} is no placeholder"),
        })
    }

    fn listing(&self) -> String {
        format!("{:?}", Vec::from_iter(self.owner().list(&self.fill("/{name}")).unwrap()))
    }
}

pub(super) fn lineage(output: String) -> LineageSpec {
    LineageSpec { command: vec!["false".into()], outputs: vec![output], ..LineageSpec::default() }
}
