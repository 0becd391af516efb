//! Follows the `source_profile` links of an AWS profile until it reaches a profile that provides credentials.
//!
//! The chain is read once, when the mount is opened, so that a mistake in a profile is reported then.
//!
//! Source: AWS SDKs and Tools Reference Guide, "Assume role credential provider".

use super::{Process, ROLE_DURATION_S, Role, SESSION_NAME, Source, Sso};
use crate::s3::profile::{Profile, ProfileSettings};

/// The maximum number of roles in a `source_profile` chain. This also stops a cycle of profiles.
const ROLES_MAX: usize = 8;

/// A source of AWS credentials, and the IAM roles that are assumed in turn, starting with those credentials.
pub(in crate::s3) struct Chain {
    pub(super) source: Source,
    /// The roles to assume, in order. Each is assumed with the keys of the previous one.
    pub(super) roles: Vec<Role>,
}

/// Whether an AWS profile configures a source of temporary credentials, such as a role, SSO or a command.
pub(in crate::s3) fn names_source(found: &ProfileSettings) -> bool {
    const SETTINGS: [&str; 6] = [
        "credential_process",
        "credential_source",
        "source_profile",
        "sso_session",
        "sso_start_url",
        "web_identity_token_file",
    ];
    SETTINGS.iter().any(|name| found.get(name).is_some())
}

impl From<Source> for Chain {
    fn from(source: Source) -> Self {
        Self { source, roles: Vec::new() }
    }
}

impl Chain {
    /// Reads the chain of a profile. An error names the profile that has the mistake.
    pub(in crate::s3) fn read(first: &Profile) -> Result<Self, String> {
        let mut profile = first.clone();
        let mut roles = Vec::new();
        loop {
            let failed = |reason: String| format!("profile \"{}\": {reason}", profile.name);
            let found = profile.read().map_err(failed)?;
            if !found.is_there {
                return Err(failed("it does not exist; correct the source_profile that names it".to_owned()));
            }
            let has_keys = found.keys().map_err(failed)?.is_some();
            // Static access keys in a profile take precedence over its role. The exception is a first profile that
            // names itself as `source_profile`: its keys are used to assume its role.
            let is_followed = |next: &&str| !has_keys || roles.is_empty() && *next == profile.name;
            let next = found.get("source_profile").filter(is_followed);
            let (Some(next), Some(arn)) = (next, found.get("role_arn")) else {
                let source =
                    if has_keys { Source::Profile(profile) } else { source(&profile, &found).map_err(failed)? };
                return Ok(Self { source, roles });
            };
            if roles.len() == ROLES_MAX {
                return Err(failed(format!(
                    "source_profile leads in a circle or through more than {ROLES_MAX} roles; name a profile with keys"
                )));
            }
            roles.insert(0, role(&profile, arn, &found).map_err(failed)?);
            next.clone_into(&mut profile.name);
        }
    }

    /// Adds the role that a mount option names to the end of the chain.
    pub(in crate::s3) fn assume(&mut self, arn: String, session: String) {
        self.roles.push(Role { profile: None, arn, session, external_id: None, duration_s: ROLE_DURATION_S });
    }

    /// Whether the chain sends requests to STS.
    pub(in crate::s3) fn needs_sts(&self) -> bool {
        !self.roles.is_empty() || matches!(self.source, Source::WebIdentity { .. })
    }

    /// Whether the credentials come from the EC2 metadata service or a container credential endpoint.
    pub(in crate::s3) fn is_local(&self) -> bool {
        matches!(self.source, Source::Container { .. } | Source::Instance { .. })
    }
}

fn role(profile: &Profile, arn: &str, found: &ProfileSettings) -> Result<Role, String> {
    if found.get("mfa_serial").is_some() {
        return Err(
            "mfa_serial is not supported, because a server cannot ask for a code; use credential_process".into()
        );
    }
    let duration_s = found.get("duration_seconds").map_or(Ok(ROLE_DURATION_S), str::parse);
    Ok(Role {
        profile: Some(profile.name.clone()),
        arn: arn.to_owned(),
        session: session_name(found),
        external_id: found.get("external_id").map(str::to_owned),
        duration_s: duration_s.map_err(|_| "duration_seconds is not a number; write one from 900 to 43200")?,
    })
}

