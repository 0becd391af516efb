//! The operations on users, tokens and ACLs.

use citius_oidc::Subject;
use citius_wire::{
    ADMIN_USER, AccessOperation, AccessOutcome, Account, Acl, AclChange, AclEdit, AclEntry, AclTag, CLIENT_USER,
    EntryKind, Failure, NamespacePath, Outcome, Permissions, Role, Secret, SharedLimit, SignedIn, Status, TokenId,
    TokenInfo, Ttl, TtlAction, User, UserRole,
};

use super::Access;
use crate::callers::Principal;
use crate::namespace::resolve::{PathEntry, not_found};
use crate::state::{AccessChange, Change, Credential, Mount, RealMode, State};
use crate::view::{AgeLimit, Likely};

/// The most users, and the most tokens, in one page of a listing. A page fits into one RPC frame even with the longest
/// names.
const PAGE_USERS_MAX: usize = 64;
const PAGE_TOKENS_MAX: usize = 512;

impl Principal {
    fn can_see(&self, token: &TokenInfo) -> bool {
        self.user.role == UserRole::Administrator || token.user == self.user.name
    }
}

impl Access {
    pub(crate) async fn read_access(
        &self,
        principal: &Principal,
        operation: &AccessOperation,
    ) -> Result<Outcome, Failure> {
        let now_ms = self.leader.now_ms();
        let outcome = match operation {
            AccessOperation::WhoAmI => AccessOutcome::Users(vec![User::clone(&principal.user)]),
            AccessOperation::Users(after) => {
                AccessOutcome::Users(self.leader.state(|state| state.users().after(after, PAGE_USERS_MAX)))
            }
            AccessOperation::Tokens(after) => AccessOutcome::Tokens(self.leader.state(|state| {
                let shown = |token: &TokenInfo| TokenInfo {
                    expires_ms: token.expires_ms.map(|time_ms| state.time_of_day_ms(time_ms)),
                    ..token.clone()
                };
                let tokens = state.users().tokens_after(*after, now_ms).filter(|token| principal.can_see(token));
                tokens.take(PAGE_TOKENS_MAX).map(shown).collect()
            })),
            AccessOperation::Permissions(path) => {
                let path = NamespacePath::parse(path)?;
                match self.resolver.resolve(&path).await?.entry {
                    PathEntry::Missing => return Err(not_found(&path)),
                    entry => {
                        let mut shown = self.shown_permissions(&path, &entry)?;
                        // Copies and moves start from this answer, and would otherwise be more open than their source.
                        if let Some(real) = Box::pin(self.resolver.real_acl(&path)).await? {
                            shown.access =
                                with_real_entries(shown.access.clone(), &shown.access, &real, &AclEdit::default());
                        }
                        AccessOutcome::Permissions(shown)
                    }
                }
            }
            AccessOperation::CheckNames(path, names) => {
                let path = NamespacePath::parse(path)?;
                return self.leader.state(|state| check_names(state, &path, names)).map(|()| Outcome::Done);
            }
            _ => unreachable!("the batch executes changes elsewhere"),
        };
        Ok(Outcome::Access(Box::new(outcome)))
    }

    pub(crate) async fn prepare_access(
        &self,
        principal: &Principal,
        operation: &AccessOperation,
    ) -> Result<Change, Failure> {
        let change = match operation.clone() {
            AccessOperation::AddUser(user) => AccessChange::AddUser(user),
            AccessOperation::SetUser(user) => AccessChange::SetUser(user),
            AccessOperation::RemoveUser(name) => AccessChange::RemoveUser(name),
            AccessOperation::IssueToken { user, note, lifetime_ms } => {
                AccessChange::IssueToken(self.new_token(user, note, lifetime_ms)?)
            }
            AccessOperation::RevokeToken(id) => {
                let is_allowed =
                    |token: &TokenInfo| principal.peer.role == Role::Administrator || principal.can_see(token);
                if !self
                    .leader
                    .state(|state| state.users().listed_token(id, self.leader.now_ms()).is_some_and(is_allowed))
                {
                    let message = format!("there is no token {id}: see `citius token ls`");
                    return Err(Failure::new(Status::NotFound, message));
                }
                AccessChange::RevokeToken(id)
            }
            AccessOperation::ChangeAcl(path, change) => {
                self.prepare_acl(&NamespacePath::parse(&path)?, &change).await?
            }
            _ => unreachable!("the batch executes reads elsewhere"),
        };
        Ok(change.into())
    }

    fn new_token(&self, user: String, note: String, lifetime_ms: Option<u64>) -> Result<TokenInfo, Failure> {
        let id = TokenId(crate::stores::keyring::random()?);
        // The lifetime is capped at about 2,000 years, so that the expiry can still be shown as a date.
        let expires_ms = lifetime_ms.map(|lifetime_ms| self.leader.now_ms() + lifetime_ms.min(1 << 46));
        Ok(TokenInfo { id, user, note, expires_ms })
    }

