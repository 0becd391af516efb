//! The URLs of the Hugging Face Hub API. An `ID` is `OWNER/NAME`, or only `NAME` for old repositories.
//!
//! ```text
//!  api/{models,datasets,kernels}/ID[/auth-check | /refs | /revision/REVISION | /paths-info/REVISION]
//!  api/{models,datasets,kernels}/ID/tree/REVISION[/PATH]
//!  [datasets/ | kernels/]ID/resolve/REVISION/PATH
//! ```

use citius_hub::{BRANCH_DEFAULT, Kind, NO_OWNER, Repository};
use percent_encoding::percent_decode_str;

pub(super) struct Route {
    pub(super) repository: Repository,
    pub(super) call: Call,
    /// The path within the repository. It is validated so that it cannot escape the repository.
    pub(super) path: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Call {
    Info,
    Refs,
    PathsInfo,
    Tree,
    Download,
}

impl Route {
    pub(super) fn parse(encoded: &str) -> Option<Self> {
        let decoded =
            encoded.trim_end_matches('/').split('/').map(|segment| percent_decode_str(segment).decode_utf8().ok());
        let decoded: Vec<_> = decoded.collect::<Option<_>>()?;
        let segments = Vec::from_iter(decoded.iter().map(|segment| &**segment));
        let (is_api, kind, rest) = match &segments[..] {
            ["api", collection, rest @ ..] => (true, Kind::of_collection(collection)?, rest),
            [prefix, rest @ ..] if let Some(kind) = Kind::of_prefix(prefix) => (false, kind, rest),
            rest => (false, Kind::Model, rest),
        };
        let with_owner = |owner: &str, rest: &[&str]| {
            let (call, revision, path) = match (is_api, rest.get(1..)?) {
                (true, [] | ["auth-check"]) => (Call::Info, BRANCH_DEFAULT, String::new()),
                (true, ["revision", revision]) => (Call::Info, *revision, String::new()),
                (true, ["refs"]) => (Call::Refs, BRANCH_DEFAULT, String::new()),
                (true, ["paths-info", revision]) => (Call::PathsInfo, *revision, String::new()),
                (true, ["tree", revision, path @ ..]) => (Call::Tree, *revision, path.join("/")),
                (false, ["resolve", revision, path @ ..]) => (Call::Download, *revision, path.join("/")),
                _ => return None,
            };
            // The client for JavaScript has this name for the default branch.
            let revision = if revision == "HEAD" { BRANCH_DEFAULT } else { revision };
            let repository = Repository::new(kind, owner, rest[0], revision)?;
            stays_inside(&path).then_some(Self { repository, call, path })
        };
        with_owner(rest.first()?, &rest[1..]).or_else(|| with_owner(NO_OWNER, rest))
    }
}

/// Whether a path cannot lead out of its repository.
pub(super) fn stays_inside(path: &str) -> bool {
    path.split('/').all(|name| name != "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_a_repository_and_a_path_in_it() {
        for (url, directory, call, path) in [
            ("api/models/gpt2", "_/gpt2", Call::Info, ""),
            ("api/models/gpt2/revision/v1", "_/gpt2@v1", Call::Info, ""),
            ("api/models/a/b/revision/HEAD", "a/b", Call::Info, ""),
            ("api/kernels/a/b/refs", "kernels/a/b", Call::Refs, ""),
            ("api/models/a/b/paths-info/v1", "a/b@v1", Call::PathsInfo, ""),
            ("kernels/a/b/resolve/v1/f", "kernels/a/b@v1", Call::Download, "f"),
            ("api/datasets/a/tree/tree/main/x%2Fy", "datasets/a/tree", Call::Tree, "x/y"),
            ("a/b/resolve/refs%2Fpr%2F1/x/y%20z", "a/b@refs%2Fpr%2F1", Call::Download, "x/y z"),
        ] {
            let route = Route::parse(url).unwrap();
            assert_eq!((&*route.repository.to_string(), route.call, &*route.path), (directory, call, path));
        }
        for url in
            ["", "api/models", "api/models/a/b/commits/main", "a/b/resolve/main/..%2Fc", "a%2Fb/c/resolve/main/f"]
        {
            assert!(Route::parse(url).is_none(), "{url}");
        }
    }
}
