//! Finds the endpoint and the token that huggingface_hub would use, for a new mount of `hf://`.
//!
//! This runs in the CLI and not on the servers, because `hf auth login` stores the token in the user's home directory.

use crate::error::CliError;
use citius_client::Secret;
use citius_client::raw::wire::read_settings;
use citius_hub::URI_PREFIX;
use citius_hub_store::{ENDPOINT_OPTION, TOKEN_OPTION};
use citius_s3::{HUB_PATH, HUB_TOKEN_PREFIX};
use std::path::PathBuf;

/// Adds the user's Hugging Face token and endpoint to the options of an `hf://` mount. If the options name an endpoint,
/// nothing is added, because the token may be for another server. Environment variables that `citius hub env` has set
/// are ignored, since they point to Citius itself.
pub(crate) fn with_hub_login(uri: &str, mut options: Vec<(String, Secret)>) -> Vec<(String, Secret)> {
    let is_given = |wanted: &str| options.iter().any(|(name, _)| name == wanted);
    if !uri.starts_with(URI_PREFIX) || is_given(ENDPOINT_OPTION) {
        return options;
    }
    let token = if is_given(TOKEN_OPTION) { None } else { token() };
    options.extend(token.map(|token| (TOKEN_OPTION.to_owned(), token)));
    let endpoint = variable("HF_ENDPOINT").filter(|endpoint| !endpoint.ends_with(HUB_PATH));
    options.extend(endpoint.map(|endpoint| (ENDPOINT_OPTION.to_owned(), endpoint.into())));
    options
}

/// Refuses a change of mount options that changes the Hugging Face endpoint but not the token, which would then be sent
/// to a different server. The token may have been added automatically, without its owner noticing.
pub(crate) fn check_token_stays(options: &[(String, Secret)], unset: &[String]) -> Result<(), CliError> {
    let is_changed =
        |wanted| options.iter().map(|(name, _)| name).chain(unset).any(|name| name.eq_ignore_ascii_case(wanted));
    if is_changed(ENDPOINT_OPTION) && !is_changed(TOKEN_OPTION) {
        return Err(CliError::usage(
            "another hf_endpoint needs its own token: add --option hf_token=@FILE, or hf_token= for none",
        ));
    }
    Ok(())
}

fn token() -> Option<Secret> {
    let is_true = |value: String| matches!(&*value.to_ascii_lowercase(), "1" | "on" | "yes" | "true");
    if variable("HF_HUB_DISABLE_IMPLICIT_TOKEN").is_some_and(is_true) {
        return None;
    }
    let mut in_variables = ["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"].into_iter().filter_map(variable);
    let token = in_variables.find(|token| !token.starts_with(HUB_TOKEN_PREFIX));
    token.or_else(|| std::fs::File::open(token_file()?).and_then(read_settings).ok()).map(Secret::from)
}

fn token_file() -> Option<PathBuf> {
    let path = |name| variable(name).map(PathBuf::from);
    let cache = || path("XDG_CACHE_HOME").or_else(|| Some(std::env::home_dir()?.join(".cache")));
    let home = || path("HF_HOME").or_else(|| Some(cache()?.join("huggingface")));
    path("HF_TOKEN_PATH").or_else(|| Some(home()?.join("token")))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}
