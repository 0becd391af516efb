//! The fields of an audit line that say what an operation is about, and which rights it gives.

use citius_wire::{
    AccessOperation, AclChange, Attributes, JobOperation, LineageOperation, NameChange, ObjectChange, ObjectOperation,
    Operation, User,
};

use super::field;

pub(super) fn describe(line: &mut Vec<u8>, operation: &Operation) {
    if let Some(Attributes { owner, group, mode, .. }) = attributes_of(operation) {
        field(line, "owner", owner.as_deref());
        field(line, "group", group.as_deref());
        field(line, "mode", mode.map(|mode| format!("{mode:o}")).as_deref());
    }
    let mut subject = |name: &str| field(line, "subject", Some(name));
    match operation {
        Operation::Access(access) => match &**access {
            AccessOperation::AddUser(user) | AccessOperation::SetUser(user) => {
                subject(&user.name);
                describe_user(line, user);
            }
            AccessOperation::RemoveUser(user) | AccessOperation::IssueToken { user, .. } => subject(user),
            AccessOperation::RevokeToken(id) => subject(&id.to_string()),
            AccessOperation::ChangeAcl(_, change) => field(line, "acl", Some(&text_of(change))),
            _ => {}
        },
        Operation::Object(object) => match &**object {
            ObjectOperation::Change(ObjectChange::AddKey(key)) => {
                subject(&key.name);
                field(line, "role", Some(if key.is_administrator { "administrator" } else { "superuser" }));
            }
            ObjectOperation::Change(ObjectChange::RemoveKey(name)) => subject(name),
            _ => {}
        },
        Operation::Job(job) if let JobOperation::Cancel(id) = **job => subject(&id.to_string()),
        Operation::Lineage(lineage)
            if let LineageOperation::Remove(id) | LineageOperation::Recompute(id) = **lineage =>
        {
            subject(&id.to_string())
        }
        _ => {}
    }
}

pub(super) fn describe_user(line: &mut Vec<u8>, user: &User) {
    let limits = Vec::from_iter(user.limits.iter().map(|(name, amount)| format!("{name}={amount}"))).join(",");
    field(line, "role", Some(user.role.name()));
    field(line, "groups", Some(&user.groups.join(",")));
    field(line, "impersonates", user.can_impersonate.then_some("true"));
    field(line, "limits", Some(limits.as_str()).filter(|text| !text.is_empty()));
}

fn attributes_of(operation: &Operation) -> Option<&Attributes> {
    match operation {
        Operation::SetAttributes { attributes, .. } => Some(attributes),
        Operation::Mkdir { attributes, .. } | Operation::MountAdd { permissions: attributes, .. } => {
            attributes.as_deref()
        }
        Operation::Edit(edit) if let NameChange::Mkdir(_, attributes) = &edit.change => attributes.as_deref(),
        Operation::Create { terms, .. } => Some(&terms.as_ref()?.attributes),
        _ => None,
    }
}

/// Formats an ACL change as a list of entries. Removed entries have a minus in front, and `*` stands for all entries.
fn text_of(AclChange { access, default }: &AclChange) -> String {
    let mut words = Vec::new();
    for (prefix, edit) in [("", access), ("default:", default)] {
        words.extend(edit.strip.then(|| format!("-{prefix}*")));
        words.extend(edit.remove.iter().map(|tag| format!("-{prefix}{tag}")));
        words.extend(edit.set.iter().map(|entry| format!("{prefix}{entry}")));
    }
    words.join(",")
}
