//! Limits how much of each table in the replicated state one user may fill.

use super::command::{Change, Command};
use super::entries::{ALL_EXTENDED_BYTES_MAX, ATTRIBUTED_PATHS_MAX};
use super::jobs::ALL_PATH_BYTES_MAX;
use super::locks::LOCKED_FILES_MAX;
use super::users::AccessChange;
use super::{
    INODES_MAX, INTENTS_MAX, JOBS_ACTIVE_MAX, LINEAGE_RECORDS_MAX, SHARES_FORMAT, State, TTLS_MAX, WRITES_MAX, objects,
};
use citius_wire::{Account, CACHE_RULES_MAX, ClientId, Failure, SharedLimit, UPLOAD_FILE_PREFIX, UploadId, Usage};
use std::borrow::Cow;

const WRITES_PER_WORKER_MAX: usize = 16 << 10;
const UPLOADS_MAX: usize = 16 << 10;

impl State {
    pub(crate) fn usage(&self, limit: SharedLimit) -> Option<(u64, Cow<'_, Usage>)> {
        fn count<'a>(accounts: impl Iterator<Item = Account>) -> Cow<'a, Usage> {
            Cow::Owned(accounts.map(|account| (account, 1)).collect())
        }
        let charged = &self.entries.indexes().usage;
        let files = self.files.usage();
        let jobs = self.active_jobs().map(|job| (account_of(self.job_owner(job.id)), job.path_bytes));
        let (size, usage) = match limit {
            SharedLimit::MustCacheBytes => {
                let memory_bytes = self.workers().filter(|worker| worker.live).map(|worker| worker.memory_bytes);
                return Some((memory_bytes.sum(), Cow::Borrowed(&files.must_cache_bytes)));
            }
            SharedLimit::UnpersistedFiles => (INODES_MAX, Cow::Borrowed(&files.all)),
            SharedLimit::Writes => {
                (WRITES_MAX.min(WRITES_PER_WORKER_MAX * self.ring().members.len().max(1)), Cow::Borrowed(&files.writes))
            }
            SharedLimit::NameChanges => (
                INTENTS_MAX,
                count(
                    self.intents()
                        .map(|intent| intent.caller.map_or(Account::CLUSTER, |caller| caller.client.account())),
                ),
            ),
            SharedLimit::Attributes => (ATTRIBUTED_PATHS_MAX, Cow::Borrowed(&charged.attributes)),
            SharedLimit::XattrBytes => (ALL_EXTENDED_BYTES_MAX, Cow::Borrowed(&charged.extended_bytes)),
            SharedLimit::MetadataBytes => {
                let mut usage: Usage = charged
                    .property_bytes
                    .users()
                    .chain(self.objects.charges.values().map(|charge| (charge.account, charge.bytes)))
                    .collect();
                usage.add(Account::CLUSTER, (self.object_bytes() as u64).saturating_sub(usage.total()));
                (objects::BYTES_MAX, Cow::Owned(usage))
            }
            SharedLimit::Uploads => (
                UPLOADS_MAX,
                count(self.objects.charges.values().filter(|charge| charge.is_open).map(|charge| charge.account)),
            ),
            SharedLimit::Pins => {
                (CACHE_RULES_MAX, count(self.entries.indexes().rules.values().map(|rule| rule.account)))
            }
            SharedLimit::Ttls => (TTLS_MAX, Cow::Borrowed(&charged.ttls)),
            SharedLimit::Locks => (LOCKED_FILES_MAX, count(self.locks.0.keys().map(|(holder, _)| holder.account()))),
            SharedLimit::Jobs => (JOBS_ACTIVE_MAX, count(jobs.map(|(account, _)| account))),
            SharedLimit::JobPathBytes => (ALL_PATH_BYTES_MAX, Cow::Owned(jobs.collect())),
            SharedLimit::LineageRecords => {
                let in_use = self.lineage.by_id.iter().filter(|(_, record)| !record.is_idle());
                (LINEAGE_RECORDS_MAX, count(in_use.map(|(id, _)| account_of(self.lineage_owner(*id)))))
            }
            _ => return None,
        };
        Some((size as u64, usage))
    }

    pub(crate) fn payer_of_file(&self, path: &str, client: ClientId) -> Account {
        let of_upload = || {
            let (id, _) = path.rsplit_once('/')?.1.strip_prefix(UPLOAD_FILE_PREFIX)?.split_once('-')?;
            Some(self.objects.charges.get(&UploadId::from_hex(id)?.0)?.account)
        };
        match client.account() {
            Account::CLUSTER => of_upload().unwrap_or_default(),
            account => account,
        }
    }

    pub(crate) fn check_share_of(&self, account: Account, limit: SharedLimit, more: usize) -> Result<(), Failure> {
        let Some(user) = self.user_of(account).filter(|user| more > 0 && !user.is_superuser()) else { return Ok(()) };
        let (size, usage) = self.usage(limit).expect("the state counts this limit");
        usage.share(limit, size, account).check(user, more as u64)
    }

    pub(super) fn check_share(&self, limit: SharedLimit, more: usize) -> Result<(), Failure> {
        self.check_share_of(self.entries.payer, limit, more)
    }

    pub(super) fn paid_by<T>(&mut self, account: Account, change: impl FnOnce(&mut Self) -> T) -> T {
        // With an older log format no user is charged, because masters of an earlier release do not enforce per-user
        // limits, and all masters must reach the same state.
        let payer = if self.log_format >= SHARES_FORMAT { account } else { Account::CLUSTER };
        let outer = core::mem::replace(&mut self.entries.payer, payer);
        let result = change(self);
        self.entries.payer = outer;
        result
    }

    pub(super) fn payer_of(&self, Command { caller, change }: &Command) -> Account {
        let client = caller.map_or(ClientId([0; 16]), |caller| caller.client);
        match change {
            _ if !self.has_added_users() => Account::CLUSTER,
            _ if let Some(create) = change.as_create() => self.payer_of_file(&create.path, client),
            Change::PublishIntent { file, .. } | Change::PublishDone { file, .. } => {
                self.file(*file).map_or(Account::CLUSTER, |file| file.account)
            }
            Change::Access(change) => match &**change {
                AccessChange::ClaimName(.., claimed) | AccessChange::ClaimParent(.., claimed) => {
                    account_of(claimed.owner.as_deref())
                }
                AccessChange::SetTtlOwner(.., owner) => account_of(owner.as_deref()),
                AccessChange::KeepPermissions { payer, .. } => *payer,
                _ => client.account(),
            },
            _ => client.account(),
        }
    }
}

pub(crate) fn account_of(owner: Option<&str>) -> Account {
    owner.map_or(Account::CLUSTER, Account::of)
}
