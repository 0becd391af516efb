//! Reads the URI `opendal+SERVICE://…` and the options of a mount, and builds the client.
//!
//! The options are those of the service, with OpenDAL's names, except `root`, which is the path of the URI. Nothing is
//! sent here; [`citius_understore::UnderStore::check`] sends the first request.

use std::collections::BTreeMap;

use http::{Request, Response, StatusCode};
use opendal::{Buffer, ErrorKind, HttpBody, HttpTransport, HttpTransporter, OperationContext, Operator};
use opendal_http_transport_reqwest::ReqwestTransport;
use zeroize::Zeroize;

use super::{
    OpenDal,
    services::{Authority, OptionsError, SERVICES, Service},
};
use crate::tree::Tree;
use citius_store_http::{CA_FILE, certificates};
use citius_understore::{Error, MountSpec, Result, Secret, StorePath, TrafficSettings, is_shown};

/// The prefix of all schemes.
pub(crate) const SCHEME: &str = "opendal+";
/// Shorter secrets are not removed from messages, because they would match parts of ordinary words.
const REMOVED_SECRET_BYTES_MIN: usize = 4;

/// Reads the URI and its options.
pub(crate) fn open(spec: &MountSpec) -> Result<Tree> {
    let shown = spec.redacted_uri();
    let Location { service, root, mut options } = Location::parse(spec, &shown)?;
    if !spec.read_only {
        return Err(Error::InvalidUri {
            uri: shown,
            reason:
                "OpenDAL services can only be mounted read-only, because not all of them can replace a file atomically \
                     or create a file only if none exists; mount it with `citius mount add --read-only`"
                    .into(),
        });
    }
    let known = (service.options)();
    let (rules, own) = TrafficSettings::split(&spec.options, &shown)?;
    let mut client =
        citius_store_http::client_builder().connect_timeout(rules.connect_timeout).read_timeout(rules.request_timeout);
    for (name, value) in &own {
        if name == CA_FILE {
            let trusted = certificates(value.expose(), reqwest::Certificate::from_pem_bundle);
            client = client.tls_certs_merge(trusted.map_err(|reason| invalid(&shown, CA_FILE, reason))?);
            continue;
        }
        if name == "root" {
            return Err(invalid(&shown, name, "the folder is named in the URI; remove this option"));
        }
        if !known.contains(&name.as_str()) {
            let others: Vec<&str> = known.iter().copied().filter(|name| *name != "root").chain([CA_FILE]).collect();
            return Err(TrafficSettings::unknown_option(name, &others, &shown));
        }
        if options.contains_key(name) {
            return Err(invalid(&shown, name, "the URI names it, too; give it once"));
        }
    }
    let given = own.iter().filter(|(name, _)| *name != CA_FILE);
    options.extend(given.map(|(name, value)| (name.clone(), value.expose().to_owned())));
    options.insert("root".to_owned(), "/".to_owned());
    let connected = connect(service, &options, client);
    options.values_mut().for_each(Zeroize::zeroize);
    let operator = connected.map_err(|error| match error {
        OptionsError::InvalidValue(name) => invalid(&shown, &name, "its value has the wrong type"),
        OptionsError::Rejected(reason) => invalid(&shown, "one of the service's options", reason),
    })?;
    let secrets =
        spec.options.iter().filter(|(name, value)| !is_shown(name) && value.expose().len() >= REMOVED_SECRET_BYTES_MIN);
    let secrets: Vec<Secret> = secrets.map(|(_, value)| value.clone()).collect();
    let dal = OpenDal { operator, listing: service.listing, endpoint: shown.clone(), root, secrets: secrets.into() };
    Ok(Tree::new(shown.clone(), &shown, rules, Box::new(dal)))
}

fn invalid(shown: &str, option: &str, reason: impl Into<String>) -> Error {
    Error::InvalidOption { uri: shown.to_owned(), option: option.to_owned(), reason: reason.into() }
}

fn connect(
    service: &Service,
    options: &BTreeMap<String, String>,
    client: reqwest::ClientBuilder,
) -> Result<Operator, OptionsError> {
    let operator = (service.open)(options)?;
    let client = client.build().map_err(|error| OptionsError::Rejected(error.to_string()))?;
    let transport = HttpTransporter::new(Transport(ReqwestTransport::new(client)));
    Ok(operator.with_context(OperationContext::new().with_http_transport(transport)))
}

/// OpenDAL's HTTP transport, but a 401 becomes an error about the credentials. Most services treat it like any other
/// unexpected answer.
struct Transport(ReqwestTransport);

impl HttpTransport for Transport {
    async fn fetch(&self, request: Request<Buffer>) -> opendal::Result<Response<HttpBody>> {
        match self.0.fetch(request).await? {
            refused if refused.status() == StatusCode::UNAUTHORIZED => {
                Err(opendal::Error::new(ErrorKind::ConfigInvalid, "HTTP 401"))
            }
            answer => Ok(answer),
        }
    }
}

/// The parts of a URI.
struct Location {
    service: &'static Service,
    /// The mounted folder, without leading and trailing slashes.
    root: String,
    /// The options that are taken from the URI.
    options: BTreeMap<String, String>,
}

