//! Models the rights of each caller, as docs/security.md states them.
//!
//! The `NEEDS` field of a test case names the weakest role that is allowed, followed by any of these requirements:
//!
//! - `dir:RIGHTS`: the caller has these `rwx` permissions on the test directory, `{dir}`.
//! - `file:RIGHTS`: the caller can traverse `{dir}`, and has these permissions on the test file, `{file}`.
//! - `owner`: the caller owns the file, job, lineage record or upload, or is a superuser.
//! - `holder`: the caller owns the token that is acted on, or is an administrator.
//! - `author`: the caller is the client that began the write.

/// Stands in a test case's list of required rights (`NEEDS`) if user rights do not apply, as for starting a server.
pub(super) const NO_RIGHTS: &str = "-";
/// The roles, each of which includes the rights of the earlier ones. No user has the role `server`.
const ROLES: [&str; 6] = ["monitor", "reader", "writer", "superuser", "administrator", "server"];
/// The bit positions of the rights of owner, group and others in a mode.
const OWNER: u32 = 6;
const GROUP: u32 = 3;
const OTHERS: u32 = 0;

pub(super) const CALLERS: [Caller; 7] = [
    Caller { name: "ada", role: "writer", class: OWNER },
    Caller { name: "bo", role: "writer", class: GROUP },
    Caller { name: "eve", role: "writer", class: OTHERS },
    Caller { name: "ro", role: "reader", class: GROUP },
    Caller { name: "mon", role: "monitor", class: OTHERS },
    Caller { name: "su", role: "superuser", class: OTHERS },
    Caller { name: "chief", role: "administrator", class: OTHERS },
];
/// The directory and file modes under which each case runs. The first two pairs grant each permission to a different
/// set of callers, so that a check of the wrong permission is noticed. They also give write permission to the user with
/// the `reader` role, to test that the role alone prevents writing. In the third pair, a superuser owns the file, and
/// the file inherits the directory's permissions.
pub(super) const MODES: [Modes; 3] = [
    Modes { dir: 0o770, file: Some(0o646) },
    Modes { dir: 0o715, file: Some(0o660) },
    Modes { dir: 0o751, file: None },
];

#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) name: &'static str,
    role: &'static str,
    class: u32,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Modes {
    pub(super) dir: u32,
    pub(super) file: Option<u32>,
}

impl Caller {
    pub(super) fn may(self, needs: &str, modes: Modes) -> bool {
        let is_at_least = |role| rank(self.role) >= rank(role);
        let has = |mode: u32, rights: &str| {
            is_at_least("superuser")
                || rights.chars().all(|right| (mode >> self.class) & (4 >> "rwx".find(right).unwrap()) != 0)
        };
        needs.split(' ').all(|word| match word.split_once(':').unwrap_or((word, "")) {
            ("dir", rights) => has(modes.dir, rights),
            ("file", rights) => has(modes.dir, "x") && has(modes.file.unwrap_or(modes.dir), rights),
            ("owner", _) => self.class == OWNER || is_at_least("superuser"),
            ("holder", _) => self.class == OWNER || is_at_least("administrator"),
            ("author", _) => self.class == OWNER,
            (role, _) => is_at_least(role),
        })
    }

    pub(super) fn is_bound_to_modes(self) -> bool {
        matches!(self.role, "reader" | "writer")
    }
}

impl std::fmt::Display for Modes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the modes {:o} and {}", self.dir, self.file.map_or("none".into(), |mode| format!("{mode:o}")))
    }
}

pub(super) fn depends_on(modes: Modes, needs: &str) -> bool {
    needs.contains(if modes.file.is_some() { ":" } else { "file:" }) || needs.contains("owner")
}

/// Whether a test case may modify its fixtures, so that the next caller needs fresh ones.
pub(super) fn may_change(needs: &str) -> bool {
    !needs.starts_with("reader")
}

fn rank(role: &str) -> usize {
    ROLES.iter().position(|known| *known == role).unwrap_or_else(|| panic!("{role} is no word of the model"))
}
