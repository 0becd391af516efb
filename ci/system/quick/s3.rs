//! S3 from both sides, without an installed server: one Citius serves a folder through its S3 endpoint, and another
//! mounts that bucket as its under-store.

use crate::support::{Process, noise, put};
use crate::{LENGTHS, local_with_folder, write};
use citius_client::CreateOptions;
use citius_client::WriteType::{CacheThrough, Through};
use citius_understore::{MountSpec, StorePath};
use tempfile::TempDir;

struct Bucket {
    spec: MountSpec,
    server: Process,
    /// The objects, as plain files.
    folder: TempDir,
}

impl Bucket {
    /// Starts a bucket, with the key of a user who has this role.
    fn start(role: &str) -> Self {
        let (server, folder) = local_with_folder(&[]);
        server.run(&["user", "add", "cache", "--role", role]);
        server.run(&["chmod", "755", "/data"]);
        let key = citius_s3::key_of_user(&server.client().issue_token("cache", "test", None).unwrap()).unwrap();
        let spec = MountSpec::new("s3://data")
            .option("aws_endpoint", server.json(&["s3", "env", "--key=default"])["AWS_ENDPOINT_URL"].as_str().unwrap())
            .option("aws_region", citius_s3::REGION)
            .option("aws_access_key_id", &key.id)
            .option("aws_secret_access_key", key.secret.expose())
            .option("aws_allow_http", "true");
        Self { spec, server, folder }
    }

    /// Starts another Citius, with the bucket at `/data`.
    fn mount(&self) -> Process {
        // The endpoint reserves the names of attribute objects for its own under-store.
        Process::mounting(&self.spec, &["--option=attributes=masters"])
    }

    fn object(&self, key: &str) -> Option<Vec<u8>> {
        std::fs::read(self.folder.path().join(key)).ok()
    }
}

#[test]
fn an_existing_object_is_listed_and_read_and_then_served_from_the_cache() {
    let mut bucket = Bucket::start("superuser");
    let bytes = noise(3 << 20, 1);
    put(bucket.folder.path().join("table/part"), &bytes);
    let local = bucket.mount();
    assert_eq!(local.text(&["ls", "/data/table"]), "part\n");
    assert!(local.run(&["cat", "/data/table/part"]) == bytes, "cold");

    let file = local.client().open("/data/table/part").unwrap();
    bucket.server.kill();
    let mut cached = vec![0; bytes.len()];
    file.read_exact_at(&mut cached, 0).unwrap();
    assert!(cached == bytes, "warm");
}

#[test]
fn writes_renames_and_deletes_are_in_the_bucket_when_they_return() {
    let bucket = Bucket::start("superuser");
    let local = bucket.mount();
    let client = local.client();
    for bytes in LENGTHS.map(|length| noise(length, 1)) {
        write(&client, "/data/old", &bytes, CacheThrough).unwrap();
        assert!(bucket.object("old").unwrap() == bytes);
        client.rename("/data/old", "/data/new", false).unwrap();
        assert!(bucket.object("old").is_none() && bucket.object("new").unwrap() == bytes);
        client.delete("/data/new", false).unwrap();
        assert!(bucket.object("new").is_none());
    }
}

#[test]
fn a_close_fails_if_the_bucket_refuses_the_file() {
    let bucket = Bucket::start("reader");
    let local = bucket.mount();
    let client = local.client();
    for write_type in [CacheThrough, Through] {
        for length in LENGTHS {
            let key = format!("{write_type:?}-{length}");
            let options = CreateOptions { write_type, ..CreateOptions::default() };
            let mut writer = client.create(&format!("/data/{key}"), options).unwrap();
            writer.append(&noise(length, 1)).unwrap();
            assert!(writer.close().is_err(), "{key}");
            assert!(bucket.object(&key).is_none(), "{key}");
        }
    }
}

#[test]
fn the_endpoint_refuses_a_wrong_key() {
    let bucket = Bucket::start("superuser");
    put(bucket.folder.path().join("f"), b"secret");
    let stat = |spec: &MountSpec| {
        let path = StorePath::parse("f").unwrap();
        tokio::runtime::Runtime::new().unwrap().block_on(async { citius_testbed::open(spec)?.stat(&path).await })
    };
    assert_eq!(stat(&bucket.spec).unwrap().len, 6);
    let refusal = stat(&bucket.spec.option("aws_secret_access_key", "wrong")).unwrap_err();
    assert!(refusal.to_string().contains("403"), "{refusal}");
}
