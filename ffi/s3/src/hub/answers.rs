//! The JSON documents that describe repositories, paths and publishers. They have only the fields that clients need for
//! a download, and are made from the extended attributes of the `hf://` under-store.

use super::refusal::{Refusal, Result};
use super::route::stays_inside;
use super::snapshot::{Depth, Snapshot, hub_mounts};
use crate::limits::IDLE_TIMEOUT;
use citius_client::{AsyncClient, Status};
use citius_hub::{
    BRANCHES_PREFIX, EntryType, Kind, LIBRARY_ATTRIBUTE, REFS_ATTRIBUTE, Repository, TAGS_PREFIX, TASK_ATTRIBUTE,
    TRUSTED_ATTRIBUTE, attribute,
};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use serde_json::{Value, json};

const ASKED_PATHS_MAX: usize = 1000;
const BODY_BYTES_MAX: usize = 256 << 10;

pub(super) async fn info(snapshot: &Snapshot<'_>, repository: &Repository) -> Result<Value> {
    let entries = snapshot.walk("", Depth::All).await?;
    let files = entries.iter().filter(|(_, kind, _)| *kind == EntryType::File);
    let siblings = Vec::from_iter(files.map(|(path, _, size)| json!({"rfilename": path, "size": size})));
    let mut info = json!({"id": repository.id(), "sha": snapshot.commit, "siblings": siblings, "tags": []});
    let attributes = snapshot.attributes_of("").await?;
    for (field, name) in [("pipeline_tag", TASK_ATTRIBUTE), ("library_name", LIBRARY_ATTRIBUTE)] {
        if let Some(value) = attribute(&attributes, name) {
            info[field] = value.into();
        }
    }
    Ok(info)
}

pub(super) async fn refs(snapshot: &Snapshot<'_>) -> Result<Value> {
    let lines = attribute(&snapshot.attributes_of("").await?, REFS_ATTRIBUTE).unwrap_or_default();
    let below = |prefix| {
        Vec::from_iter(lines.lines().filter_map(|line| {
            let (commit, full_name) = line.split_once(' ')?;
            Some(json!({"name": full_name.strip_prefix(prefix)?, "ref": full_name, "targetCommit": commit}))
        }))
    };
    Ok(json!({"branches": below(BRANCHES_PREFIX), "tags": below(TAGS_PREFIX), "converts": []}))
}

pub(super) async fn paths_info(snapshot: &Snapshot<'_>, body: Incoming) -> Result<Value> {
    let body = tokio::time::timeout(IDLE_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let paths = body.ok().and_then(|body| asked_paths(&body.ok()?.to_bytes())).ok_or_else(|| {
        Refusal::WrongBody(format!("send up to {ASKED_PATHS_MAX} `paths` without `..`, in {BODY_BYTES_MAX} bytes"))
    })?;
    Ok(json!(snapshot.existing(paths).await?))
}

/// The client for JavaScript sends JSON, and the one for Python a form.
fn asked_paths(body: &[u8]) -> Option<Vec<String>> {
    let paths: Vec<String> = if let Ok(mut document) = serde_json::from_slice::<Value>(body) {
        serde_json::from_value(document.get_mut("paths")?.take()).ok()?
    } else {
        url::form_urlencoded::parse(body).filter(|(name, _)| name == "paths").map(|(_, path)| path.into()).collect()
    };
    (paths.len() <= ASKED_PATHS_MAX && paths.iter().all(|path| stays_inside(path))).then_some(paths)
}

/// The overview of an organization. The package `kernels` runs code only of publishers that the Hub trusts.
pub(super) async fn publisher(client: &AsyncClient, owner: &str) -> Result<Value> {
    let mut refusal = Refusal::NotMounted(format!("{}{owner}", Kind::Kernel.prefix()));
    for (mount, top) in hub_mounts(client).await? {
        let Some(path) = top.path_of_owner(Kind::Kernel, owner) else { continue };
        match client.extended_attributes(&format!("{mount}/{path}")).await {
            Err(error) if error.status() == Status::PermissionDenied => refusal = error.into(),
            attributes => {
                let trust = attribute(&attributes?, TRUSTED_ATTRIBUTE).ok_or_else(|| {
                    Refusal::Failed(format!(
                        "the Hub of {mount} does not say whether it trusts {owner}: try again later"
                    ))
                })?;
                return Ok(json!({"name": owner, "trustedKernelPublisher": trust == "true"}));
            }
        }
    }
    Err(refusal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_come_as_json_or_as_a_form_and_are_bounded() {
        for body in [r#"{"paths": ["a b/c", "d"], "expand": true}"#, "paths=a+b%2Fc&paths=d&expand=false"] {
            assert_eq!(asked_paths(body.as_bytes()).unwrap(), ["a b/c", "d"]);
        }
        assert!(asked_paths("paths=a&".repeat(ASKED_PATHS_MAX).as_bytes()).is_some());
        for body in [&*"paths=a&".repeat(ASKED_PATHS_MAX + 1), "paths=a/../../b", r#"{"paths": [1]}"#, "[]"] {
            assert_eq!(asked_paths(body.as_bytes()), None, "{body}");
        }
    }
}
