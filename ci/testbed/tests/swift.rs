//! Swift only: two kinds of logins, expiring tokens, and large objects with separate segments.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod logged;
mod scripted;

use std::sync::mpsc::channel;

use bytes::Bytes;
use citius_testbed::open;
use citius_understore::{Condition, Error, FileId, MountSpec, OrphanedWrite, Page, StorePath};
use futures::TryStreamExt;

use self::{
    logged::CapturedLog,
    scripted::{Requests, answer, header, scripted},
};

fn heads(requests: &Requests) -> Vec<String> {
    requests.try_iter().collect()
}

async fn check_error(spec: MountSpec) -> Error {
    open(&spec).unwrap().check().await.unwrap_err()
}

fn v1(auth_url: &str) -> MountSpec {
    MountSpec::new("swift://c/p")
        .option("swift_auth_url", auth_url)
        .option("swift_user", "account:user")
        .option("swift_key", "hidden-value")
        .option("swift_allow_http", "true")
}

/// The header with the file id of a write.
const FILE_ID: &str = "x-object-meta-citius-file";

/// A mount with a token from another login.
fn given(storage: &str) -> MountSpec {
    MountSpec::new("swift://c/p")
        .option("swift_storage_url", format!("{storage}/v1/AUTH_a"))
        .option("swift_token", "hidden-value")
        .option("swift_allow_http", "true")
}

fn login_to(storage: &str, token: &str, lifetime: &str) -> Vec<u8> {
    let url = format!("{storage}/v1/AUTH_a/");
    answer(200, &[("x-auth-token", token), ("x-storage-url", &url), ("x-auth-token-expires", lifetime)], "")
}

fn listing() -> Vec<u8> {
    answer(200, &[("content-type", "application/json")], "[]")
}

/// One login serves many requests. A token is renewed when it is rejected, even if it is new, and before it expires.
/// Regression: a request whose token was rejected within a second of its login was sent again with the same token.
#[tokio::test(flavor = "multi_thread")]
async fn token_is_reused_and_renewed() {
    let (storage, requests) = scripted(vec![listing(), listing(), answer(401, &[], ""), listing(), listing()]);
    let (auth, logins) = scripted(vec![login_to(&storage, "one", "86400"), login_to(&storage, "two", "1")]);
    let store = open(&MountSpec { uri: "swift://c".into(), ..v1(&auth) }).unwrap();
    store.check().await.unwrap();
    store.check().await.unwrap();
    store.check().await.unwrap();
    let tokens: Vec<_> = heads(&requests).iter().map(|head| header(head, "x-auth-token").unwrap().to_owned()).collect();
    assert_eq!(tokens, ["one", "one", "one", "two"]);
    let asked_for: Vec<_> = heads(&logins);
    assert_eq!(asked_for.len(), 2);
    assert_eq!(header(&asked_for[0], "x-auth-user"), Some("account:user"));
    // The second token has expired, and the server accepts no third login.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let error = store.check().await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
}

/// Regression: an overloaded proxy refused tokens that it had just issued, and reads failed for good with "wrong keys".
#[tokio::test(flavor = "multi_thread")]
async fn refusal_of_a_new_token_is_transient() {
    let (storage, _requests) = scripted(vec![answer(401, &[], ""), answer(401, &[], ""), listing()]);
    let (auth, _logins) = scripted(vec![login_to(&storage, "one", "86400"), login_to(&storage, "two", "86400")]);
    let store = open(&MountSpec { uri: "swift://c".into(), ..v1(&auth) }).unwrap();
    let error = store.check().await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("memcached"), "{error:?}");
    store.check().await.unwrap();
}

