//! Keeps secrets out of errors, logs and listings: [`redact`] removes credentials from URIs, and [`is_shown`] knows the
//! options whose values are harmless.

/// Options whose values may be shown. All others count as secrets, so that an option that a library adds later cannot
/// leak because it is missing here.
const SHOWN: &[&str] = &[
    "aws_profile",
    "aws_region",
    "region",
    "aws_default_region",
    "aws_endpoint",
    "aws_endpoint_url",
    "endpoint",
    "endpoint_url",
    "aws_allow_http",
    "allow_http",
    "aws_bucket",
    "bucket",
    "aws_skip_signature",
    "skip_signature",
    "aws_virtual_hosted_style_request",
    "virtual_hosted_style_request",
    "aws_unsigned_payload",
    "unsigned_payload",
    "aws_checksum_algorithm",
    "checksum_algorithm",
    "aws_conditional_put",
    "conditional_put",
    "aws_role_arn",
    "aws_server_side_encryption",
    "aws_sse_kms_key_id",
    "aws_sse_bucket_key_enabled",
    "aws_ec2_metadata_disabled",
    "events_queue",
    "aws_request_payer",
    "request_payer",
    "azure_storage_account_name",
    "azure_storage_endpoint",
    "azure_storage_tenant_id",
    "azure_tenant_id",
    "azure_storage_use_emulator",
    "azure_use_azure_cli",
    "azure_skip_signature",
    "azure_credential_type",
    "azure_allow_http",
    "swift_auth_url",
    "swift_storage_url",
    "swift_allow_http",
    "os_cloud",
    "cloud",
    "os_client_config_file",
    "os_auth_url",
    "os_region_name",
    "os_interface",
    "role_arn",
    "sftp_user",
    "sftp_key_file",
    "sftp_known_hosts",
    "webdav_user",
    "ca_certificate_file",
    "allow_invalid_certificates",
    "hf_endpoint",
    "hadoop_user",
    "hdfs_conf_dir",
    "alluxio.underfs.hdfs.configuration",
    "hdfs_replication",
    "hdfs_block_size",
    "dfs.replication",
    "dfs.blocksize",
    "kerberos_principal",
    "google_base_url",
    "base_url",
    "google_allow_http",
    "google_skip_signature",
    "google_user_project",
    "oss_endpoint",
    "oss_region",
    "oss_addressing_style",
    "oss_allow_http",
    "oss_skip_signature",
    "oss_request_payer",
    "timeout",
    "connect_timeout",
    "read_timeout",
    "pool_max_idle_per_host",
    "pool_idle_timeout",
    "max_concurrency",
    "retries_max",
    "retry_timeout",
    "hedge",
    "read_bytes_per_second",
    "write_bytes_per_second",
    "request_timeout",
];

/// Schemes whose URIs have the name of a container before the `@`, and no secret.
const CONTAINER_SCHEMES: &[&str] = &["abfs", "abfss", "wasb", "wasbs", "az", "azure"];

/// Schemes whose URIs contain a bucket and no host. A number after a colon is then not a port.
const BUCKET_SCHEMES: &[&str] = &["s3", "s3a", "gs", "gcs", "oss", "swift"];

/// Whether a listing may contain the value of an option.
pub fn is_shown(option: &str) -> bool {
    SHOWN.contains(&option.to_ascii_lowercase().as_str())
}

/// Removes keys that a user may have put into a value that is shown. Endpoints can lack a scheme.
pub(crate) fn shown_value(value: &str) -> String {
    match value.rsplit_once('@') {
        Some((keys, rest)) if !value.contains("://") && keys.contains(':') => format!("***@{rest}"),
        _ => redact(value),
    }
}

