//! Parses the URI and the options of a Hugging Face Hub mount. This sends no request.

use std::sync::Arc;

use citius_hub::{Place, URI_PREFIX};
use citius_store_http::{CA_FILE, TrafficClient, certificates, client, client_options};
use citius_understore::{Error, MountSpec, Result, StorePath, Traffic, TrafficSettings, UnderStore};
use http::HeaderValue;
use object_store::client::HttpClient;
use reqwest::Certificate;
use url::Url;

use crate::api::Api;
use crate::store::HubStore;
use crate::transport::Transport;

/// The option with the URL of the Hub, or of a mirror.
pub const ENDPOINT_OPTION: &str = "hf_endpoint";
/// The option with the access token. An empty value means that no token is sent.
pub const TOKEN_OPTION: &str = "hf_token";
const OPTIONS: &[&str] = &[ENDPOINT_OPTION, TOKEN_OPTION, CA_FILE];
const ENDPOINT_DEFAULT: &str = "https://huggingface.co";
const SHAPES: &str = "write hf:// for the whole Hub, hf://OWNER, hf://OWNER/MODEL or hf://datasets/OWNER/NAME, and add \
                      @REVISION for another branch than main";

pub(crate) fn open(spec: &MountSpec) -> Result<Arc<dyn UnderStore>> {
    let uri = spec.redacted_uri();
    let top = spec.uri.strip_prefix(URI_PREFIX).and_then(|path| StorePath::parse(path.trim_end_matches('/')).ok());
    let Some(top) = top.filter(|top| Place::parse(top.as_str()).is_some()) else {
        return Err(Error::InvalidUri { uri, reason: SHAPES.to_owned() });
    };
    let (settings, options) = TrafficSettings::split(&spec.options, &uri)?;
    if let Some(unknown) = options.keys().find(|name| !OPTIONS.contains(&name.as_str())) {
        return Err(TrafficSettings::unknown_option(unknown, OPTIONS, &uri));
    }
    let option = |name: &str| options.get(name).map(|value| value.expose().trim()).filter(|value| !value.is_empty());
    let invalid = |option: &str, reason: &str| Error::InvalidOption {
        uri: uri.clone(),
        option: option.into(),
        reason: reason.into(),
    };

    let endpoint = Url::parse(option(ENDPOINT_OPTION).unwrap_or(ENDPOINT_DEFAULT)).ok().filter(is_plain);
    let endpoint = endpoint.ok_or_else(|| invalid(ENDPOINT_OPTION, "write https://HOST, without a user or a query"))?;
    let token = option(TOKEN_OPTION).map(|token| HeaderValue::try_from(format!("Bearer {token}")));
    let mut token = token.transpose().map_err(|_| invalid(TOKEN_OPTION, "it has characters that no token has"))?;
    token.iter_mut().for_each(|token| token.set_sensitive(true));
    let has_token = token.is_some();

    let trusted = option(CA_FILE).map_or(Ok(Vec::new()), |file| certificates(file, Certificate::from_pem_bundle));
    let client_options = client_options(&settings).with_allow_http(endpoint.scheme() == "http");
    let connections = trusted.and_then(|trusted| client(&client_options, &trusted, settings.delivery_timeout()));
    let transport = Transport::new(connections.map_err(|reason| invalid(CA_FILE, &reason))?, endpoint.origin(), token);
    let traffic = Traffic::new(settings);
    let http = HttpClient::new(TrafficClient::new(HttpClient::new(transport), traffic.clone()));
    Ok(Arc::new(HubStore::new(uri, top, Api::new(http, traffic, &endpoint, has_token))))
}

/// Whether this is an HTTP(S) URL without credentials, query or fragment. Such a URL is safe to show in errors, and a
/// path can be appended to it.
fn is_plain(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https") && !url.as_str().contains(['@', '?', '#'])
}
