//! Adds the environment (`AWS_*`) and a profile to the options of a mount. As in boto3, the keys come from the first of:
//!
//! 1. the options, or the profile that an option names
//! 2. access keys in the environment
//! 3. a role that the profile assumes
//! 4. the web identity of the environment
//! 5. any other login of the profile
//! 6. the keys in a file of boto 2
//! 7. the role of a container
//! 8. the role of the EC2 instance
//!
//! Region and endpoint are looked up apart from the keys, unless the options have keys.
//!
//! Sources: botocore, `create_credential_resolver` and `ConfiguredEndpointProvider`.

use std::collections::BTreeMap;

use object_store::{aws::AmazonS3ConfigKey as Key, client::ClientConfigKey};

use super::{
    aws_keys::{assumes_role, names_source},
    profile::{PROFILE, Profile, ProfileSettings},
};
use crate::{connect::with_usual_names, settings::Settings};
use citius_understore::Secret;

pub(super) const FIPS: &str = "aws_use_fips_endpoint";
/// The settings that say how to authenticate.
pub(super) const CREDENTIALS: [Key; 8] = [
    Key::AccessKeyId,
    Key::SecretAccessKey,
    Key::Token,
    Key::WebIdentityTokenFile,
    Key::RoleArn,
    Key::ContainerCredentialsRelativeUri,
    Key::ContainerCredentialsFullUri,
    Key::SkipSignature,
];
/// The settings that give access keys, or make them unnecessary.
const FIXED_KEYS: [Key; 3] = [Key::AccessKeyId, Key::SecretAccessKey, Key::SkipSignature];
/// The settings of a profile that are variables too, after `AWS_`: those for the store, and for the metadata server.
const OF_STORE: [&str; 4] =
    ["ca_bundle", "use_fips_endpoint", "use_dualstack_endpoint", "ignore_configured_endpoint_urls"];
const OF_MACHINE: [&str; 3] =
    ["ec2_metadata_service_endpoint", "ec2_metadata_service_endpoint_mode", "ec2_metadata_v1_disabled"];

/// Adds Amazon's variables to the settings. `AWS_ENDPOINT` is not boto3's, and counts after `AWS_ENDPOINT_URL`.
pub(super) fn with_variables(mut settings: Settings, variables: BTreeMap<String, Secret>) -> Settings {
    settings.inherit(variables.get("aws_endpoint_url").map(|url| (Key::Endpoint, url.clone())));
    settings.inherit(with_usual_names::<Key>("aws_", variables));
    settings.inherit(settings.get("aws_security_token").map(|token| (Key::Token, token.into())));
    settings
}

/// Adds the profile to the options and variables. Returns it if it is to give the keys. The error is about the profile.
pub(super) fn merge(settings: &mut Settings) -> Result<Option<Profile>, String> {
    let has_profile_option = settings.option(PROFILE).is_some();
    let has_own_keys = settings.has_option(&CREDENTIALS);
    if has_profile_option || has_own_keys {
        settings.forget(&CREDENTIALS);
    }
    let of_endpoint = [Key::VirtualHostedStyleRequest, Key::Client(ClientConfigKey::AllowHttp)];
    let has_own_endpoint = settings.keep_apart(&[Key::Endpoint, Key::S3Endpoint], &of_endpoint);
    settings.keep_apart(&[Key::DefaultRegion], &[Key::Region]);
    let (profile, is_named) = Profile::locate(settings);
    let found = if has_own_keys && !has_profile_option { None } else { read(&profile, is_named, settings)? };
    let has_keys_of_profile = found.as_ref().is_some_and(|found| gives_keys(found, is_named, settings));
    if has_keys_of_profile {
        settings.forget(&CREDENTIALS);
    }
    let as_variable =
        |found: Option<&ProfileSettings>, name: &str| Some((format!("aws_{name}"), Secret::new(found?.get(name)?)));
    settings.inherit(OF_MACHINE.into_iter().filter_map(|name| as_variable(found.as_ref(), name)));
    let found = found.filter(|_| has_keys_of_profile || !has_own_endpoint);
    let of_profile = |name: &str| found.as_ref()?.get(name).map(Secret::new);
    settings.inherit(OF_STORE.into_iter().filter_map(|name| as_variable(found.as_ref(), name)));
    let mut defaults = Vec::new();
    if settings.is_set("aws_ignore_configured_endpoint_urls") {
        settings.forget(&[Key::Endpoint, Key::S3Endpoint, Key::StsEndpoint]);
    } else {
        let general = |url| Option::filter(url, |_| !has_own_endpoint);
        let sts = general(settings.get("aws_endpoint_url").map(Secret::new)).or(of_profile("sts.endpoint_url"));
        defaults.push((Key::StsEndpoint, sts.or(general(of_profile("endpoint_url")))));
        defaults.push((Key::Endpoint, of_profile("s3.endpoint_url").or(of_profile("endpoint_url"))));
    }
    defaults.push((Key::DefaultRegion, of_profile("region")));
    // The hosts for FIPS take no bucket in the path.
    let style = found.as_ref().and_then(|found| found.own.nested("s3", "addressing_style"));
    let is_virtual = settings.is_set(FIPS) || style == Some("virtual");
    defaults.push((Key::VirtualHostedStyleRequest, (is_virtual && !has_own_endpoint).then(|| "true".into())));
    let has_token = of_profile("web_identity_token_file").is_some();
    if has_keys_of_profile && has_token && of_profile("aws_access_key_id").is_none() {
        defaults.push((Key::WebIdentityTokenFile, of_profile("web_identity_token_file")));
        defaults
            .extend([(Key::RoleArn, of_profile("role_arn")), (Key::RoleSessionName, of_profile("role_session_name"))]);
    }
    settings.inherit(defaults.into_iter().filter_map(|(key, value)| Some((key, value?))));
    Ok(has_keys_of_profile.then_some(profile))
}

