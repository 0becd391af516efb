//! Tests every kind of cloud credentials that docs/under-stores.md names. Each test logs in, writes and reads a real
//! store, and logs in again before the credentials expire or after their file was replaced.
//!
//! An `InterceptingProxy` emulates the issuers of keys and tokens at their real addresses. An `AuthProxy` in front of
//! the store accepts only what they issued. Tests of environment variables run in a separate process. Every secret
//! contains `hidden`, which must not appear in any log, output or error.

mod alibaba;
mod amazon;
mod amazon_profiles;
mod azure;
mod google;
mod google_federation;
mod issuer;
mod login;

use citius_testbed::is_subprocess;

/// Does nothing unless one of the tests here started this process. Then it uses one mount.
#[tokio::test]
async fn subprocess() {
    if is_subprocess("credentials::subprocess") {
        login::use_store_of_parent().await;
    }
}
