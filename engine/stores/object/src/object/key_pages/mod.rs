//! The pages of one listing, in the store's order. Large listings are requested in parallel.
//!
//! | file | contents |
//! |---|---|
//! | `planner.rs` | what to request next, and how answers are joined; why no key is lost, and what it costs |
//! | `forecast.rs`, `numerals.rs` | guess split points from the names so far |

mod forecast;
mod numerals;
mod planner;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};

use self::planner::{KeyPage, Named, PageStart, Planner, RangeId};
use super::{
    Inner,
    list::KEYS_MAX,
    protocol::{Key, Keys, ListQuery, ListStart},
};
use citius_understore::{Result, report_progress};

impl Named for Key {
    fn name(&self) -> Option<&str> {
        self.name.as_deref().ok()
    }
}

/// A listing in progress. Dropping it cancels its requests.
pub(super) struct KeyPages {
    inner: Arc<Inner>,
    prefix: String,
    is_delimited: bool,
    origin: ListStart,
    planner: Planner<Key>,
    /// The mutex is never locked. It lets callers hold a shared reference across an `await`.
    in_flight: parking_lot::Mutex<FuturesUnordered<BoxFuture<'static, Answer>>>,
}

type Answer = (RangeId, Result<Keys>);

impl KeyPages {
    /// Lists the keys that begin with `prefix`, from the first one or after the key `after`.
    pub(super) fn new(inner: Arc<Inner>, prefix: String, is_delimited: bool, after: Option<String>) -> Self {
        let planner = Planner::new(&prefix, after.as_deref().unwrap_or_default(), is_delimited);
        let origin = after.map_or(ListStart::First, ListStart::After);
        Self { inner, prefix, is_delimited, origin, planner, in_flight: Default::default() }
    }

    /// Returns the next page. It must not be called after the last page or an error.
    ///
    /// With a delimiter, a page is sorted, and only the last one can be empty. Without one, it is as the store sent it.
    pub(super) async fn next(&mut self) -> Result<KeyPage<Key>> {
        loop {
            while let Some(Some(answer)) = self.in_flight.get_mut().next().now_or_never() {
                self.receive(answer)?;
            }
            for (id, start) in self.planner.requests() {
                self.send(id, start);
            }
            if let Some(page) = self.planner.take_page() {
                return Ok(page);
            }
            let answer = self.in_flight.get_mut().next().await;
            self.receive(answer.expect("a listing that has not ended has a page or a request"))?;
        }
    }

    fn send(&mut self, id: RangeId, start: PageStart) {
        let from = match start {
            PageStart::Origin => self.origin.clone(),
            PageStart::After(key) => ListStart::After(key),
            PageStart::Token(token) => ListStart::Token(token),
        };
        let (inner, prefix, is_delimited) = (Arc::clone(&self.inner), self.prefix.clone(), self.is_delimited);
        let keys = async move {
            if is_delimited {
                return inner.keys(&prefix, true, KEYS_MAX, &from).await.map(|(keys, next)| Keys { keys, next });
            }
            inner.page_of_keys(&ListQuery { prefix: &prefix, is_delimited, count_max: KEYS_MAX, from: &from }).await
        };
        let mut answer = keys.map(move |keys| (id, keys)).boxed();
        if self.planner.is_reading_ahead() {
            // A request that nobody polls while the caller is busy would run into its timeout. Dropping the handle
            // ends the task.
            let (task, handle) = answer.remote_handle();
            tokio::spawn(task);
            answer = handle.boxed();
        }
        self.in_flight.get_mut().push(answer);
    }

    fn receive(&mut self, (id, keys): Answer) -> Result<()> {
        // The first answer may be the one that shows which server this is.
        if !self.inner.protocol.can_split_listings() {
            self.planner.stop_splitting();
        }
        match keys {
            Ok(Keys { keys, next }) => {
                if self.planner.is_reading_ahead() {
                    report_progress();
                }
                self.planner.answer(id, keys, next);
            }
            Err(error) if self.planner.fail(id) => return Err(error),
            Err(error) => tracing::debug!(prefix = self.prefix, %error, "a listing goes on with one request at a time"),
        }
        Ok(())
    }
}