    /// Applies an identity provider's claims at sign-in: adds the user or replaces the user's groups, if that is
    /// enabled for this provider. Returns the user if anything has changed.
    pub(crate) async fn follow_provider(&self, subject: &Subject) -> Result<Option<User>, Failure> {
        let known = self.leader.state(|state| state.users().get(&subject.user).cloned());
        let mut user = match (&known, subject.role_if_new) {
            (Some(known), _) if !is_built_in(&known.name) => User::clone(known),
            (None, Some(role)) => User::new(&subject.user, role),
            _ => return Ok(None),
        };
        subject.groups.iter().for_each(|groups| user.set_groups(groups));
        let change = match known {
            Some(known) if *known == user => return Ok(None),
            Some(_) => AccessChange::SetUser(user.clone()),
            None => AccessChange::AddUser(user.clone()),
        };
        match self.leader.propose(None, change.into()).await {
            // A concurrent sign-in has added the user, which is common when the tasks of a job start together.
            Err(failure) if failure.status == Status::AlreadyExists => Ok(None),
            logged => logged.map(|_| Some(user)),
        }
    }

    /// Returns a token for a user whose identity is already verified. `note` describes the credential that was
    /// presented. A token for the same credential is reused while more than half of `lifetime_ms` is left, so most
    /// sign-ins need no Raft write.
    pub(crate) async fn sign_in(&self, user: &str, note: &str, lifetime_ms: u64) -> Result<SignedIn, Failure> {
        self.leader.check_read_lease()?;
        let Some(known) = self.leader.state(|state| state.users().get(user).cloned()).filter(|_| !is_built_in(user))
        else {
            let message = format!("{user:?} cannot sign in: only the users of `citius user add` can");
            return Err(Failure::new(Status::Unauthenticated, message));
        };
        if self.leader.state(|state| state.users().is_suspended(&Credential::SignIn(user.to_owned()))) {
            let message =
                format!("{user:?} cannot sign in until an administrator runs `citius masters finish-recovery`");
            return Err(Failure::new(Status::Unauthenticated, message));
        }
        let now_ms = self.leader.now_ms();
        let left_ms = |token: &TokenInfo| token.expires_ms.map_or(0, |end_ms| end_ms - now_ms);
        let is_shared =
            |token: &&TokenInfo| token.user == user && token.note == note && left_ms(token) > lifetime_ms / 2;
        let token = match self.leader.state(|state| state.users().tokens_after(None, now_ms).find(is_shared).cloned()) {
            Some(token) => token,
            None => {
                let (size, usage) = self.leader.state(|state| state.users().token_usage(now_ms));
                usage.share(SharedLimit::Tokens, size, Account::of(user)).check(&known, 1)?;
                let token = self.new_token(user.to_owned(), note.to_owned(), Some(lifetime_ms))?;
                self.leader.propose(None, AccessChange::IssueToken(token.clone()).into()).await?;
                token
            }
        };
        let digits = self.leader.config.token.for_user(token.id).to_hex();
        Ok(SignedIn { token: digits.into(), lifetime_ms: left_ms(&token), masters: String::new() })
    }

    async fn prepare_acl(&self, path: &NamespacePath, change: &AclChange) -> Result<AccessChange, Failure> {
        let resolved = self.resolver.resolve_existing_or_written(path, AgeLimit::Zero, Likely::File).await?;
        let is_directory = matches!(resolved.entry, PathEntry::Directory { .. });
        if !is_directory && !change.default.set.is_empty() {
            return Err(Failure::new(
                Status::NotADirectory,
                format!("{path} is a file: only directories have a default ACL"),
            ));
        }
        let shown = self.shown_permissions(path, &resolved.entry)?;
        let mut permissions = shown.clone().change(change)?;
        // A file that has not got the earlier edits would bring back the entries that they removed.
        if resolved.entry.own().is_some()
            && !resolved.mounted.read_only
            && let Some(real) = resolved.mounted.real_permissions(resolved.store_path(path)).await?
        {
            permissions.access = with_real_entries(permissions.access, &shown.access, &real.access, &change.access);
            permissions.default =
                with_real_entries(permissions.default, &shown.default, &real.default, &change.default);
        }
        Ok(AccessChange::SetPermissions(path.to_string(), resolved.mounted.id, permissions))
    }

