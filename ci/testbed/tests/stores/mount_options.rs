//! Mount options of all backends: aliases, suggestions for misspelt names, and redaction of secrets.

use citius_testbed::{REGISTRY, open};
use citius_understore::{Backend, Error, MountSpec, is_shown};

fn backend_of(uri: &str) -> &'static Backend {
    let scheme = uri.split(':').next().unwrap();
    REGISTRY.backends().find(|backend| backend.schemes().contains(&scheme)).unwrap()
}

#[test]
fn secrets_are_redacted() {
    let spec = MountSpec::new("s3://key:hidden1@b")
        .option("aws_secret_access_key", "hidden2")
        .option("aws_endpoint", "http://u:hidden3@h:1/")
        .option("aws_region", "shown");
    let text = format!("{spec:?} {}", open(&spec).unwrap_err());
    assert!(!text.contains("hidden") && text.contains("shown"), "{text}");
}

#[test]
fn aliases_translate_to_own_options() {
    let is_the_same = |uri: &str, pairs: &[(&str, &str, &str)]| {
        let by = |pick: fn(&(&str, &str, &str)) -> (String, String)| {
            pairs.iter().map(pick).fold(MountSpec::new(uri), |spec, (name, value)| spec.option(name, value))
        };
        let by_alias = by(|(alias, _, value)| ((*alias).to_owned(), (*value).to_owned()));
        let by_own = by(|(_, own, value)| ((*own).to_owned(), (*value).to_owned()));
        assert!(backend_of(uri).translate(&by_alias).unwrap() == by_own, "{uri}");
        // An alias and its option with different values are rejected.
        let (alias, own, _) = pairs[0];
        let both = MountSpec::new(uri).option(alias, "hidden-1").option(own, "hidden-2");
        let error = open(&both).unwrap_err().to_string();
        assert!(error.contains(alias) && error.contains(own) && !error.contains("hidden"), "{error}");
    };
    is_the_same(
        "gs://b",
        &[
            ("fs.gcs.accessKeyId", "google_hmac_access_id", "id"),
            ("fs.gcs.secretAccessKey", "google_hmac_secret", "secret"),
            ("fs.gcs.credential.path", "google_application_credentials", "/f"),
            ("google.cloud.auth.service.account.json.keyfile", "google_service_account", "/f"),
        ],
    );
    is_the_same(
        "hdfs://nn:1/",
        &[
            ("alluxio.security.underfs.hdfs.kerberos.client.principal", "kerberos_principal", "me@REALM"),
            ("alluxio.security.underfs.hdfs.kerberos.client.keytab.file", "kerberos_keytab", "/f"),
        ],
    );
    is_the_same("gcs://b", &[("fs.gs.auth.service.account.json.keyfile", "google_service_account", "/f")]);
    is_the_same(
        "oss://b",
        &[
            ("fs.oss.accessKeyId", "oss_access_key_id", "id"),
            ("fs.oss.accessKeySecret", "oss_access_key_secret", "secret"),
            ("fs.oss.securityToken", "oss_security_token", "token"),
            ("fs.oss.endpoint", "oss_endpoint", "oss-cn-hangzhou.aliyuncs.com"),
        ],
    );
    is_the_same(
        "webdav://h/",
        &[
            ("alluxio.underfs.web.username", "webdav_user", "me"),
            ("alluxio.underfs.web.password", "webdav_password", "secret"),
        ],
    );
}

/// An alias without an option would be rejected as unknown, by a name that the user did not write.
#[tokio::test]
async fn every_alias_names_an_existing_option() {
    for backend in REGISTRY.backends() {
        let uri = match backend.schemes()[0] {
            "abfs" => "abfs://c@a.dfs.core.windows.net".to_owned(),
            scheme => format!("{scheme}://b"),
        };
        for name in
            backend.aliases().iter().flat_map(|alias| [alias.name, alias.option]).filter(|name| !name.is_empty())
        {
            let opened = open(&MountSpec::new(&*uri).option(name, "x"));
            assert!(!matches!(opened, Err(Error::UnknownOption { .. })), "{name} of {uri}");
        }
    }
}

/// An alias must be redacted like the option that it stands for.
#[test]
fn aliases_are_redacted_like_their_options() {
    for backend in REGISTRY.backends() {
        for alias in backend.aliases().iter().filter(|alias| !alias.option.is_empty()) {
            assert!(is_shown(alias.option) || !is_shown(alias.name), "{} is shown", alias.name);
        }
    }
    let secrets = [
        "s3a.secretKey",
        "fs.s3a.bucket.b.secret.key",
        "fs.gcs.secretAccessKey",
        "fs.oss.accessKeySecret",
        "fs.swift.password",
        "fs.azure.account.key.a.dfs.core.windows.net",
        "fs.azure.sas.c.a.blob.core.windows.net",
        "password",
        "token",
        "alluxio.underfs.web.password",
    ];
    let spec = secrets.iter().fold(MountSpec::new("s3://b"), |spec, name| spec.option(*name, "hidden"));
    let spec =
        spec.option("fs.s3a.endpoint", "key:hidden@h").option("alluxio.underfs.s3.endpoint", "http://shown:9000");
    let text = format!("{spec:?} {:?} {}", REGISTRY.redacted_options(&spec), open(&spec).unwrap_err());
    assert!(!text.contains("hidden") && text.contains("http://shown:9000"), "{text}");
}

