//! Access control: whether a caller may do what it asks. Every request of every interface passes through here.
//!
//! ```text
//!  hello ─▶ Peer ─ for each request ─▶ Principal ─▶ role ─▶ rights on its paths ─▶ execute ─▶ conceal what belongs to others
//! ```
//!
//! Cost: checking a superuser's request takes one scan of the path. For other users it takes one lookup for each
//! directory in the path, in a folder also a stat, and a log entry for each new name.
//!
//! | file | content |
//! |---|---|
//! | `checks` | checks the rights that each operation needs, and filters its result |
//! | `names` | the rights to create, delete and rename, and the permissions of new names |
//! | `hidden_directories` | restricts access to a directory that has the same name as an object |
//! | `accounts` | the operations on users, tokens and ACLs |

mod accounts;
mod checks;
mod hidden_directories;
pub(crate) mod names;

use crate::leader::Leader;
use crate::namespace::recent_mkdirs::RecentMkdirs;
use crate::namespace::{Reader, Resolver};
use crate::part::part;

part! {
    /// Checks rights, and manages users.
    pub(crate) struct Access {
        uses { leader: Leader, resolver: Resolver, reader: Reader }
        recent_claims: RecentMkdirs,
    }
}