    /// Returns the permissions of a path with the mode that `stat` shows. Every edit starts from them, and its result
    /// is written to the file in a folder, so any other mode would change rights that nobody asked to change.
    fn shown_permissions(&self, path: &NamespacePath, entry: &PathEntry) -> Result<Permissions, Failure> {
        let mounted = self.leader.find_mount(path)?;
        let kind = if matches!(entry, PathEntry::Directory { .. }) { EntryKind::Directory } else { EntryKind::File };
        // The entry of a mount point or of a pending path may lack the mode that the store has.
        let real = match mounted.local_mode(mounted.relative(path)) {
            Some(RealMode::Of(real_kind, mode)) if real_kind == kind => Some(mode),
            _ => entry.own().and_then(|own| own.mode),
        };
        self.leader.rights(|rights| rights.permissions_with(path, kind, real))
    }

    /// Builds the reply that gives a newly issued token to the caller.
    pub(crate) fn issued_token(&self, id: TokenId) -> Outcome {
        Outcome::Access(Box::new(AccessOutcome::Issued(Secret::from(self.leader.config.token.for_user(id).to_hex()))))
    }

    /// Records in the Raft log which user is setting a TTL that deletes its path. On expiry, the delete runs with that
    /// user's rights. Does nothing for other TTLs.
    pub(crate) async fn log_ttl_owner(
        &self,
        principal: &Principal,
        path: &NamespacePath,
        ttl: Ttl,
    ) -> Result<(), Failure> {
        let owner = principal.restricted_name();
        let change = self.leader.state(|state| {
            let mount = state
                .tree()
                .mount_of(path)
                .filter(|_| ttl.action == TtlAction::Delete && state.metadata().ttl_owner(path) != owner)?;
            Some(AccessChange::SetTtlOwner(path.to_string(), mount.id, owner.map(str::to_owned)))
        });
        let Some(change) = change else { return Ok(()) };
        self.leader.propose(None, change.into()).await.map(drop)
    }
}

/// Adds the ACL entries that other programs have set on the file in its under-store. They are missing from `shown`, and
/// would be lost when the `edited` ACL is written to the file.
fn with_real_entries(edited: Acl, shown: &Acl, real: &Acl, edit: &AclEdit) -> Acl {
    let is_untouched = edit == &AclEdit::default();
    if edited.0.is_empty() {
        return if is_untouched { real.clone() } else { edited };
    }
    let real_mask = real.get(&AclTag::Mask).filter(|_| !edit.strip || !edit.set.is_empty());
    let Some(real_mask) = real_mask else { return edited };
    let is_hidden = |entry: &&AclEntry| {
        matches!(entry.tag, AclTag::User(_) | AclTag::Group(_))
            && edited.get(&entry.tag).or(shown.get(&entry.tag)).is_none()
            && !edit.remove.contains(&entry.tag)
    };
    let mut entries = Vec::from_iter(real.0.iter().filter(is_hidden).cloned());
    if entries.is_empty() {
        return edited;
    }
    entries.iter_mut().for_each(|entry| entry.rights &= real_mask);
    let mode = edited.mode();
    for mut entry in edited.0.into_iter().filter(|entry| entry.tag != AclTag::Mask) {
        // The mode has shown the real mask in the place of the group's rights.
        if entry.tag == AclTag::OwningGroup && entry.rights == real_mask {
            entry.rights &= real.get(&AclTag::OwningGroup).unwrap_or(0);
        }
        entries.push(entry);
    }
    entries.push(AclEntry { tag: AclTag::Mask, rights: 0 });
    entries.sort_by(|one, other| one.tag.cmp(&other.tag));
    Acl(entries).with_mode(mode)
}

fn is_built_in(user: &str) -> bool {
    [ADMIN_USER, CLIENT_USER].contains(&user)
}

/// Checks that the named users and groups exist in Citius. It skips names that belong to other systems: numeric ids,
/// all names in a cluster without users, and names on a mount that uses OS permissions (`permissions=folder`).
fn check_names(state: &State, path: &NamespacePath, names: &[AclTag]) -> Result<(), Failure> {
    if state.users().added().next().is_none() || state.tree().mount_of(path).is_some_and(Mount::has_folder_permissions)
    {
        return Ok(());
    }
    let users = || {
        state.users().added().chain([ADMIN_USER, CLIENT_USER].into_iter().filter_map(|name| state.users().get(name)))
    };
    let unknown = names.iter().find_map(|name| match name {
        AclTag::User(id) | AclTag::Group(id) if id.parse::<u32>().is_ok() => None,
        AclTag::User(name) if state.users().get(name).is_none() => Some(format!("there is no user {name:?}")),
        AclTag::Group(name) if !users().any(|user| user.is_in(name)) => {
            Some(format!("no user is in the group {name:?}"))
        }
        _ => None,
    });
    unknown.map_or(Ok(()), |unknown| Err(Failure::new(Status::NotFound, format!("{unknown}: see `citius user ls`"))))
}
