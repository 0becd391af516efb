//! Chooses how to log in, from the settings of a mount.

use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::{connect::check_endpoint, settings::Settings};
use citius_understore::{Result, Secret};

/// Capacity for the body of a login. A buffer that grows would leave copies of the secrets in memory.
const BODY_BYTES: usize = 32 << 10;

/// How to log in.
#[derive(PartialEq)]
pub(super) struct LoginMethod {
    /// The URL of the login, or the storage URL for a given token. Keystone's ends in `/v3`.
    pub(super) url: String,
    pub(super) proof: Proof,
}

#[derive(PartialEq)]
pub(super) enum Proof {
    /// For version 1, which tempauth and Ceph support.
    Key { user: Secret, key: Secret },
    /// The request for Keystone version 3, and the endpoint to choose in its answer.
    Keystone { body: Secret, region: Option<String>, interface: String },
    /// A token from an earlier login by another program.
    Token(Secret),
}

impl LoginMethod {
    pub(super) fn of(settings: &Settings) -> Result<Self> {
        let url_of = |name| {
            let Some(url) = settings.get(name) else { return Ok(None) };
            let checked = check_endpoint(url, settings.is_set("swift_allow_http"), "swift_allow_http");
            checked.map(|()| Some(url.to_owned())).map_err(|reason| settings.invalid(name, reason))
        };
        let has_login = settings.get("swift_auth_url").or(settings.get("os_auth_url")).is_some();
        if let Some(url) = url_of("swift_storage_url")?.filter(|_| !has_login || settings.get("swift_token").is_some())
        {
            let token = require(settings, "swift_token", "swift_storage_url needs it or a login")?;
            return Ok(Self { url, proof: Proof::Token(token.into()) });
        }
        if let Some(url) = url_of("swift_auth_url")? {
            let [user, key] =
                ["swift_user", "swift_key"].map(|name| require(settings, name, "swift_auth_url needs it"));
            return Ok(Self { url, proof: Proof::Key { user: user?.into(), key: key?.into() } });
        }
        let why =
            "it is not set, but logins without swift_auth_url use Keystone; set it as an option or in the environment";
        let url = url_of("os_auth_url")?.ok_or_else(|| settings.invalid("os_auth_url", why))?;
        // Tools accept the URL with and without a version. Only version 3 exists today.
        let url = format!("{}/v3", url.trim_end_matches('/').trim_end_matches("/v3").trim_end_matches("/v2.0"));
        let interface = settings.get("os_interface").unwrap_or("public").trim_end_matches("URL").to_owned();
        let region = settings.get("os_region_name").map(str::to_owned);
        Ok(Self { url, proof: Proof::Keystone { body: keystone_request(settings)?, region, interface } })
    }
}

/// Source: Keystone's API reference, "Authentication and token management" and "Application credentials".
fn keystone_request(settings: &Settings) -> Result<Secret> {
    let user = resource(settings, "user", "os_username");
    if let Some(secret) = settings.get("os_application_credential_secret") {
        let [id, name] = ["id", "name"].map(|field| settings.get(format!("os_application_credential_{field}")));
        let by_name = || name.zip(user).map(|(name, user)| json!({ "name": name, "user": user }));
        let why = "set it, or os_application_credential_name with os_username";
        let credential = id.map(|id| json!({ "id": id })).or_else(by_name);
        let credential = credential.ok_or_else(|| settings.invalid("os_application_credential_id", why))?;
        let identity = json!({ "methods": ["application_credential"], "application_credential": credential });
        return Ok(with_secret(&json!({ "identity": identity }), &["application_credential", "secret"], secret));
    }
    let user =
        user.ok_or_else(|| settings.invalid("os_username", "set it, os_user_id or an application credential"))?;
    let mut auth = json!({ "identity": { "methods": ["password"], "password": { "user": user } } });
    if let Some(project) = resource(settings, "project", "os_project_name") {
        auth["scope"] = json!({ "project": project });
    }
    let password = require(settings, "os_password", "os_auth_url needs it")?;
    Ok(with_secret(&auth, &["password", "user", "password"], password))
}

/// A user or a project: its id, or its name in a domain.
fn resource(settings: &Settings, kind: &str, name: &str) -> Option<Value> {
    let field = |field| settings.get(format!("os_{kind}_{field}"));
    let by_id = |id| field(id).map(|id| json!({ "id": id }));
    let domain = by_id("domain_id").unwrap_or_else(|| json!({ "name": field("domain_name").unwrap_or("Default") }));
    by_id("id").or_else(|| Some(json!({ "name": settings.get(name)?, "domain": domain })))
}

/// The text of a request with the secret at `path` in its identity. No other copy of the secret stays in memory.
fn with_secret(auth: &Value, path: &[&str], secret: &str) -> Secret {
    fn place<'a>(request: &'a mut Value, path: &[&str]) -> &'a mut Value {
        path.iter().fold(&mut request["auth"]["identity"], |value, name| &mut value[name])
    }
    let (mut request, mut text) = (json!({ "auth": auth }), Vec::with_capacity(BODY_BYTES));
    *place(&mut request, path) = secret.into();
    serde_json::to_writer(&mut text, &request).expect("memory takes texts");
    if let Value::String(copy) = place(&mut request, path).take() {
        drop(Zeroizing::new(copy));
    }
    Secret::new(String::from_utf8(text).expect("JSON is text"))
}

fn require<'a>(settings: &'a Settings, name: &str, why: &str) -> Result<&'a str> {
    settings.get(name).ok_or_else(|| settings.invalid(name, format!("it is not set, but {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(options: &[(&str, &str)]) -> Value {
        serde_json::from_str(keystone_request(&Settings::with(options)).unwrap().expose()).unwrap()
    }

    #[test]
    fn writes_documented_requests_with_a_password() {
        let names =
            [("os_username", "u"), ("os_password", "x\""), ("os_project_name", "p"), ("os_project_domain_id", "d")];
        let expected = json!({ "auth": {
            "identity": { "methods": ["password"], "password": { "user": {
                "name": "u", "domain": { "name": "Default" }, "password": "x\"" } } },
            "scope": { "project": { "name": "p", "domain": { "id": "d" } } } } });
        assert_eq!(request(&names), expected);
        let expected = json!({ "auth": {
            "identity": { "methods": ["password"], "password": { "user": { "id": "i", "password": "x\"" } } },
            "scope": { "project": { "id": "j" } } } });
        assert_eq!(request(&[&names[..], &[("os_user_id", "i"), ("os_project_id", "j")]].concat()), expected);
        assert_eq!(request(&names[..2])["auth"].get("scope"), None);
    }

    #[test]
    fn writes_documented_requests_with_an_application_credential() {
        let with = |credential| {
            json!({ "auth": { "identity": {
                "methods": ["application_credential"], "application_credential": credential } } })
        };
        let secret = ("os_application_credential_secret", "s");
        let by_id = [secret, ("os_application_credential_id", "i"), ("os_project_name", "p")];
        assert_eq!(request(&by_id), with(json!({ "id": "i", "secret": "s" })));
        let by_name =
            [secret, ("os_application_credential_name", "n"), ("os_username", "u"), ("os_user_domain_name", "D")];
        let user = json!({ "name": "u", "domain": { "name": "D" } });
        assert_eq!(request(&by_name), with(json!({ "name": "n", "user": user, "secret": "s" })));
    }
}
