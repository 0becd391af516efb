//! An under-store that refuses its requests or is slow is named, with cause and cure, until it recovers.

use crate::bucket::Prefix;
use crate::identity::{assert_degraded, wait_for_warning};
use crate::outage::Proxy;
use crate::support::poll;
use citius_testbed::servers::CountingProxy;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const FAILING: &str = "citius_mount_failing{mount=\"/data\"}";
/// Exit code if a store denies access.
const DENIED: i32 = 4;

/// Regression: every read failed, and the cluster called itself healthy.
#[test]
fn one_read_with_a_revoked_key_raises_a_warning_that_ends_without_another_read() {
    let prefix = Prefix::new("health/revoked");
    let is_revoked = Arc::new(AtomicBool::new(false));
    let policy = Arc::clone(&is_revoked);
    let proxy = CountingProxy::start_with_policy(&prefix.endpoint()["http://".len()..], move |_| policy.load(Relaxed));
    let proxy = proxy.unwrap();
    let local = prefix.local_at(&proxy.endpoint());
    is_revoked.store(true, Relaxed);
    local.fails(DENIED, &["cat", "/data/f"]);
    assert_degraded(&local, "the under-store of /data fails its requests", FAILING);
    let problem = local.json(&["cluster"])["health"]["problems"][0].take();
    assert!(problem["message"].as_str().unwrap().contains("denies access"), "{problem}");
    assert!(problem["advice"].as_str().unwrap().contains("`citius mount set`"), "{problem}");
    is_revoked.store(false, Relaxed);
    wait_for_warning(&local.client(), "/data", false);
}

#[test]
fn refusals_that_only_a_worker_gets_are_named_until_a_read_succeeds() {
    let prefix = Prefix::new("health/unreadable");
    prefix.put("f", b"content".to_vec());
    let proxy = CountingProxy::start(&prefix.endpoint()["http://".len()..]).unwrap();
    let local = prefix.local_at(&proxy.endpoint());
    proxy.refuse("/f", 403, u64::MAX);
    poll("the refusals are reported", || {
        local.fails(DENIED, &["cat", "/data/f"]);
        let warnings = local.json(&["cluster"])["warnings"].to_string();
        warnings.contains("has refused").then_some(()).ok_or(warnings)
    });
    assert_degraded(&local, "requests of the workers", FAILING);
    prefix.put("other", b"content".to_vec());
    poll("a read succeeds", || {
        local.try_run(&["cat", "/data/other"]).status.success().then_some(()).ok_or(String::new())
    });
    wait_for_warning(&local.client(), "/data", false);
}

/// Regression: the breaker of a lone worker stayed open until the next read.
#[test]
fn the_warning_about_a_store_that_was_away_ends_without_another_read() {
    let prefix = Prefix::new("health/away");
    prefix.put("f", b"content".to_vec());
    let mut proxy = Proxy::start(prefix.endpoint());
    let local = prefix.local_at(&format!("http://{}", proxy.address()));
    let client = local.client_with(citius_client::Config { timeout: Duration::from_secs(2), ..Default::default() });
    let file = poll("the file is open", || client.open("/data/f").map_err(|error| error.to_string()));
    proxy.close();
    poll("the worker's breaker opens", || {
        file.read_at(&mut [0], 0).unwrap_err();
        (local.under_store("/data")["breaker"] != "closed").then_some(()).ok_or(String::new())
    });
    assert_degraded(&local, "does not answer", "citius_mount_breaker");
    proxy.open();
    wait_for_warning(&local.client(), "/data", false);
}

#[test]
fn a_slow_store_is_named_but_does_not_count_as_failing() {
    let prefix = Prefix::new("health/slow");
    prefix.put_all((0..4).map(|number| (number.to_string(), b"content".to_vec())));
    let proxy = Proxy::start(prefix.endpoint());
    let local = prefix.local_at(&format!("http://{}", proxy.address()));
    proxy.delay_requests(Duration::from_millis(600));
    local.run(&["cat", "/data/*"]);
    assert_degraded(&local, "the under-store of /data is slow", "citius_mount_request_seconds_sum");
    assert!(crate::full_disk::get(&local, "/metrics").contains(&format!("{FAILING} 0")));
}
