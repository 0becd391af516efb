//! The listing that a program gets, in which symbolic links are followed.

use crate::error::Error;
use crate::lookup::is_link;
use crate::lookup::pages::Pages;
use crate::read::links::{LastName, describe_target, real_path};
use citius_rpc::boxed;
use citius_wire::FileInfo;
use futures::future::try_join_all;
use futures::{Stream, stream};

/// The most symbolic links that a listing follows at the same time.
const LINKS_IN_FLIGHT_MAX: usize = 256;

/// The entries of a directory, in the order of their names. In each entry, `path` is only the name.
///
/// Needs bounded memory, whatever the size of the directory, and waits while it fetches the next page. A listing of
/// several pages occupies a connection until its last page has arrived. If that connection breaks, the listing resumes
/// after the last entry received. It ends once it has returned an error.
pub struct AsyncListing {
    pub(crate) pages: Pages,
    /// Whether the page has links that are still to be followed.
    pub(super) has_links: bool,
}

impl AsyncListing {
    /// The number of names so far that exist in the under-store but cannot be represented in Citius. They are skipped.
    pub fn unnameable(&self) -> u64 {
        self.pages.unnameable
    }

    /// The next entry, or `None` at the end. Can be cancelled and repeated.
    pub async fn next(&mut self) -> Option<Result<FileInfo, Error>> {
        while self.has_links || self.is_between_pages() {
            let step = if self.has_links { self.follow_links().await } else { self.fetch_page().await };
            if let Err(error) = step {
                self.pages.end();
                self.has_links = false;
                return Some(Err(error));
            }
        }
        self.pages.next_buffered().map(Ok)
    }

    /// Whether all received entries have been consumed and another page may follow, so that [`AsyncListing::next`] may
    /// have to wait.
    pub fn is_between_pages(&self) -> bool {
        self.pages.page.as_slice().is_empty() && !self.pages.is_last()
    }

    /// How old the entries are.
    pub fn age(&self) -> crate::Age {
        self.pages.client.age_of(self.pages.term)
    }

    /// The entries as a [`Stream`].
    pub fn into_stream(self) -> impl Stream<Item = Result<FileInfo, Error>> + Send {
        stream::unfold(self, |mut listing| async move { Some((listing.next().await?, listing)) })
    }

    /// Returns the next entry that has already been received, without fetching another page.
    pub(crate) fn next_buffered(&mut self) -> Option<FileInfo> {
        if self.has_links { None } else { self.pages.next_buffered() }
    }

    /// Fetches the next page, or turns to the directory that a link in the path leads to.
    async fn fetch_page(&mut self) -> Result<(), Error> {
        let pages = &mut self.pages;
        let fetched = match pages.fetch().await {
            Err(error) if pages.client.may_be_behind_link(&error) => {
                real_path(&pages.client, &pages.path, LastName::Followed, error).await.map(|real| pages.turn_to(real))
            }
            fetched => fetched,
        };
        self.has_links = pages.client.config.follows_links() && pages.page.as_slice().iter().any(is_link);
        fetched.map_err(|error| error.with_path(&pages.path))
    }

    #[boxed]
    async fn follow_links(&mut self) -> Result<(), Error> {
        let (client, directory) = (&self.pages.client, &self.pages.path);
        let mut links = Vec::from_iter(self.pages.page.as_mut_slice().iter_mut().filter(|info| is_link(info)));
        for part in links.chunks_mut(LINKS_IN_FLIGHT_MAX) {
            let mut described = Vec::new();
            for link in part {
                let path = directory.join(&link.path)?;
                described.push(async move { describe_target(client, &path, link).await });
            }
            try_join_all(described).await?;
        }
        self.has_links = false;
        Ok(())
    }
}

impl core::fmt::Debug for AsyncListing {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Listing({} after {:?})", self.pages.path, self.pages.after)
    }
}
