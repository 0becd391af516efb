//! The services of OpenDAL that are built in: how the URI maps to the options of each, and what its listings contain.
//!
//! These services are left out:
//!
//! - Citius has its own client: s3, gcs, azblob, oss, swift, hdfs, sftp. `webdav` is included although Citius has its
//!   own client, because tests can run against a WebDAV server and so cover everything that is built on OpenDAL.
//! - They support the S3 protocol and are mounted as S3: cos, obs, b2, tos, lakefs.
//! - They need a C library or a local file of their own: hdfs, rocksdb, foundationdb, sqlite…
//! - They store values, not files: redis, memcached, etcd…
//! - azdls, azfile: they depend on an implementation of RSA with a known leak.
//! - webhdfs: a file whose name has decomposed letters was listed but could not be read (Hadoop 3.4.2; the cause was
//!   not investigated).
//! - ftp: its client links a second cryptography provider into every process. rustls then has no default provider, and
//!   panics when it needs one.
//! - The sources of OpenDAL (0.58.2) show the reason: alluxio and dbfs cannot be read; persy, a local key-value file,
//!   cannot be listed; vercel-blob lists everything below a folder as if it were in the folder; ipfs requires a root
//!   below `/ipfs/` or `/ipns/`, but a mount uses the root of the service.
//! - aliyun-drive, ipmfs, goosefs and hf: no particular reason. The last two bring clients of their own.

use std::collections::BTreeMap;

use opendal::{Configurator, Operator, services};
use serde::de::{self, Deserializer, Visitor};

/// An error in the options of a service.
#[derive(Debug)]
pub(super) enum OptionsError {
    /// The option with this name has a value of the wrong type.
    InvalidValue(String),
    /// OpenDAL rejects the options together. Its message contains no values.
    Rejected(String),
}

/// The meaning of the authority of a URI: the part after `://`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Authority {
    /// The server. The option `endpoint` is this prefix and the authority.
    Endpoint(&'static str),
    /// The value of this option.
    Option(&'static str),
    /// The URI has no authority.
    None,
}

/// The content of listings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingContent {
    /// All attributes that a request for a single file returns.
    Attributes,
    /// Only names. The attributes need a request for each file.
    Names,
}

/// A service of OpenDAL.
pub(super) struct Service {
    pub(super) name: &'static str,
    pub(super) authority: Authority,
    /// The option whose value is the first component of the path.
    pub(super) first_component: Option<&'static str>,
    pub(super) listing: ListingContent,
    pub(super) open: fn(&BTreeMap<String, String>) -> Result<Operator, OptionsError>,
    /// The names of its options.
    pub(super) options: fn() -> &'static [&'static str],
}

impl Service {
    const fn new<C: Configurator>(name: &'static str, authority: Authority) -> Self {
        Self {
            name,
            authority,
            first_component: None,
            listing: ListingContent::Names,
            open: open::<C>,
            options: option_names::<C>,
        }
    }

    const fn with_first_component(self, option: &'static str) -> Self {
        Self { first_component: Some(option), ..self }
    }

    const fn with_attributes_in_listing(self) -> Self {
        Self { listing: ListingContent::Attributes, ..self }
    }
}

pub(super) const SERVICES: &[Service] = &[
    Service::new::<services::DropboxConfig>("dropbox", Authority::None),
    #[cfg(feature = "opendal-fs")]
    Service::new::<services::FsConfig>("fs", Authority::None),
    Service::new::<services::GdriveConfig>("gdrive", Authority::None),
    Service::new::<services::GithubConfig>("github", Authority::Option("owner")).with_first_component("repo"),
    Service::new::<services::KoofrConfig>("koofr", Authority::Endpoint("https://")),
    Service::new::<services::OnedriveConfig>("onedrive", Authority::None),
    Service::new::<services::PcloudConfig>("pcloud", Authority::Endpoint("https://")),
    Service::new::<services::SeafileConfig>("seafile", Authority::Endpoint("https://"))
        .with_first_component("repo_name"),
    Service::new::<services::UpyunConfig>("upyun", Authority::Option("bucket")),
    Service::new::<services::WebdavConfig>("webdav", Authority::Endpoint("https://")).with_attributes_in_listing(),
    Service::new::<services::YandexDiskConfig>("yandex-disk", Authority::None),
];

fn open<C: Configurator>(options: &BTreeMap<String, String>) -> Result<Operator, OptionsError> {
    let parse = |options: Vec<(String, String)>| C::from_iter(options);
    let all = options.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
    let Ok(config) = parse(all) else {
        // Finds the invalid option by trying each, because the message of OpenDAL may contain its value.
        let wrong = options.iter().find(|(name, value)| parse(vec![((*name).clone(), (*value).clone())]).is_err());
        return Err(wrong.map_or_else(
            || OptionsError::Rejected("they contradict each other".to_owned()),
            |(name, _)| OptionsError::InvalidValue(name.clone()),
        ));
    };
    Operator::from_config(config).map_err(|error| OptionsError::Rejected(error.message().to_owned()))
}

/// The names of the options of a service. OpenDAL ignores unknown options, so they must be checked here. The names are
/// the fields that its configuration type requests from a deserializer.
fn option_names<C: Configurator>() -> &'static [&'static str] {
    let mut fields: &'static [&'static str] = &[];
    // This always fails, after it has recorded the fields.
    let _ = C::deserialize(FieldRecorder(&mut fields));
    fields
}

/// A deserializer that records the names of the fields of a struct.
struct FieldRecorder<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldRecorder<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("a struct was expected"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        _visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        Err(de::Error::custom("its fields are known now"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The options that are taken from the URI must exist.
    #[test]
    fn every_service_has_the_options_of_its_uri() {
        for service in SERVICES {
            let options = (service.options)();
            assert!(options.contains(&"root"), "{}: {options:?}", service.name);
            let named = match service.authority {
                Authority::Endpoint(_) => Some("endpoint"),
                Authority::Option(name) => Some(name),
                Authority::None => None,
            };
            for name in named.into_iter().chain(service.first_component) {
                assert!(options.contains(&name), "{} has no {name}: {options:?}", service.name);
            }
        }
        assert!(SERVICES.is_sorted_by_key(|service| service.name));
    }
}
