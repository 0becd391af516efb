//! Gets credentials from IAM Identity Center, using the token that `aws sso login` has stored in `~/.aws/sso/cache`.
//!
//! The `reqsign` library refreshes the token of an `sso_session` in memory. It never writes to that directory.

use std::{collections::HashMap, path::PathBuf};

use parking_lot::Mutex;
use reqsign_aws_v4::{Credential, SSOCredentialProvider};
use reqsign_core::{Context, FileRead, StaticEnv};

use super::transport::{self, Transport};
use crate::s3::{
    aws::service_host,
    profile::{Profile, ProfileSettings},
};
use citius_store_http::CredentialError;
use citius_understore::shell_word;

/// The name of the in-memory config file that is presented to `reqsign`. No file of this name is opened on disk.
const CONFIG_NAME: &str = "config";

/// The SSO login of a profile.
pub(in crate::s3) struct Sso {
    pub(super) profile: String,
    context: Context,
    provider: Mutex<SSOCredentialProvider>,
}

impl Sso {
    pub(super) fn new(profile: &Profile, found: &ProfileSettings) -> Result<Self, String> {
        let line = |settings: &ProfileSettings, name: &str| match settings.get(name) {
            Some(value) => Ok(format!("{name} = {value}\n")),
            None => Err(format!("{name} is missing; run `aws configure sso --profile {}`", shell_word(&profile.name))),
        };
        let mut config = format!("[default]\n{}{}", line(found, "sso_account_id")?, line(found, "sso_role_name")?);
        let session = match found.get("sso_session") {
            Some(name) => {
                config += &format!("sso_session = {name}\n[sso-session {name}]\n");
                &profile.read_sso_session(name)?
            }
            None => found,
        };
        config += &line(session, "sso_start_url")?;
        config += &line(session, "sso_region")?;
        check_region(session.get("sso_region").unwrap_or_default())?;
        let environment = StaticEnv {
            home_dir: std::env::var_os("HOME").map(PathBuf::from),
            envs: HashMap::from([("AWS_CONFIG_FILE".to_owned(), CONFIG_NAME.to_owned())]),
        };
        let context = transport::context().with_env(environment).with_file_read(Files { config });
        Ok(Self { profile: profile.name.clone(), context, provider: Mutex::default() })
    }

    pub(super) async fn keys(&self, transport: &Transport) -> Result<Credential, CredentialError> {
        let provider = self.provider.lock().clone();
        let outcome = transport.exchange().run_in(self.context.clone(), &provider).await;
        if !matches!(outcome, Err(CredentialError::Refused(_))) {
            return outcome;
        }
        // Retry with a new provider in case the user has logged in again: the old provider caches its token until
        // expiry, even if it was revoked. Replace the old one only on success, because it may hold the only valid
        // refresh token.
        let provider = SSOCredentialProvider::new();
        let Ok(keys) = transport.exchange().run_in(self.context.clone(), &provider).await else { return outcome };
        *self.provider.lock() = provider;
        Ok(keys)
    }
}

/// Checks that the SSO region is served under `amazonaws.com`, the only domain that `reqsign` supports. The region
/// becomes part of the host name that receives the SSO token.
fn check_region(region: &str) -> Result<(), String> {
    let is_label = region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_label && service_host("oidc", region).ends_with(".amazonaws.com") {
        return Ok(());
    }
    Err("sso_region is not a region of amazonaws.com; correct it, or use credential_process".to_owned())
}

/// Presents a generated config file to `reqsign`. That library reads an `sso_session` only from a file, but parses
/// indented lines differently from Amazon's tools. So the file is built from the settings that `profile.rs` has parsed.
#[derive(Debug)]
struct Files {
    config: String,
}

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        match path {
            CONFIG_NAME => Ok(self.config.clone().into_bytes()),
            token_cache => Ok(citius_understore::read_settings(std::fs::File::open(token_cache)?)?.into_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_must_lead_to_amazon() {
        assert!(check_region("us-gov-west-1").is_ok());
        assert!(check_region("example.com/").is_err());
        assert!(check_region("cn-north-1").is_err());
    }
}