/// Removes the user name, password, query and fragment from a URI.
pub fn redact(uri: &str) -> String {
    // Leave a local path unchanged. It contains no secrets, and `@`, `?` and `#` are ordinary characters in it.
    let Some((scheme, rest)) = uri.split_once("://").filter(|(scheme, _)| *scheme != "file") else {
        return uri.to_owned();
    };
    let authority = &rest[..rest.find(['/', '?', '#']).unwrap_or(rest.len())];
    // Half of Amazon's secret keys contain a slash, and Hadoop users write them into the URI unescaped. The authority
    // then seems to end inside the secret, so search the whole URI for the `@`.
    let at = if holds_keys(scheme, authority) { rest.rfind('@') } else { authority.rfind('@') };
    let (before, place) = at.map_or((None, rest), |at| (Some(&rest[..at]), &rest[at + 1..]));
    let place = &place[..place.find(['?', '#']).unwrap_or(place.len())];
    match before {
        None => format!("{scheme}://{place}"),
        Some(container) if CONTAINER_SCHEMES.contains(&scheme) && !container.contains(':') => {
            format!("{scheme}://{container}@{place}")
        }
        // The last `@` may be inside a query, and the text after it may be the end of a secret. So hide everything.
        Some(keys) if keys.split_once('@').is_some_and(|(_, rest)| rest.contains(['?', '#'])) => {
            format!("{scheme}://***")
        }
        Some(_) => format!("{scheme}://***@{place}"),
    }
}

/// Whether an authority seems to contain credentials, because it does not have the form `user@host:port`.
fn holds_keys(scheme: &str, authority: &str) -> bool {
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    // IPv6 addresses contain colons.
    let host = host.strip_prefix('[').and_then(|rest| rest.split_once(']')).map_or(host, |(_, rest)| rest);
    let has_port = !BUCKET_SCHEMES.contains(&scheme.to_ascii_lowercase().as_str());
    let is_port = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok();
    user.contains(':') || host.split_once(':').is_some_and(|(_, port)| !(has_port && is_port(port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacted_uris_keep_the_location_and_lose_the_credentials() {
        assert_eq!(redact("s3://key:pass@bucket/p"), "s3://***@bucket/p");
        assert_eq!(redact("s3://bucket/p?token=abc#x"), "s3://bucket/p");
        assert_eq!(redact("s3://bucket"), "s3://bucket");
        assert_eq!(redact("s3://bucket/a@b"), "s3://bucket/a@b");
        assert_eq!(redact("webdav://me@host:8080/a@b"), "webdav://***@host:8080/a@b");
        assert_eq!(redact("webdav://[::1]:8080/a@b"), "webdav://[::1]:8080/a@b");
        assert_eq!(redact("abfss://c@a.dfs.core.windows.net/p?sig=x"), "abfss://c@a.dfs.core.windows.net/p");
        assert_eq!(redact("abfss://c:key@a.dfs.core.windows.net/p"), "abfss://***@a.dfs.core.windows.net/p");
        assert_eq!(redact("/data/a@b/c#1?"), "/data/a@b/c#1?");
        assert_eq!(redact("file:///a#1?b"), "file:///a#1?b");
    }

    /// Regression test: errors showed the whole URI `s3://ID:SECRET@bucket` if the secret contained a slash.
    #[test]
    fn redacts_secrets_that_contain_delimiters() {
        assert_eq!(redact("s3://AKIA1:wJalr/XUtnSECRET@bucket/p"), "s3://***@bucket/p");
        assert_eq!(redact("S3A://AKIA1:12/XUtn?SEC#RET@bucket/p?x"), "S3A://***@bucket/p");
        assert_eq!(redact("s3://AKIA1:/SEC@RET@bucket"), "s3://***@bucket");
        assert_eq!(redact("webdav://me:pa#ss@host/x"), "webdav://***@host/x");
        assert_eq!(redact("webdav://me:p@s/s@host:80/x"), "webdav://***@host:80/x");
        assert_eq!(redact("abfss://c:ke/y@a.dfs.core.windows.net/p"), "abfss://***@a.dfs.core.windows.net/p");
        assert_eq!(redact("webdav://me:pass@host/x?token=SEC@RET"), "webdav://***");
        assert_eq!(shown_value("me:p@ss@host:80"), "***@host:80");
    }

    #[test]
    fn unknown_options_are_secret() {
        assert!(is_shown("aws_region"));
        assert!(crate::TrafficSettings::NAMES.into_iter().all(is_shown));
        assert!(!is_shown("aws_secret_access_key"));
        assert!(!is_shown("aws_access_key_id"));
        assert!(!is_shown("something_new"));
    }
}
