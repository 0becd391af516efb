//! Tests of users, tokens and permissions.

use super::*;
use crate::AccessChange;
use citius_wire::{Acl, JobKind, JobSpec, Permissions, READ, TokenId, TokenInfo, User, UserRole};

fn token(number: u8, expires_ms: Option<u64>) -> Change {
    AccessChange::IssueToken(TokenInfo {
        id: TokenId([number; 8]),
        user: "ada".into(),
        note: String::new(),
        expires_ms,
    })
    .into()
}

#[test]
fn users_tokens_owners_and_acls_survive_a_snapshot() {
    let mut fixture = Fixture::new();
    let ada = User::new("ada", UserRole::Writer);
    let path = NamespacePath::parse("/d").unwrap();
    let access = "u::rwx,u:bo:r,g::-,m::r,o::-".parse::<Acl>().unwrap();
    let permissions = Permissions { owner: Some("ada".into()), group: None, flags: 0, default: access.clone(), access };
    let mount = fixture.state.mount_of(&path).unwrap().id;
    let job = AccessChange::SubmitJob("ada".into(), JobSpec::new(JobKind::Load, vec!["/d".into()]));
    let acl = AccessChange::SetPermissions("/d".into(), mount, permissions.clone());
    for change in [AccessChange::AddUser(ada.clone()).into(), token(1, Some(u64::MAX)), job.into(), acl.into()] {
        fixture.state.apply(&Command { caller: None, change }, 0).unwrap();
    }
    fixture.restart();
    let state = &fixture.state;
    assert_eq!(state.users_after("", 9).iter().map(|user| &user.name).collect::<Vec<_>>(), ["ada", "admin", "client"]);
    assert!(state.token(TokenId([1; 8]), 0).is_some() && state.token(TokenId([1; 8]), u64::MAX).is_none());
    assert_eq!(state.job_owner(state.active_jobs().next().unwrap().id), Some("ada"));
    let rights = super::attributes::rights(state);
    assert_eq!(rights.permissions(&path, true).unwrap(), permissions);
    assert_eq!(
        ["bo", "eve"].map(|name| rights.check_rights(&User::new(name, ada.role), &path, READ).is_ok()),
        [true, false]
    );
}

#[test]
fn users_and_tokens_are_limited_and_expired_tokens_make_room() {
    let mut fixture = Fixture::new();
    let mut status =
        |change, now_ms| fixture.state.apply(&Command { caller: None, change }, now_ms).err().map(|it| it.status);
    let added = ["ada", "b", "c", "d", "e", "admin"]
        .map(|name| status(AccessChange::AddUser(User::new(name, UserRole::Reader)).into(), 0));
    assert_eq!(added[3..], [None, Some(Status::NoSpace), Some(Status::AlreadyExists)]);
    assert_eq!([1, 2, 3, 4, 5].map(|number| status(token(number, Some(10)), 9))[3..], [None, Some(Status::NoSpace)]);
    assert_eq!(status(token(5, None), 10), None);
}