/// Regression: while logins failed, each waiting request tried its own login after the previous one had failed. The
/// last one got its error minutes later.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_one_failed_login() {
    let (sender, logins) = channel();
    let (hold, held) = channel::<()>();
    let auth = citius_testbed::servers::scripted(8, move |head| {
        sender.send(head.to_owned()).unwrap();
        // Waits until all requests have started.
        let _ = held.recv();
        answer(503, &[], "")
    });
    let store = open(&v1(&auth.unwrap()).option("retries_max", "0")).unwrap();
    let all = futures::future::join_all((0..8).map(|_| store.check()));
    let (heard, ()) = futures::future::join(all, async move { drop(hold) }).await;
    assert!(heard.iter().all(|heard| heard.as_ref().is_err_and(Error::is_transient)), "{heard:?}");
    assert_eq!(logins.try_iter().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn login_errors_are_classified() {
    let log = CapturedLog::of_process();
    let (auth, _requests) = scripted(vec![answer(401, &[], ""), answer(404, &[], ""), answer(200, &[], "")]);
    let error = check_error(v1(&auth)).await;
    assert!(matches!(error, Error::WrongKeys { .. }) && error.to_string().contains("swift_key"), "{error:?}");
    assert!(!format!("{error} {error:?}").contains("hidden"), "{error:?}");
    let error = check_error(v1(&auth)).await;
    assert!(
        matches!(&error, Error::Unreachable { reason, .. } if reason.contains("no login service at this address")),
        "{error:?}"
    );
    let error = check_error(v1(&auth)).await;
    assert!(error.to_string().contains("without a token"), "{error}");

    let missing = [404, 204, 404].map(|status| answer(status, &[], ""));
    let others = [403, 401].map(|status| answer(status, &[], ""));
    let (storage, _requests) = scripted(missing.into_iter().chain(others).collect());
    let given = MountSpec::new("swift://c")
        .option("swift_storage_url", format!("{storage}/v1/AUTH_a"))
        .option("swift_token", "hidden-value")
        .option("swift_allow_http", "true");
    let error = check_error(given.clone()).await;
    assert!(matches!(&error, Error::MissingBucket { bucket, .. } if bucket == "c"), "{error:?}");
    assert!(matches!(check_error(given.clone()).await, Error::PermissionDenied { .. }));
    let error = check_error(given).await;
    assert!(matches!(&error, Error::WrongKeys { reason, .. } if reason.contains("token was refused")), "{error:?}");
    assert!(!log.text().is_empty() && !log.text().contains("hidden"), "{}", log.text());
}

/// Regression: while Swift restarted, with its account server last, a put and a listing returned 404 and the mount
/// reported a missing container.
#[tokio::test(flavor = "multi_thread")]
async fn missing_container_is_reported_only_if_its_account_exists() {
    let answers = [answer(404, &[], ""), answer(204, &[], ""), answer(204, &[], ""), listing()];
    let (storage, requests) = scripted(answers.into());
    let (auth, _logins) = scripted(vec![login_to(&storage, "one", "86400")]);
    open(&v1(&auth)).unwrap().check().await.unwrap();
    let requests: Vec<_> =
        heads(&requests).iter().map(|head| head.split(['?', ' ']).take(2).collect::<String>()).collect();
    assert_eq!(requests, ["get/v1/auth_a/c", "head/v1/auth_a", "head/v1/auth_a/c", "get/v1/auth_a/c"]);
}

/// Swift reports success for a deletion even if it did not find the object.
#[tokio::test(flavor = "multi_thread")]
async fn incomplete_delete_of_a_large_file_is_an_error() {
    let respond = |head: &str| match head.split(' ').next() {
        Some("HEAD") => answer(200, &[("etag", "\"e\""), ("x-static-large-object", "True")], ""),
        Some("DELETE") => answer(200, &[], r#"{"Response Status": "200 OK", "Number Not Found": 1, "Errors": []}"#),
        _ => listing(),
    };
    let storage = citius_testbed::servers::scripted(100, respond).unwrap();
    let (auth, _logins) = scripted(vec![login_to(&storage, "one", "86400")]);
    let error = open(&v1(&auth)).unwrap().delete_file(&StorePath::parse("f").unwrap()).await.unwrap_err();
    assert!(error.is_transient(), "{error:?}");
}

/// Segments are named after their file. If the key leaves no room for that, the file must be small.
#[tokio::test(flavor = "multi_thread")]
async fn large_file_with_too_long_segment_names_is_rejected_without_a_request() {
    let (storage, requests) = scripted(vec![answer(403, &[], "")]);
    let store = open(&given(&storage)).unwrap();
    let write = async |bytes: usize| {
        let key = "n".repeat(199) + "/";
        let path = StorePath::parse(&(key.repeat(4) + &"n".repeat(bytes - 800 - "p/".len())));
        let mut staged = store.stage(&path.unwrap(), FileId([1; 16]), None).await.unwrap();
        staged.write(Bytes::from(vec![0; 9 << 20])).await.unwrap_err()
    };
    let refused = write(1000).await;
    assert!(matches!(refused, Error::InvalidName { .. }), "{refused:?}");
    assert!(refused.to_string().contains("segments named after it"), "{refused}");
    assert!(heads(&requests).is_empty());
    // With enough room, the container for segments is requested.
    let refused = write(900).await;
    assert!(matches!(refused, Error::PermissionDenied { .. }), "{refused:?}");
    assert_eq!(heads(&requests).len(), 1);
}

/// Regression: the new names of the files were short enough, but those of a large file's segments were not. Half of the
/// directory was copied, and every retry failed because the target existed.
#[tokio::test(flavor = "multi_thread")]
async fn directory_rename_checks_segment_names_first() {
    let (sender, requests) = std::sync::mpsc::channel();
    let respond = move |head: &str| {
        let line = head.lines().next().unwrap();
        sender.send(line.to_owned()).unwrap();
        let object = |name: &str| {
            format!(r#"{{"name":"p/d/{name}","hash":"h","bytes":9,"last_modified":"2015-10-21T07:28:00"}}"#)
        };
        match line.split([' ', '?']).take(2).collect::<Vec<_>>()[..] {
            ["HEAD", "/v1/AUTH_a" | "/v1/AUTH_a/c"] => answer(204, &[], ""),
            ["HEAD", "/v1/AUTH_a/c/p/d/large"] => answer(200, &[("etag", "h"), ("x-static-large-object", "True")], ""),
            ["HEAD", "/v1/AUTH_a/c/p/d/small"] => answer(200, &[("etag", "h")], ""),
            ["HEAD", _] => answer(404, &[], ""),
            ["GET", _] if line.contains("nnn") => listing(),
            _ => answer(200, &[], &format!("[{},{}]", object("large"), object("small"))),
        }
    };
    let storage = citius_testbed::servers::scripted(100, respond).unwrap();
    let (auth, _logins) = scripted(vec![login_to(&storage, "one", "86400")]);
    let store = open(&v1(&auth)).unwrap();
    let (from, to) = (StorePath::parse("d").unwrap(), StorePath::parse(&vec!["n".repeat(199); 5].join("/")).unwrap());
    let refused = store.rename(&from, &to, &Condition::MustNotExist).await.unwrap_err();
    assert!(matches!(refused, Error::InvalidName { .. }), "{refused:?}");
    assert!(refused.to_string().contains("segments named after it"), "{refused}");
    let requests: Vec<String> = requests.try_iter().collect();
    assert!(requests.iter().all(|line| line.starts_with("HEAD ") || line.starts_with("GET ")), "{requests:?}");
}

/// Orphaned segments are reported with their file id, so that the master can decide about them. Segments of the current
/// object are not reported.
#[tokio::test(flavor = "multi_thread")]
async fn orphaned_segments_are_reported_with_their_file() {
    let (now, before) = (FileId([1; 16]), FileId([2; 16]));
    let respond = move |head: &str| {
        let line = |id: FileId, number: u32| {
            let name = format!("p/f/{id}-00000007/{number:06}");
            format!(r#"{{"name":"{name}","hash":"h","bytes":9,"last_modified":"2015-10-21T07:28:00"}}"#)
        };
        match head.split([' ', '?']).take(2).collect::<Vec<_>>()[..] {
            ["HEAD", _] => answer(200, &[("etag", "h"), ("x-object-meta-citius-file", &now.to_string())], ""),
            _ => answer(200, &[], &format!("[{},{},{}]", line(now, 1), line(before, 1), line(before, 2))),
        }
    };
    let storage = citius_testbed::servers::scripted(100, respond).unwrap();
    let (auth, _logins) = scripted(vec![login_to(&storage, "one", "86400")]);
    let seen = std::sync::Mutex::new(Vec::new());
    let look = |remnant: &OrphanedWrite| {
        seen.lock().unwrap().push(remnant.clone());
        false
    };
    let swept = open(&v1(&auth)).unwrap().sweep(&look).await.unwrap();
    assert_eq!((swept.seen, swept.removed), (1, 0));
    let left = OrphanedWrite::Upload {
        path: StorePath::parse("f").unwrap(),
        upload_id: format!("{before}-00000007"),
        file_id: Some(before),
        begun_ms: 1_445_412_480_000,
    };
    assert_eq!(seen.into_inner().unwrap(), [left]);
}

/// Regression: a POST of another client had removed the file id from a published file, and the next sweep deleted the
/// segments of that file.
#[tokio::test(flavor = "multi_thread")]
async fn segments_of_a_manifest_are_never_swept() {
    let (now, before) = (FileId([1; 16]), FileId([2; 16]));
    let (sender, deleted) = channel();
    let mut is_there = true;
    let respond = move |head: &str| {
        let segment = |id: FileId| format!("p/f/{id}-00000007/000001");
        let line = |name: String| format!(r#"{{"name":"{name}","hash":"h","bytes":9}}"#);
        match head.split([' ', '?']).take(2).collect::<Vec<_>>()[..] {
            ["HEAD", _] => answer(200, &[("etag", "\"e\""), ("x-static-large-object", "True")], ""),
            ["GET", "/v1/AUTH_a/c/p/f"] => {
                answer(200, &[], &format!("[{}]", line(format!("/c_segments/{}", segment(now)))))
            }
            ["GET", _] if is_there && head.contains(&format!("{before}-")) => {
                answer(200, &[], &format!("[{}]", line(segment(before))))
            }
            ["GET", _] if is_there => answer(200, &[], &format!("[{},{}]", line(segment(now)), line(segment(before)))),
            ["DELETE", name] => {
                is_there = false;
                sender.send(name.to_owned()).unwrap();
                answer(204, &[], "")
            }
            _ => listing(),
        }
    };
    let storage = citius_testbed::servers::scripted(100, respond).unwrap();
    let (auth, _logins) = scripted(vec![login_to(&storage, "one", "86400")]);
    let store = open(&v1(&auth)).unwrap();
    let seen = std::sync::Mutex::new(Vec::new());
    let none_is_kept = |remnant: &OrphanedWrite| {
        seen.lock().unwrap().push(remnant.clone());
        true
    };
    let swept = store.sweep(&none_is_kept).await.unwrap();
    assert_eq!((swept.seen, swept.removed), (1, 1), "{seen:?}");
    assert!(
        matches!(&seen.lock().unwrap()[0], OrphanedWrite::Upload { file_id: Some(id), .. } if *id == before),
        "{seen:?}"
    );
    let deleted: Vec<String> = deleted.try_iter().collect();
    assert!(deleted.iter().all(|name| name.contains(&before.to_string())) && !deleted.is_empty(), "{deleted:?}");
}

/// A store with an `empty` object and `large`, a dynamic large object of ten bytes. Copies of it report `copied_bytes`
/// bytes. Also returns the requests.
fn with_dynamic(copied_bytes: u64) -> (std::sync::Arc<dyn citius_understore::UnderStore>, Requests) {
    const NOTHING: &str = "d41d8cd98f00b204e9800998ecf8427e";
    const DIGEST: &str = "fc5e038d38a57032085441e7fe7010b0";
    let (sender, requests) = channel();
    let mut copy_of = String::new();
    let respond = move |head: &str| {
        sender.send(head.to_ascii_lowercase()).unwrap();
        let look = |bytes: u64, headers: &[(&str, &str)]| {
            let response = String::from_utf8(answer(200, headers, "")).unwrap();
            response.replace("content-length: 0", &format!("content-length: {bytes}")).into_bytes()
        };
        let line = |name: &str, kind: &str| {
            format!(r#"{{"name":"p/{name}","hash":"{NOTHING}","bytes":0,"content_type":"application/{kind}"}}"#)
        };
        match head.split([' ', '?']).take(2).collect::<Vec<_>>()[..] {
            ["HEAD", "/v1/AUTH_a/c/p/large"] => look(10, &[("etag", "\"e\""), ("x-object-manifest", "c_segments/l/")]),
            ["HEAD", "/v1/AUTH_a/c/p/empty"] => look(0, &[("etag", NOTHING)]),
            ["HEAD", "/v1/AUTH_a/c/p/moved"] if !copy_of.is_empty() => {
                let headers = [("etag", "\"m\""), ("x-static-large-object", "True"), (FILE_ID, copy_of.as_str())];
                look(copied_bytes, &headers)
            }
            ["HEAD", "/v1/AUTH_a" | "/v1/AUTH_a/c"] => answer(204, &[], ""),
            ["HEAD", _] => answer(404, &[], ""),
            ["GET", "/v1/AUTH_a/c_segments"] if !head.contains("marker=l") => {
                answer(200, &[], &format!(r#"[{{"name":"l/1","hash":"{DIGEST}","bytes":10}}]"#))
            }
            ["GET", _] if head.contains("moved") || head.contains("marker=l") => listing(),
            ["GET", _] => {
                let lines = [line("", "directory"), line("empty", "octet-stream"), line("large", "octet-stream")];
                answer(200, &[], &format!("[{}]", lines.join(",")))
            }
            ["PUT", "/v1/AUTH_a/c/p/moved"] => {
                copy_of = header(&head.to_ascii_lowercase(), FILE_ID).unwrap().to_owned();
                answer(201, &[], "")
            }
            ["PUT", _] => answer(201, &[("etag", DIGEST)], ""),
            _ => answer(204, &[], ""),
        }
    };
    let storage = citius_testbed::servers::scripted(100, respond).unwrap();
    (open(&given(&storage)).unwrap(), requests)
}

/// Regression: the listing reports a length of zero for it, and so it was read as empty.
#[tokio::test(flavor = "multi_thread")]
async fn dynamic_large_object_is_listed_with_its_real_length() {
    let (store, _requests) = with_dynamic(10);
    let pages: Vec<Page> = store.list(&StorePath::root(), "").try_collect().await.unwrap();
    let entries = pages.into_iter().flat_map(|page| page.entries);
    let entries: Vec<_> = entries.map(|entry| (entry.name, entry.stat.len)).collect();
    assert_eq!(entries, [("empty".to_owned(), 0), ("large".to_owned(), 10)]);
}

/// Regression: the copy never had the expected digest, so the rename failed with a transient error and was retried for
/// ever. On Ceph, the copy was a second manifest of the same segments, which then moved with their folder.
#[tokio::test(flavor = "multi_thread")]
async fn dynamic_large_object_is_renamed_once() {
    let (from, to) = (StorePath::parse("large").unwrap(), StorePath::parse("moved").unwrap());
    let (store, requests) = with_dynamic(10);
    assert_eq!(store.rename(&from, &to, &Condition::Any).await.unwrap().len, 10);
    let changes: Vec<_> =
        heads(&requests).into_iter().filter(|head| !head.starts_with("get ") && !head.starts_with("head ")).collect();
    // Creating the container of segments, copying the only segment, writing its marker, writing the manifest, and
    // deleting the source.
    assert_eq!(changes.len(), 5, "{changes:?}");
    assert_eq!(changes.iter().filter(|head| head.contains("x-copy-from: /c_segments/l/1")).count(), 1, "{changes:?}");
    // The copy has another length. Retrying would not help, so the error is permanent.
    let (store, requests) = with_dynamic(9);
    let refused = store.rename(&from, &to, &Condition::Any).await.unwrap_err();
    assert!(!refused.is_transient(), "{refused:?}");
    assert!(heads(&requests).iter().all(|head| !head.starts_with("delete ")));
}

/// Regression: a copy succeeded but its response was lost. The rename failed, and its retry found its own copy in the
/// way.
#[tokio::test(flavor = "multi_thread")]
async fn copy_with_a_lost_answer_is_recognized() {
    const DIGEST: &str = "fc5e038d38a57032085441e7fe7010b0";
    for (kind, manifest) in [("plain", None), ("large", Some("True"))] {
        let mut made = String::new();
        let respond = move |head: &str| {
            let target = head.split([' ', '?']).nth(1).unwrap_or_default();
            let line = |name: &str| format!(r#"[{{"name":"{name}","hash":"{DIGEST}","bytes":0}}]"#);
            let headers = [("etag", DIGEST), ("x-static-large-object", manifest.unwrap_or("False"))];
            match (head.split(' ').next().unwrap_or_default(), target) {
                ("HEAD", "/v1/AUTH_a/c/p/from") => answer(200, &headers, ""),
                ("HEAD", "/v1/AUTH_a/c/p/to") if !made.is_empty() => answer(200, &headers, ""),
                ("GET", "/v1/AUTH_a/c/p/from") => answer(200, &[], &line("/c_segments/one")),
                ("GET", "/v1/AUTH_a/c/p/to") => answer(200, &[], &line(&made)),
                ("PUT", "/v1/AUTH_a/c/p/to") => {
                    made.insert(0, '/');
                    Vec::new()
                }
                ("PUT", segment) if segment.starts_with("/v1/AUTH_a/c_segments/") => {
                    made = segment.trim_start_matches("/v1/AUTH_a/").to_owned();
                    answer(201, &[("etag", DIGEST)], "")
                }
                ("PUT" | "DELETE", _) => answer(204, &[], ""),
                ("HEAD", "/v1/AUTH_a" | "/v1/AUTH_a/c") => answer(204, &[], ""),
                ("HEAD", _) => answer(404, &[], ""),
                _ => listing(),
            }
        };
        let storage = citius_testbed::servers::scripted(100, respond).unwrap();
        let store = open(&given(&storage).option("retries_max", "1")).unwrap();
        let (from, to) = (StorePath::parse("from").unwrap(), StorePath::parse("to").unwrap());
        let renamed = store.rename(&from, &to, &Condition::MustNotExist).await;
        assert!(renamed.is_ok(), "{kind}: {renamed:?}");
    }
}

/// Credentials in clouds.yaml can be changed without a new mount. A half-written file does no harm.
#[tokio::test(flavor = "multi_thread")]
async fn keys_rotate_in_clouds_yaml() {
    let (storage, requests) = scripted((0..4).map(|_| listing()).collect());
    let logins = ["one", "two"].map(|token| login_to(&storage, token, "86400")).into_iter().collect();
    let (auth, logins) = scripted(logins);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("clouds.yaml");
    let write = |user: &str| {
        let text = format!(
            "clouds: {{ours: {{auth_type: v1password, auth: {{auth_url: '{auth}', username: '{user}', password: hidden-value}}}}}}"
        );
        std::fs::write(&file, text).unwrap();
    };
    write("account:first");
    let spec = MountSpec::new("swift://c").option("cloud", "ours").option("swift_allow_http", "true");
    let store = open(&spec.option("os_client_config_file", file.display().to_string())).unwrap();
    let pause = || tokio::time::sleep(std::time::Duration::from_millis(1100));
    store.check().await.unwrap();
    std::fs::write(&file, "clouds: {ours: {auth: {password: 'hidden-").unwrap();
    pause().await;
    store.check().await.unwrap();
    write("account:second-one");
    pause().await;
    store.check().await.unwrap();
    store.check().await.unwrap();
    let tokens: Vec<_> = heads(&requests).iter().map(|head| header(head, "x-auth-token").unwrap().to_owned()).collect();
    assert_eq!(tokens, ["one", "one", "two", "two"]);
    let users: Vec<_> = heads(&logins).iter().map(|head| header(head, "x-auth-user").unwrap().to_owned()).collect();
    assert_eq!(users, ["account:first", "account:second-one"]);
}

/// A login response as in the documentation of Keystone version 3.
fn keystone(token: &str, catalog: &str) -> Vec<u8> {
    let body = format!("{{\"token\":{{\"expires_at\":\"2100-01-01T00:00:00.000000Z\",\"catalog\":{catalog}}}}}");
    answer(201, &[("x-subject-token", token), ("content-type", "application/json")], &body)
}

fn catalog(storage: &str) -> String {
    let endpoint = |interface: &str, region: &str, url: &str| {
        format!(
            "{{\"id\":\"1\",\"interface\":\"{interface}\",\"region\":\"{region}\",\"region_id\":\"{region}\",\"url\":\"{url}\"}}"
        )
    };
    let (here, there) = (format!("{storage}/v1/AUTH_a"), "http://127.0.0.1:1/other");
    let endpoints =
        [endpoint("public", "Here", &here), endpoint("admin", "Here", there), endpoint("public", "There", there)];
    format!(
        "[{{\"type\":\"identity\",\"name\":\"keystone\",\"endpoints\":[]}},\
         {{\"type\":\"object-store\",\"name\":\"swift\",\"endpoints\":[{}]}}]",
        endpoints.join(",")
    )
}

fn by_password(auth_url: &str) -> MountSpec {
    MountSpec::new("swift://c")
        .option("os_auth_url", auth_url)
        .option("os_username", "user")
        .option("os_password", "hidden-value")
        .option("os_project_name", "project")
        .option("swift_allow_http", "true")
}

#[tokio::test(flavor = "multi_thread")]
async fn keystone_login_gives_a_token_and_the_endpoint() {
    let log = CapturedLog::of_process();
    let (storage, requests) = scripted(vec![listing(), listing()]);
    let (auth, logins) = scripted(vec![
        keystone("hidden-by-password", &catalog(&storage)),
        keystone("hidden-by-application", &catalog(&storage)),
        keystone("x", &catalog(&storage)),
        keystone("x", "[]"),
        answer(
            401,
            &[],
            "{\"error\":{\"code\":401,\"message\":\"The request you have made requires authentication.\"}}",
        ),
    ]);
    open(&by_password(&auth).option("os_region_name", "Here")).unwrap().check().await.unwrap();
    assert_eq!(header(&requests.recv().unwrap(), "x-auth-token"), Some("hidden-by-password"));
    assert!(logins.recv().unwrap().starts_with("post /v3/auth/tokens "));

    let application = MountSpec::new("swift://c")
        .option("os_auth_url", format!("{auth}/v3/"))
        .option("os_application_credential_id", "id")
        .option("os_application_credential_secret", "hidden-value")
        .option("os_region_name", "Here")
        .option("os_interface", "publicURL")
        .option("swift_allow_http", "true");
    open(&application).unwrap().check().await.unwrap();
    assert_eq!(header(&requests.recv().unwrap(), "x-auth-token"), Some("hidden-by-application"));
    assert!(logins.recv().unwrap().starts_with("post /v3/auth/tokens "));

    let error = check_error(by_password(&auth)).await;
    assert!(matches!(&error, Error::WrongRegion { reason, .. } if reason.contains("Here, There")), "{error:?}");
    let error = check_error(by_password(&auth).option("os_region_name", "Here")).await;
    assert!(matches!(&error, Error::WrongRegion { reason, .. } if reason.contains("no project")), "{error:?}");
    let error = check_error(by_password(&auth)).await;
    assert!(
        matches!(&error, Error::WrongKeys { reason, .. } if reason.contains("requires authentication")),
        "{error:?}"
    );
    assert!(!format!("{error} {error:?}").contains("hidden"), "{error:?}");
    assert!(!log.text().is_empty() && !log.text().contains("hidden"), "{}", log.text());
}

/// Large objects on servers that store manifests in two different ways.
#[cfg(feature = "all-servers")]
mod large {
    use std::{ops::Range, sync::Arc};

    use bytes::Bytes;
    use citius_testbed::servers::Swift;
    use citius_testbed::servers::{CephGateway, CephStore, call};
    use citius_understore::{Condition, Depth, FileId, Part, Settled, StagedBody, StagedRecord, StorePath, UnderStore};
    use http::Request;

    use super::*;

    fn path(text: &str) -> StorePath {
        StorePath::parse(text).unwrap()
    }

    async fn put(store: &Arc<dyn UnderStore>, at: &str, content: Vec<u8>, id: u8) {
        let mut staged = store.stage(&path(at), FileId([id; 16]), None).await.unwrap();
        staged.write(Bytes::from(content)).await.unwrap();
        staged.publish(&Condition::Any).await.unwrap();
    }

    async fn get(store: &Arc<dyn UnderStore>, at: &str) -> Vec<u8> {
        let len = store.stat(&path(at)).await.unwrap().len;
        part_of(store, at, 0..len).await
    }

    async fn part_of(store: &Arc<dyn UnderStore>, at: &str, range: Range<u64>) -> Vec<u8> {
        let stat = store.stat(&path(at)).await.unwrap();
        let mut received = Vec::new();
        let mut sink = |_: u64, bytes: &[u8]| received.extend_from_slice(bytes);
        store.read(&path(at), &stat.token, range, &mut sink).await.unwrap();
        received
    }

    /// Accesses the server directly, like another program.
    struct OtherClient<'a> {
        auth_url: String,
        keys: (&'a str, &'a str),
        container: &'a str,
    }

    impl OtherClient<'_> {
        async fn segments(&self) -> Vec<String> {
            let listed = self.request("GET", "_segments", &[], "").await;
            String::from_utf8(listed.to_vec()).unwrap().lines().map(str::to_owned).collect()
        }

        async fn request(&self, method: &str, behind: &str, headers: &[(&str, &str)], content: &str) -> Bytes {
            self.call(method, behind, headers, content).await.into_body()
        }

        /// Sends a request for the URL of the container plus `behind`.
        async fn call(
            &self,
            method: &str,
            behind: &str,
            headers: &[(&str, &str)],
            content: &str,
        ) -> http::Response<Bytes> {
            let (user, key) = self.keys;
            let login = Request::get(&self.auth_url).header("x-auth-user", user).header("x-auth-key", key);
            let login = call(login.body(Bytes::new()).unwrap()).await.unwrap();
            let url = format!("{}/{}{behind}", login.headers()["x-storage-url"].to_str().unwrap(), self.container);
            let ask =
                Request::builder().method(method).uri(url).header("x-auth-token", &login.headers()["x-auth-token"]);
            let ask = headers.iter().fold(ask, |ask, (name, value)| ask.header(*name, *value));
            let response = call(ask.body(Bytes::copy_from_slice(content.as_bytes())).unwrap()).await.unwrap();
            assert!(response.status().is_success(), "{method} {behind}: {response:?}");
            response
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn on_ceph() {
        let server = CephGateway::start(CephStore::Memory).await.unwrap();
        let store = open(&server.swift_mount("p")).unwrap();
        let (auth_url, keys, container) = (server.swift_auth_url(), server.swift_keys(), server.container());
        let other = OtherClient { auth_url, keys, container };
        check_segments_are_deleted_with_their_object(&other, &store).await;
        check_directory_rename_with_large_files(&other, &store).await;
        check_published_file_is_never_swept(&other, &store).await;
        check_foreign_dynamic_large_object(&other, &store).await;
        check_foreign_copy_keeps_shared_segments(&other, &store).await;
        server.stop().unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn on_swift() {
        let mut server = Swift::start().await.unwrap();
        // Swift deletes a thousand segments in one request, which a busy machine may not finish within the default. A
        // retry then returns while the first attempt still runs, and the next step sees its segments.
        let store = open(&server.mount("p").option("request_timeout", "300s")).unwrap();
        mount_errors_are_classified(&server).await;
        let other = OtherClient { auth_url: server.auth_url(), keys: server.keys(), container: server.container() };
        check_segments_are_deleted_with_their_object(&other, &store).await;
        check_directory_rename_with_large_files(&other, &store).await;
        check_more_parts_than_one_manifest_holds(&other, &store).await;
        check_published_file_is_never_swept(&other, &store).await;
        check_foreign_dynamic_large_object(&other, &store).await;
        check_nested_manifest(&other, &store).await;
        check_foreign_manifest_of_named_files(&other, &store).await;
        check_foreign_copy_keeps_shared_segments(&other, &store).await;
        // The killed server had its tokens in memory only.
        put(&store, "before", vec![1; 10], 1).await;
        server.restart().await.unwrap();
        assert_eq!(get(&store, "before").await, vec![1; 10]);
        server.stop().unwrap();
    }

    async fn check_segments_are_deleted_with_their_object(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
        put(store, "large", vec![1; 9 << 20], 1).await;
        assert_eq!(other.segments().await.len(), 2);
        put(store, "large", vec![2; 17 << 20], 2).await;
        assert_eq!(other.segments().await.len(), 3, "segments of the replaced file remain");
        store.rename(&path("large"), &path("moved"), &Condition::MustNotExist).await.unwrap();
        let left = other.segments().await;
        assert!(left.len() == 3 && left.iter().all(|name| name.starts_with("p/moved/")), "{left:?}");
        assert_eq!(get(store, "moved").await, vec![2; 17 << 20]);
        put(store, "moved", vec![3; 10], 3).await;
        assert!(other.segments().await.is_empty(), "segments remain after a small file replaced the large one");
        put(store, "moved", vec![4; 9 << 20], 4).await;
        store.delete_file(&path("moved")).await.unwrap();
        assert!(other.segments().await.is_empty(), "segments remain after the deletion");
    }

    /// Regression: Ceph lists a large object with the length of its manifest and the digest of empty content. The
    /// client used these as its version, so listings disagreed with stat, and a directory with a large file could not
    /// be renamed.
    async fn check_directory_rename_with_large_files(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
        for (number, name) in ["d/large", "d/e/large", "d/empty", "d/small"].into_iter().enumerate() {
            let len = if name.ends_with("large") { 9 << 20 } else { number - 2 };
            put(store, name, vec![number as u8; len], 10 + number as u8).await;
        }
        let pages: Vec<Page> = store.list(&path("d"), "").try_collect().await.unwrap();
        let entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
        assert_eq!(
            entries.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(),
            ["e", "empty", "large", "small"]
        );
        for entry in &entries[1..] {
            let stat = store.stat(&path("d").join(&entry.name).unwrap()).await.unwrap();
            assert_eq!((entry.stat.len, &entry.stat.token), (stat.len, &stat.token), "{}", entry.name);
        }
        store.rename(&path("d"), &path("n"), &Condition::MustNotExist).await.unwrap();
        assert_eq!(get(store, "n/large").await, vec![0; 9 << 20]);
        assert_eq!(get(store, "n/e/large").await, vec![1; 9 << 20]);
        assert!(store.stat(&path("d")).await.is_err_and(|error| error.is_not_found()));
        let left = other.segments().await;
        assert!(left.len() == 4 && left.iter().all(|name| name.starts_with("p/n/")), "{left:?}");
        store.delete_dir(&path("n"), Depth::Recursive).await.unwrap();
        assert!(other.segments().await.is_empty(), "segments remain after the recursive deletion");
    }

    async fn mount_errors_are_classified(server: &Swift) {
        let good = server.mount("");
        open(&good).unwrap().check().await.unwrap();
        let error = check_error(good.clone().option("swift_key", "wrong")).await;
        assert!(matches!(error, Error::WrongKeys { .. }), "{error:?}");
        let error = check_error(MountSpec { uri: "swift://no-such-container".into(), ..good }).await;
        assert!(matches!(&error, Error::MissingBucket { bucket, .. } if bucket == "no-such-container"), "{error:?}");
    }

    async fn check_more_parts_than_one_manifest_holds(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
        const PARTS: u32 = 1003;
        // Parts of 4 bytes, as if a client had uploaded them: the parts of a real write would have 8 GB.
        let (file_id, text) = (FileId([5; 16]), |number: u32| format!("{number:04}"));
        let upload_id = format!("{file_id}-00000000");
        let numbers: Vec<u32> = (1..=PARTS).collect();
        let mut parts = Vec::new();
        for batch in numbers.chunks(32) {
            let puts = batch.iter().map(|number| async move {
                let segment = format!("_segments/p/many/{file_id}-00000000/{number:06}");
                let response = other.call("PUT", &segment, &[], &text(*number)).await;
                let tag = response.headers()["etag"].to_str().unwrap().trim_matches('"').to_owned();
                Part { number: *number, len: 4, tag }
            });
            parts.extend(futures::future::join_all(puts).await);
        }
        let in_an_hour = std::time::SystemTime::now() + std::time::Duration::from_secs(3600);
        let publish_by_ms = in_an_hour.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as u64;
        let body = StagedBody::Upload { upload_id, parts, publish_by_ms: Some(publish_by_ms) };
        let record = StagedRecord { path: path("many"), file_id, len: u64::from(PARTS) * 4, body };
        store.publish(&record, &Condition::MustNotExist).await.unwrap();
        let whole: Vec<u8> = numbers.iter().flat_map(|number| text(*number).into_bytes()).collect();
        for name in ["many", "moved"] {
            if name == "moved" {
                store.rename(&path("many"), &path(name), &Condition::MustNotExist).await.unwrap();
            }
            assert_eq!(store.stat(&path(name)).await.unwrap().len, whole.len() as u64);
            // Swift sends such small segments at one per second, after the first ten.
            for range in [0..32, 3990..4012, 2001..2010] {
                let expected = &whole[range.start as usize..range.end as usize];
                assert_eq!(part_of(store, name, range).await, expected);
            }
        }
        store.delete_file(&path("moved")).await.unwrap();
    }

    /// Sweeping everything and settling an old write must not damage the published file.
    async fn check_published_file_is_never_swept(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
        let mut staged = store.stage(&path("kept"), FileId([6; 16]), None).await.unwrap();
        staged.write(Bytes::from(vec![6; 9 << 20])).await.unwrap();
        let record = StagedRecord::decode(&staged.seal().await.unwrap().encode()).unwrap();
        let token = staged.publish(&Condition::MustNotExist).await.unwrap();
        staged.abandon().await.unwrap();
        assert_eq!(store.settle(&record).await.unwrap(), Settled::Published(token));
        // Also without the header that has the file id.
        for headers in [None, Some([("x-object-meta-colour", "blue")])] {
            if let Some(headers) = headers {
                other.request("POST", "/p/kept", &headers, "").await;
            }
            let swept = store.sweep(&|remnant| matches!(remnant, OrphanedWrite::Upload { .. })).await.unwrap();
            assert_eq!(swept.seen, 0);
        }
        assert_eq!(get(store, "kept").await, vec![6; 9 << 20]);
        store.delete_file(&path("kept")).await.unwrap();
    }

    /// A dynamic large object whose segments lie beside it, as Hadoop's Swift driver writes them. It moves with its
    /// directory.
    async fn check_foreign_dynamic_large_object(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
        for (name, content) in [("x/1", "one "), ("x/2", "two ")] {
            other.request("PUT", &format!("/p/d/{name}"), &[], content).await;
        }
        let segments = format!("{}/p/d/x/", other.container);
        other.request("PUT", "/p/d/dynamic", &[("x-object-manifest", &segments), ("content-length", "0")], "").await;
        assert_eq!(get(store, "d/dynamic").await, b"one two ");
        store.rename(&path("d"), &path("e"), &Condition::MustNotExist).await.unwrap();
        assert_eq!(get(store, "e/dynamic").await, b"one two ");
        store.delete_dir(&path("e"), Depth::Recursive).await.unwrap();
        assert!(other.segments().await.is_empty());
    }

    /// Another client copies and moves a large object by its manifest alone. Regressions: deleting the copy deleted the
    /// segments of both, and a sweep deleted the segments of the moved object.
    async fn check_foreign_copy_keeps_shared_segments(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
        let content = vec![8; 9 << 20];
        put(store, "first", content.clone(), 8).await;
        let copy = async || {
            let from = format!("/{}/p/first", other.container);
            let headers = [("x-copy-from", from.as_str()), ("content-length", "0")];
            other.request("PUT", "/p/second?multipart-manifest=get", &headers, "").await;
        };
        copy().await;
        store.delete_file(&path("second")).await.unwrap();
        assert_eq!(get(store, "first").await, content);
        copy().await;
        other.request("DELETE", "/p/first", &[], "").await;
        store.sweep(&|remnant| matches!(remnant, OrphanedWrite::Upload { .. })).await.unwrap();
        assert_eq!(get(store, "second").await, content);
        other.request("DELETE", "/p/second", &[], "").await;
        for name in other.segments().await {
            other.request("DELETE", &format!("_segments/{name}"), &[], "").await;
        }
    }

    /// Regression: deleting a large object that consists of normal files deleted these files.
    async fn check_foreign_manifest_of_named_files(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
        other.request("PUT", "/p/day1", &[], "one ").await;
        other.request("PUT", "/p/day2", &[], "two ").await;
        let manifest = ["day1", "day2"].map(|name| format!(r#"{{"path":"/{}/p/{name}"}}"#, other.container)).join(",");
        other.request("PUT", "/p/all?multipart-manifest=put", &[], &format!("[{manifest}]")).await;
        store.rename(&path("all"), &path("both"), &Condition::MustNotExist).await.unwrap();
        assert_eq!(get(store, "both").await, b"one two ");
        assert!(store.stat(&path("all")).await.is_err_and(|error| error.is_not_found()));
        other.request("PUT", "/p/all?multipart-manifest=put", &[], &format!("[{manifest}]")).await;
        store.delete_file(&path("all")).await.unwrap();
        assert_eq!((get(store, "day1").await, get(store, "day2").await), (b"one ".to_vec(), b"two ".to_vec()));
        store.delete_file(&path("both")).await.unwrap();
        assert!(other.segments().await.is_empty(), "segments of the copy remain");
    }

    /// A manifest that refers to a manifest. Its copy has another etag.
    async fn check_nested_manifest(other: &OtherClient<'_>, store: &Arc<dyn UnderStore>) {
        other.request("PUT", "_segments/y", &[], "one ").await;
        let manifest = |segment: &str| format!(r#"[{{"path":"/{}{segment}"}}]"#, other.container);
        other.request("PUT", "_segments/inner?multipart-manifest=put", &[], &manifest("_segments/y")).await;
        other.request("PUT", "/p/nested?multipart-manifest=put", &[], &manifest("_segments/inner")).await;
        put(store, "target", vec![0; 3], 7).await;
        assert_eq!(get(store, "nested").await, b"one ");
        store.rename(&path("nested"), &path("target"), &Condition::Any).await.unwrap();
        assert_eq!(get(store, "target").await, b"one ");
        store.delete_file(&path("target")).await.unwrap();
        // These segments are not named after the file and may belong to somebody else.
        assert_eq!(other.segments().await, ["inner", "y"]);
        other.request("DELETE", "_segments/inner", &[], "").await;
        other.request("DELETE", "_segments/y", &[], "").await;
    }
}