/// Reads the profile. A mistake in its files is ignored if the environment is sure to give the keys.
fn read(profile: &Profile, is_named: bool, settings: &Settings) -> Result<Option<ProfileSettings>, String> {
    let Profile { name, credentials, config, .. } = profile;
    let (credentials, config) = (credentials.display(), config.display());
    match profile.read() {
        Ok(found) if found.is_there => Ok(Some(found)),
        _ if settings.inherits(&FIXED_KEYS) => Ok(None),
        Ok(_) if is_named => {
            Err(format!("neither {credentials} nor {config} has a profile \"{name}\"; name an existing one"))
        }
        Err(reason) if is_named || !settings.inherits(&CREDENTIALS) => Err(reason),
        _ => Ok(None),
    }
}

/// Whether the profile comes before the environment.
fn gives_keys(found: &ProfileSettings, is_named: bool, settings: &Settings) -> bool {
    if settings.inherits(&FIXED_KEYS) {
        false
    } else if settings.inherits(&[Key::WebIdentityTokenFile]) {
        assumes_role(found)
    } else {
        names_source(found) || found.keys() != Ok(None) || is_named && !settings.inherits(&CREDENTIALS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        options,
        s3::profile::{CONFIG_FILE, CREDENTIALS_FILE},
    };

    const KEYS: &str = "aws_access_key_id = id\naws_secret_access_key = s";
    const OWN_KEYS: (&str, &str) = ("aws_access_key_id", "id");

    /// Also returns whether the profile gives the keys.
    fn merged(own: &[(&str, &str)], variables: &[(&str, &str)], default_profile: &str) -> (Settings, bool) {
        let folder = tempfile::tempdir().unwrap();
        let [credentials, config] =
            ["credentials", "config"].map(|name| folder.path().join(name).display().to_string());
        std::fs::write(&config, format!("[default]\n{default_profile}\n")).unwrap();
        let variables = options(&[variables, &[(CREDENTIALS_FILE, &*credentials), (CONFIG_FILE, &*config)]].concat());
        let mut settings = with_variables(Settings::with(own), variables);
        let has_keys_of_profile = merge(&mut settings).unwrap().is_some();
        (settings, has_keys_of_profile)
    }

    #[test]
    fn the_profile_has_its_rank_of_boto3() {
        let sources = [OWN_KEYS, ("aws_web_identity_token_file", "/t"), ("aws_container_credentials_full_uri", "u")];
        for (profile, expected) in [
            ("role_arn = r\ncredential_source = EcsContainer", [false, true, true]),
            (KEYS, [false, false, true]),
            ("region = r", [false, false, false]),
        ] {
            let found = sources.map(|source| merged(&[], &[source], profile));
            assert_eq!(found.each_ref().map(|(_, of_profile)| *of_profile), expected, "{profile}");
            assert!(found.iter().all(|(settings, of_profile)| settings.inherits(&CREDENTIALS) != *of_profile));
        }
    }

    #[test]
    fn endpoints_are_looked_up_apart_from_the_keys() {
        let servers = |variable, profile| {
            let settings = merged(&[], &[OWN_KEYS, variable], profile).0;
            [Key::Endpoint, Key::StsEndpoint, Key::VirtualHostedStyleRequest]
                .map(|key| settings.get(key).unwrap_or_default().to_owned())
        };
        assert_eq!(servers(OWN_KEYS, "endpoint_url: p\ns3 =\n  addressing_style = virtual"), ["p", "p", "true"]);
        assert_eq!(servers(("aws_endpoint_url", "e"), "endpoint_url = p"), ["e", "e", ""]);
        assert_eq!(
            servers(("aws_endpoint_url", "e"), "endpoint_url = p\nignore_configured_endpoint_urls = true"),
            [""; 3]
        );
        let both = [("aws_endpoint", "other"), ("aws_endpoint_url", "e")];
        assert_eq!(merged(&[], &both, "").0.get(Key::Endpoint), Some("e"));
        assert_eq!(servers(("aws_use_fips_endpoint", "true"), ""), ["", "", "true"]);
    }

    /// Regression test: setting `aws_allow_http=true`, as the error for the environment's endpoint advised, made the
    /// mount ignore that endpoint and connect to Amazon.
    #[test]
    fn options_replace_keys_and_endpoint_of_environment() {
        let all = ["aws_access_key_id", "aws_endpoint", "aws_secret_access_key"];
        let variables = [("aws_endpoint_url", "http://h:9000"), (all[0], "id"), (all[2], "secret")];
        let found = |name, value| merged(&[(name, value)], &variables, "").0.inherited_of(&all);
        for (name, value) in
            [("allow_http", "true"), ("aws_virtual_hosted_style_request", "false"), ("aws_skip_signature", "false")]
        {
            assert_eq!(found(name, value), all, "{name}");
        }
        assert_eq!(found("aws_endpoint_url_s3", "https://h"), [all[0], all[2]]);
        assert_eq!(found("aws_skip_signature", "true"), all[1..2]);
    }

    #[test]
    fn old_name_of_the_session_token_goes_with_its_keys() {
        let variables = [OWN_KEYS, ("aws_security_token", "old")];
        assert_eq!(merged(&[], &variables, "").0.get(Key::Token), Some("old"));
        assert_eq!(merged(&[OWN_KEYS], &variables, "").0.get(Key::Token), None);
    }
}
