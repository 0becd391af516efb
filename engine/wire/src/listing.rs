//! Listings of directories, which a master streams to a client.

use crate::meta::FileInfo;
use rkyv::{Archive, Deserialize, Serialize};

/// The most entries in one page of a listing.
pub const LIST_PAGE_ENTRIES_MAX: usize = 1000;

/// Lists a directory. The reply is a stream of [`ListPage`]s.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default)]
pub struct List {
    /// The directory.
    pub path: String,
    /// Lists only names after this one; empty for all.
    pub after: String,
    /// The most entries to return; 0 for all.
    pub limit: u64,
    /// Whether the master may answer from its cached listing of the under-store, if that listing is fresh enough.
    /// Otherwise it takes only one that meets `freshness`, whatever the sync interval, and none without that field.
    pub may_be_cached: bool,
    /// Whether the client will also list all directories below this one. The master then fetches
    /// them with one recursive listing.
    pub begins_walk: bool,
    /// Whether the client lists ahead, so that no program sees the entries.
    pub is_ahead: bool,
    /// How old a cached listing may be; `None` for [the default of the client](crate::Freshness::of).
    #[rkyv(with = crate::Added<200>)]
    pub freshness: Option<crate::Freshness>,
}

/// One page of a listing, in name order. [`crate::Flags::MORE`] on its frame means that another page follows.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ListPage {
    /// The entries, at most [`LIST_PAGE_ENTRIES_MAX`].
    pub entries: Vec<FileInfo>,
    /// Number of names so far in this listing that the under-store has but Citius cannot represent.
    pub unnameable: u64,
}
