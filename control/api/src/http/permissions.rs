//! Routes that show and change the owner, the mode and the ACLs of a path. Each change is atomic.

use super::error::ApiError;
use super::extract::{Body, Caller, Params, Target};
use super::{Reply, Routes};
use crate::Permissions;
use axum::Json;
use axum::http::StatusCode;
use citius_client::{AclChange, AclEdit, AclEntry, AclTag, Attributes, Client, Error};
use serde::Deserialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(permissions, change_permissions)).routes(routes!(set_acl))
}

/// A change as by `chown` and `chmod`. Missing fields stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PermissionsChange {
    /// The file or directory.
    path: String,
    /// The new owner. Only superusers may change it.
    owner: Option<String>,
    /// The new group.
    group: Option<String>,
    /// The new mode in octal digits, such as `750`.
    mode: Option<String>,
}

/// New ACLs, as lists of entries such as `group:ml:r-x`. A missing list stays as it is, and an empty one removes its
/// ACL.
///
/// Missing entries for the owner, the owning group and others come from the mode. A missing mask is computed.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewAcl {
    /// The file or directory.
    path: String,
    /// The access ACL, which applies to the path itself.
    access: Option<Vec<String>>,
    /// The default ACL of a directory, which new files and subdirectories inherit.
    default: Option<Vec<String>>,
}

/// Returns the effective owner, group, mode and ACLs of a path.
#[utoipa::path(get, path = "/permissions", tag = "files", params(Target), responses((status = OK, body = Permissions)))]
async fn permissions(caller: Caller, Params(Target { path }): Params<Target>) -> Reply<Json<Permissions>> {
    caller.query(move |client| Ok(Permissions::new(&path, client.permissions(&path)?))).await
}

/// Changes the owner, group or mode of a path. Only the path's owner and superusers may do this.
#[utoipa::path(patch, path = "/permissions", tag = "files", request_body = PermissionsChange,
    responses((status = NO_CONTENT)))]
async fn change_permissions(caller: Caller, Body(change): Body<PermissionsChange>) -> Reply<StatusCode> {
    let PermissionsChange { path, owner, group, mode } = change;
    let mode = mode.as_deref().map(parse_mode).transpose()?;
    let attributes = Attributes { owner, group, mode, ..Attributes::default() };
    caller
        .change(move |client| {
            check_new_names(client, &path, attributes.names()).and_then(|()| client.set_attributes(&path, attributes))
        })
        .await
}

/// Replaces the ACLs of a path. Only the path's owner and superusers may do this.
#[utoipa::path(put, path = "/acl", tag = "files", request_body = NewAcl, responses((status = NO_CONTENT)))]
async fn set_acl(caller: Caller, Body(NewAcl { path, access, default }): Body<NewAcl>) -> Reply<StatusCode> {
    let change = AclChange { access: replacement(access)?, default: replacement(default)? };
    caller
        .change(move |client| {
            check_new_names(client, &path, change.names()).and_then(|()| client.change_acl(&path, change))
        })
        .await
}

/// Checks that the users and groups in `names` exist. Names that are already in the path's permissions are skipped,
/// because a web form sends them back unchanged even if those users were removed.
fn check_new_names(client: &Client, path: &str, mut names: Vec<AclTag>) -> Result<(), Error> {
    let citius_client::Permissions { owner, group, access, default, .. } = client.permissions(path)?;
    let owners = Attributes { owner, group, ..Attributes::default() }.names();
    names.retain(|name| !owners.contains(name) && access.get(name).or(default.get(name)).is_none());
    client.check_names(path, names)
}

pub(super) fn parse_mode(digits: &str) -> Reply<u32> {
    let mode = u32::from_str_radix(digits, 8).ok().filter(|mode| *mode <= 0o7777 && !digits.starts_with('+'));
    mode.ok_or_else(|| ApiError::invalid("a mode has up to four octal digits, such as 750"))
}

fn replacement(entries: Option<Vec<String>>) -> Result<AclEdit, Error> {
    let Some(entries) = entries else { return Ok(AclEdit::default()) };
    let set = entries.iter().map(|entry| entry.parse::<AclEntry>()).collect::<Result<_, _>>()?;
    Ok(AclEdit { strip: true, set, ..AclEdit::default() })
}
