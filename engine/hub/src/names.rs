//! The paths below `hf://`, which are those of huggingface_hub: `[datasets/|kernels/]OWNER/NAME[@REVISION]/PATH`.

use std::fmt;

/// The URI of the whole Hub.
pub const URI_PREFIX: &str = "hf://";
/// The revision that is used when a path has no `@REVISION`.
pub const BRANCH_DEFAULT: &str = "main";
/// The placeholder owner in the paths of legacy repositories that have none, such as `gpt2`.
pub const NO_OWNER: &str = "_";
const NAME_BYTES_MAX: usize = 96;

/// A kind of repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A model.
    Model,
    /// A data set.
    Dataset,
    /// Compiled code for the package `kernels`.
    Kernel,
}

/// A Hub repository at one revision. `Display` prints the path of its directory below `hf://`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repository {
    /// Whether the repository holds a model, a data set or a kernel.
    pub kind: Kind,
    /// A user, an organisation, or [`NO_OWNER`].
    pub owner: String,
    /// The part of the repository's id after the owner.
    pub name: String,
    /// A branch, a tag or a commit, with `%2F` for each slash. It needs no further encoding in a URL.
    pub revision: String,
}

/// The part of the Hub to which a path refers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// The directory of all owners.
    Owners(Kind),
    /// The directory of one owner.
    Owner(Kind, String),
    /// A repository and a path in it. The empty path means the repository's root.
    Within(Repository, String),
}

impl Kind {
    /// The kind whose [`Self::collection`] has this name.
    pub fn of_collection(name: &str) -> Option<Self> {
        [Self::Model, Self::Dataset, Self::Kernel].into_iter().find(|kind| kind.collection() == name)
    }

    /// The kind whose [`Self::prefix`] is this name. Models have no prefix.
    pub fn of_prefix(name: &str) -> Option<Self> {
        Self::of_collection(name).filter(|kind| *kind != Self::Model)
    }

    /// The URL segment after `/api` for repositories of this kind.
    pub const fn collection(self) -> &'static str {
        match self {
            Self::Model => "models",
            Self::Dataset => "datasets",
            Self::Kernel => "kernels",
        }
    }

    /// The prefix of paths and download URLs for repositories of this kind.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Model => "",
            Self::Dataset => "datasets/",
            Self::Kernel => "kernels/",
        }
    }
}

impl Repository {
    /// Names a repository. Returns `None` if the owner, the name or the revision is not valid on the Hub.
    pub fn new(kind: Kind, owner: &str, name: &str, revision: &str) -> Option<Self> {
        let revision = revision.replace('/', "%2F");
        let is_valid = is_name(owner) && is_name(name) && revision.split("%2F").all(is_name);
        is_valid.then(|| Self { kind, owner: owner.to_owned(), name: name.to_owned(), revision })
    }

    /// The repository's id on the Hub, such as `openai/whisper-tiny`.
    pub fn id(&self) -> String {
        if self.owner == NO_OWNER { self.name.clone() } else { format!("{}/{}", self.owner, self.name) }
    }

    /// The same repository at another revision.
    #[must_use]
    pub fn at(&self, revision: &str) -> Self {
        Self { revision: revision.to_owned(), ..self.clone() }
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}/{}", self.kind.prefix(), self.owner, self.name)?;
        if self.revision == BRANCH_DEFAULT { Ok(()) } else { write!(f, "@{}", self.revision) }
    }
}

impl Place {
    /// Parses a path. Returns `None` if it contains a name that is not valid on the Hub.
    pub fn parse(path: &str) -> Option<Self> {
        let mut names = path.split('/').filter(|name| !name.is_empty()).peekable();
        let kind = names.next_if_map(|name| Kind::of_prefix(name).ok_or(name)).unwrap_or(Kind::Model);
        let Some(owner) = names.next() else { return Some(Self::Owners(kind)) };
        let Some(name) = names.next() else { return is_name(owner).then(|| Self::Owner(kind, owner.to_owned())) };
        let (name, revision) = name.split_once('@').unwrap_or((name, BRANCH_DEFAULT));
        Some(Self::Within(Repository::new(kind, owner, name, revision)?, Vec::from_iter(names).join("/")))
    }

    /// Returns the path of a repository's directory relative to `self`, or `None` if `self` does not contain the whole
    /// repository.
    pub fn path_of(&self, repository: &Repository) -> Option<String> {
        match self {
            Self::Within(own, path) => (own == repository && path.is_empty()).then(String::new),
            _ => self.relative(&repository.to_string()),
        }
    }

    /// Like [`Self::path_of`], for the directory of an owner.
    pub fn path_of_owner(&self, kind: Kind, owner: &str) -> Option<String> {
        if is_name(owner) { self.relative(&format!("{}{owner}/", kind.prefix())) } else { None }
    }

    fn relative(&self, directory: &str) -> Option<String> {
        let top = match self {
            Self::Within(..) => return None,
            Self::Owners(kind) => kind.prefix().to_owned(),
            Self::Owner(kind, owner) => format!("{}{owner}/", kind.prefix()),
        };
        directory.strip_prefix(&top).map(str::to_owned)
    }
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.+".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_is_found_below_each_place_that_has_all_of_it() {
        let repository = Repository::new(Kind::Dataset, "acme", "text", "refs/pr/1").unwrap();
        let below = |path| Place::parse(path).unwrap().path_of(&repository);
        assert_eq!(below("").unwrap(), "datasets/acme/text@refs%2Fpr%2F1");
        assert_eq!(below("datasets/acme/").unwrap(), "text@refs%2Fpr%2F1");
        assert_eq!(below("datasets/acme/text@refs%2Fpr%2F1").unwrap(), "");
        for other in ["acme", "datasets/ac", "datasets/acme/text", "datasets/acme/text@refs%2Fpr%2F1/train"] {
            assert_eq!(below(other), None, "{other}");
        }
    }

    #[test]
    fn an_owner_is_found_below_the_places_of_its_kind() {
        let below = |path, owner| Place::parse(path).unwrap().path_of_owner(Kind::Kernel, owner);
        assert_eq!(below("", "acme").unwrap(), "kernels/acme/");
        assert_eq!(below("kernels/acme", "acme").unwrap(), "");
        for (path, owner) in [("acme", "acme"), ("kernels/ac", "acme"), ("kernels/acme/relu", "acme"), ("", "..")] {
            assert_eq!(below(path, owner), None, "{path} {owner}");
        }
    }

    #[test]
    fn names_that_would_change_a_url_are_refused() {
        for path in [".git", "a/..", "a/b?c", "a/b@", "a/b@..", "a/b@c%2F..", "a/b@c#d", "a b/c"] {
            assert_eq!(Place::parse(path), None, "{path}");
        }
    }
}