/// Determines the credential source of a profile that has neither static keys nor a role with a `source_profile`.
fn source(profile: &Profile, found: &ProfileSettings) -> Result<Source, String> {
    let has = |name| found.get(name).is_some();
    if has("credential_source") {
        return Err("credential_source is not supported; use source_profile or credential_process".to_owned());
    }
    if let Some(file) = found.get("web_identity_token_file") {
        let role_arn = found.get("role_arn").ok_or("it has web_identity_token_file; add role_arn")?.to_owned();
        return Ok(Source::WebIdentity { role_arn, token_file: file.into(), session: session_name(found) });
    }
    // Refuse the profile, because ignoring its role would give the mount the rights of another identity.
    if has("role_arn") {
        return Err("it has role_arn; add source_profile".to_owned());
    }
    if has("sso_session") || has("sso_start_url") {
        return Ok(Source::Sso(Box::new(Sso::new(profile, found)?)));
    }
    match found.get("credential_process") {
        Some(command) => Process::new(profile, command).map(Source::Process),
        None if has("source_profile") => Err("it has source_profile; add role_arn".to_owned()),
        None => Err("it has no access keys; add aws_access_key_id and aws_secret_access_key".to_owned()),
    }
}

fn session_name(found: &ProfileSettings) -> String {
    found.get("role_session_name").unwrap_or(SESSION_NAME).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "aws_access_key_id = i\naws_secret_access_key = s\n";

    /// Parses `text` as AWS profiles, and returns the roles that the profile named `0` assumes, in order.
    fn roles(text: &str) -> Result<Vec<String>, String> {
        let folder = tempfile::tempdir().unwrap();
        let credentials = folder.path().join("credentials");
        std::fs::write(&credentials, text).unwrap();
        let config = folder.path().join("config");
        let chain = Chain::read(&Profile { name: "0".to_owned(), credentials, config, can_run_commands: false })?;
        Ok(chain.roles.into_iter().map(|role| role.arn).collect())
    }

    fn link(from: usize, to: usize) -> String {
        format!("[{from}]\nrole_arn = r{from}\nsource_profile = {to}\n")
    }

    #[test]
    fn length_of_chain_is_bounded() {
        let chain = |count: usize| {
            let links: String = (0..count).map(|index| link(index, index + 1)).collect();
            roles(&format!("{links}[{count}]\n{KEYS}"))
        };
        assert_eq!(chain(2).unwrap(), ["r1", "r0"]);
        assert_eq!(chain(ROLES_MAX).unwrap().len(), ROLES_MAX);
        assert!(chain(ROLES_MAX + 1).is_err());
        assert!(roles(&(link(0, 1) + &link(1, 0))).unwrap_err().contains("circle"));
    }

    #[test]
    fn keys_end_the_chain() {
        assert_eq!(roles(&(link(0, 0) + KEYS)).unwrap(), ["r0"]);
        assert_eq!(roles(&(link(0, 1) + &link(1, 2) + KEYS)).unwrap(), ["r0"]);
        assert!(roles(&(link(0, 1) + KEYS)).unwrap().is_empty());
    }

    #[test]
    fn errors_name_profile_and_setting() {
        for (rest, expected) in [
            ("", "\"1\": it does not exist"),
            ("mfa_serial = m", "\"0\": mfa_serial"),
            ("duration_seconds = 1h", "\"0\": duration_seconds"),
            ("[1]\ncredential_source = Environment", "\"1\": credential_source"),
            ("[1]\nrole_arn = r\nsso_session = s", "add source_profile"),
            ("[1]\nsso_start_url = u", "sso_account_id"),
            ("[1]\ncredential_process = true", "\"1\": credential_process is not run"),
        ] {
            let error = roles(&(link(0, 1) + rest)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
