//! The CSI controller service, which provisions a directory with a quota for each PersistentVolumeClaim. It is
//! stateless, and every call is idempotent.
//!
//! `DeleteVolume` gets only the volume's id, so the id encodes the policy of the storage class: `keep:PATH` or
//! `delete:PATH`. No pod can change it.

use crate::cluster::{Cluster, to_status};
use crate::messages::{Confirmed, CreateVolume, Created, DeleteVolume, Pairs, ValidateVolume, Validated, Volume};
use crate::volume::{Options, Settings, invalid, parse_path, require};
use citius_client::raw::wire::shell_operand;
use citius_client::{AsyncClient, Error, Operation, none_if_missing};
use tonic::Status;

const PARENT_DEFAULT: &str = "/volumes";
const OTHERS_WRITE: u32 = 0o002;
const STICKY: u32 = 0o1000;
const KEEP: &str = "keep";
const DELETE: &str = "delete";

pub(crate) async fn create(cluster: &Cluster, request: CreateVolume) -> Result<Created, Status> {
    require("name", &request.name)?;
    require("capabilities", &request.capabilities)?;
    request.capabilities.iter().try_for_each(|capability| Options::words(capability).map(drop))?;
    if request.source.is_some() {
        return Err(invalid("Citius has no snapshots or clones of volumes: remove dataSource, and use `citius cp -r`"));
    }
    let class = Settings(request.parameters);
    class.allow(&["parent", "onDelete", "user", "group", "mode"])?;
    let on_delete @ (KEEP | DELETE) = class.get("onDelete").unwrap_or(KEEP) else {
        return Err(invalid("invalid onDelete: expected keep or delete"));
    };
    let path = parse_path(class.get("parent").unwrap_or(PARENT_DEFAULT))?.join(&request.name).map_err(invalid)?;
    let path = path.as_str();
    let permissions = class.permissions()?;
    let capacity = request.capacity.unwrap_or_default();
    let allowed = capacity.required_bytes..=if capacity.limit_bytes == 0 { i64::MAX } else { capacity.limit_bytes };
    if capacity.required_bytes < 0 || allowed.is_empty() {
        return Err(Status::out_of_range("the capacity is negative, or above its limit"));
    }

    let client = cluster.client().await?;
    let rule = client.cache_rules().await.map_err(to_status)?.into_iter().find(|rule| rule.path == path);
    // The quota is set last, so a volume that has a quota was created completely.
    let capacity_bytes = match rule.and_then(|rule| rule.quota_bytes).map(u64::cast_signed) {
        Some(bytes) if allowed.contains(&bytes) => bytes,
        Some(bytes) => return Err(Status::already_exists(format!("{path} exists with a quota of {bytes} bytes"))),
        None => {
            if permissions.mode.is_some_and(|mode| mode & OTHERS_WRITE == 0) {
                check_parents(client, path).await?;
            }
            client.mkdir_with(path, true, &permissions).await.map_err(to_status)?;
            // The permissions are set again, in case the directory already existed.
            client.set_attributes(path, permissions).await.map_err(to_status)?;
            let bytes = if capacity.required_bytes == 0 { capacity.limit_bytes } else { capacity.required_bytes };
            if bytes > 0 {
                set_quota(client, path, Some(bytes.cast_unsigned())).await.map_err(to_status)?;
            }
            bytes
        }
    };
    let mut attributes = Pairs::from([("path".to_owned(), path.to_owned())]);
    attributes.extend(class.get("user").map(|user| ("user".to_owned(), user.to_owned())));
    Ok(Created { volume: Some(Volume { capacity_bytes, id: format!("{on_delete}:{path}"), attributes }) })
}

pub(crate) async fn delete(cluster: &Cluster, request: DeleteVolume) -> Result<(), Status> {
    require("volume id", &request.id)?;
    let result = match request.id.split_once(':') {
        Some((DELETE, path)) => cluster.client().await?.delete(path, true).await,
        Some((KEEP, path)) => set_quota(cluster.client().await?, path, None).await,
        // Any other id belongs to a static volume, which is left alone.
        _ => Ok(()),
    };
    none_if_missing(result).map(drop).map_err(to_status)
}

pub(crate) async fn validate(cluster: &Cluster, request: ValidateVolume) -> Result<Validated, Status> {
    let ValidateVolume { id, attributes, capabilities } = request;
    require("volume id", &id)?;
    require("capabilities", &capabilities)?;
    let path = attributes.get("path").map(String::as_str).or(id.split_once(':').map(|(_, path)| path));
    let path = path.ok_or_else(|| Status::not_found(format!("there is no volume {id}")))?;
    cluster.client().await?.stat(path).await.map_err(to_status)?;
    Ok(match capabilities.iter().find_map(|capability| Options::words(capability).err()) {
        Some(refusal) => Validated { confirmed: None, message: refusal.message().to_owned() },
        None => Validated { confirmed: Some(Confirmed { capabilities }), message: String::new() },
    })
}

/// Refuses a volume path whose parent directories would let any user rename the volume and substitute another
/// directory.
async fn check_parents(client: &AsyncClient, path: &str) -> Result<(), Status> {
    for parent in core::iter::successors(parse_path(path)?.parent(), citius_client::NamespacePath::parent) {
        let Some(info) = none_if_missing(client.stat(parent.as_str()).await).map_err(to_status)? else { continue };
        let mode = client.permissions(parent.as_str()).await.map_err(to_status)?.mode();
        if mode & (OTHERS_WRITE | STICKY) == OTHERS_WRITE {
            let advice = format!("run `citius chmod 1777 {}`, or give it a stricter mode", shell_operand(&parent));
            return Err(Status::failed_precondition(format!(
                "every user could replace a volume below {parent}: {advice}"
            )));
        }
        if info.is_mount {
            break;
        }
    }
    Ok(())
}

/// Sets or removes a quota. Unlike the client library's method, this does not wait until all workers have learnt of it.
async fn set_quota(client: &AsyncClient, path: &str, quota_bytes: Option<u64>) -> Result<(), Error> {
    client
        .batch(vec![Operation::SetQuota { path: path.to_owned(), quota_bytes }])
        .await
        .into_iter()
        .try_for_each(|result| result.map(drop))
}