/// A misspelt name of another program must be corrected to a name of that program.
#[test]
fn misspelt_alias_gets_a_suggestion() {
    for (uri, written, meant) in [
        ("s3://b", "fs.s3a.acces.key", "fs.s3a.access.key"),
        ("s3://b", "fs.s3a.bucket.b.acces.key", "fs.s3a.access.key"),
        ("s3://b", "s3a.acceskeyid", "s3a.accessKeyId"),
        ("gs://b", "fs.gcs.acessKeyId", "fs.gcs.accessKeyId"),
        ("oss://b", "fs.oss.accessKeySecrt", "fs.oss.accessKeySecret"),
        ("abfs://c@a.dfs.core.windows.net", "fs.azure.acount.key", "fs.azure.account.key"),
        ("swift://c", "fs.swift.pasword", "fs.swift.password"),
        ("webdav://h", "pasword", "password"),
        ("s3://b", "aws_acces_key_id", "aws_access_key_id"),
    ] {
        let error = open(&MountSpec::new(uri).option(written, "hidden")).unwrap_err().to_string();
        assert!(error.contains(&format!("did you mean {meant}?")), "{written}: {error}");
        assert!(!error.contains("hidden"), "{written}: {error}");
    }
    let error = open(&MountSpec::new("s3://b").option("colour", "1")).unwrap_err().to_string();
    assert!(error.contains("the usual ones are") && !error.contains("did you mean"), "{error}");
}

/// Regression: users who passed all their Hadoop settings got a list of our options for each setting that has no
/// meaning here.
#[test]
fn tuning_options_of_other_programs_are_rejected_briefly() {
    for (uri, name) in [
        ("s3://b", "fs.s3a.impl"),
        ("s3://b", "fs.s3a.connection.maximum"),
        ("s3a://b", "fs.s3a.fast.upload"),
        ("s3a://b", "fs.s3a.bucket.b.threads.max"),
        ("s3a://b", "fs.s3a.multipart.size"),
        ("s3://b", "alluxio.underfs.s3.threads.max"),
        ("oss://b", "fs.oss.impl"),
        ("gs://b", "fs.gs.project.id"),
        ("abfs://c@a.dfs.core.windows.net", "fs.azure.write.request.size"),
        ("hdfs://nn:1", "alluxio.user.file.buffer.bytes"),
    ] {
        let error = open(&MountSpec::new(uri).option(name, "1")).unwrap_err().to_string();
        assert!(error.contains("leave it out") && error.len() < 250, "{name}: {error}");
    }
}

/// Regression: each of these mounts opened, and ignored an option without a word.
#[tokio::test]
async fn options_without_effect_are_refused() {
    const AWS_KEYS: &str = "aws_access_key_id=i aws_secret_access_key=hidden";
    const OSS_KEYS: &str = "oss_access_key_id=i oss_access_key_secret=hidden";
    const AZURE: &str = "abfs://c@a.dfs.core.windows.net";
    for (uri, others, refused) in [
        ("s3://b", AWS_KEYS, "aws_skip_signature=true"),
        ("s3://b", AWS_KEYS, "aws_web_identity_token_file=/f"),
        ("s3://b", AWS_KEYS, "aws_role_session_name=s"),
        ("s3://b", AWS_KEYS, "aws_copy_if_not_exists=multipart"),
        ("s3://b", AWS_KEYS, "aws_sse_customer_key_base64=hidden"),
        ("s3://b", "aws_skip_signature=true", "aws_role_arn=r"),
        ("s3://b", "", "aws_session_token=hidden"),
        ("s3://b", "", "aws_skip_signature=ture"),
        ("gs://b", "google_bearer_token=hidden", "google_skip_signature=true"),
        ("gs://b", "google_application_credentials=/f", "google_bearer_token=hidden"),
        ("oss://b.oss-r.aliyuncs.com", OSS_KEYS, "oss_role_arn=r"),
        ("oss://b.oss-r.aliyuncs.com", OSS_KEYS, "oss_request_payer=me"),
        ("oss://b.oss-r.aliyuncs.com", "", "oss_role_arn=r"),
        (AZURE, "azure_storage_account_key=a2V5", "azure_storage_token=hidden"),
        (AZURE, "azure_storage_client_id=c", "azure_storage_client_secret=hidden"),
        (AZURE, "", "azure_storage_account_name=other"),
        ("swift://c", "swift_storage_url=https://h swift_token=hidden", "os_password=hidden"),
    ] {
        let options = others.split_whitespace().chain([refused]).map(|option| option.split_once('=').unwrap());
        let error =
            open(&options.fold(MountSpec::new(uri), |spec, (name, value)| spec.option(name, value))).unwrap_err();
        let is_named = matches!(&error, Error::InvalidOption { option, .. } if refused.starts_with(option.as_str()));
        assert!(is_named && !error.to_string().contains("hidden"), "{refused}: {error}");
    }
}