impl Location {
    fn parse(spec: &MountSpec, shown: &str) -> Result<Self> {
        let refuse = |reason: String| Err(Error::InvalidUri { uri: shown.to_owned(), reason });
        let Some((name, rest)) = spec.uri.strip_prefix(SCHEME).and_then(|rest| rest.split_once("://")) else {
            return refuse(format!("write {SCHEME}SERVICE://host/folder, where SERVICE is one of {}", service_names()));
        };
        let Some(service) = SERVICES.iter().find(|service| service.name == name) else {
            return refuse(format!("no service \"{name}\" of OpenDAL is built in; available are {}", service_names()));
        };
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        if authority.contains(['@', '?', '#']) {
            return refuse("it must not contain users, passwords or queries; set them as options".to_owned());
        }
        let mut options = BTreeMap::new();
        match service.authority {
            Authority::None if !authority.is_empty() => {
                return refuse(format!("this service has no host; write {SCHEME}{name}:///folder"));
            }
            Authority::Endpoint(before) if !authority.is_empty() => {
                options.insert("endpoint".to_owned(), format!("{before}{authority}"));
            }
            Authority::Option(option) if !authority.is_empty() => {
                options.insert(option.to_owned(), authority.to_owned());
            }
            _ => {}
        }
        let mut path = path.trim_end_matches('/');
        if let Some(first) = service.first_component.filter(|first| !spec.options.contains_key(*first)) {
            let (component, rest) = path.split_once('/').unwrap_or((path, ""));
            if component.is_empty() {
                return refuse(format!("the path begins with the {first}; name it there, or as the option {first}"));
            }
            options.insert(first.to_owned(), component.to_owned());
            path = rest;
        }
        if path.starts_with('/') {
            return refuse("the path begins with two slashes".to_owned());
        }
        // The path is not percent-decoded: `%20` is three characters, because folders may have such names.
        match StorePath::parse(path) {
            Err(Error::InvalidName { reason, .. }) => refuse(format!("the path cannot be used: {reason}")),
            _ => Ok(Self { service, root: path.to_owned(), options }),
        }
    }
}

fn service_names() -> String {
    SERVICES.iter().map(|service| service.name).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(uri: &str, options: &[(&str, &str)]) -> MountSpec {
        let spec = MountSpec { read_only: true, ..MountSpec::new(uri) };
        options.iter().fold(spec, |spec, (name, value)| spec.option(*name, *value))
    }

    fn place(uri: &str) -> (String, Vec<(String, String)>) {
        let place = Location::parse(&spec(uri, &[]), uri).unwrap();
        (place.root, place.options.into_iter().collect())
    }

    #[test]
    fn uris_are_parsed() {
        let is = |root: &str, options: &[(&str, &str)]| {
            (root.to_owned(), options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
        };
        assert_eq!(place("opendal+webdav://h:2121/a b/"), is("a b", &[("endpoint", "https://h:2121")]));
        assert_eq!(place("opendal+webdav://h"), is("", &[("endpoint", "https://h")]));
        assert_eq!(place("opendal+dropbox:///a%20b"), is("a%20b", &[]));
        assert_eq!(place("opendal+github://me/repo/a/b"), is("a/b", &[("owner", "me"), ("repo", "repo")]));
        let seafile = place("opendal+seafile://h/library/p");
        assert_eq!(seafile, is("p", &[("endpoint", "https://h"), ("repo_name", "library")]));
        for bad in [
            "opendal+webdav:/h",
            "opendal+webdav://me:pw@h/",
            "opendal+webdav://h//x",
            "opendal+webdav://h/a/../b",
            "opendal+dropbox://h/",
            "opendal+github://me",
        ] {
            assert!(matches!(open(&spec(bad, &[])), Err(Error::InvalidUri { .. })), "{bad}");
        }
    }

    #[test]
    fn errors_name_unknown_services_and_options() {
        let refused = |spec: &MountSpec| open(spec).unwrap_err().to_string();
        let text = refused(&spec("opendal+gopher://h/", &[]));
        assert!(text.contains("gopher") && text.contains("webdav") && text.contains("yandex-disk"), "{text}");
        // OpenDAL itself ignores unknown options.
        let text = refused(&spec("opendal+webdav://h/", &[("pasword", "hidden")]));
        assert!(text.contains("did you mean password?") && !text.contains("hidden"), "{text}");
        let text = refused(&spec("opendal+webdav://h/", &[("root", "/x")]));
        assert!(text.contains("named in the URI"), "{text}");
        let text = refused(&spec("opendal+webdav://h/", &[("endpoint", "http://other")]));
        assert!(text.contains("give it once"), "{text}");
        let text = refused(&spec("opendal+webdav://h/", &[("disable_copy", "hidden")]));
        assert!(text.contains("\"disable_copy\"") && !text.contains("hidden"), "{text}");
        let text = refused(&spec("opendal+webdav:///folder", &[]));
        assert!(text.contains("endpoint is empty"), "{text}");
        let text = refused(&MountSpec::new("opendal+webdav://h/"));
        assert!(text.contains("--read-only"), "{text}");
    }

    /// Only options in a short list of harmless names are printed, so all secrets must be hidden, whatever a service
    /// calls them.
    #[test]
    fn secret_options_are_hidden() {
        for service in SERVICES {
            for name in (service.options)() {
                let is_secret = ["password", "token", "secret", "key", "delegation"];
                assert!(
                    !is_secret.iter().any(|part| name.contains(part)) || !is_shown(name),
                    "{} {name}",
                    service.name
                );
            }
        }
    }

    #[test]
    fn document_lists_every_service_and_its_options() {
        // `fs` exists only for tests; the document describes `root` and `endpoint` in its text.
        let services = SERVICES.iter().filter(|service| service.name != "fs");
        let names = services.flat_map(|service| std::iter::once(&service.name).chain((service.options)()));
        let names = names.filter(|name| !matches!(**name, "root" | "endpoint"));
        crate::document::lists_in_columns(4, "Services of OpenDAL", names.chain([&CA_FILE]));
    }
}
