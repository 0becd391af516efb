//! Hand-written protobuf messages of CSI 1.12 (`csi.proto`) and of the kubelet's plugin registration, with only the
//! fields that the driver uses. Generating them would need protoc on each machine that builds Citius.

use prost::Message;

pub(crate) type Pairs = std::collections::BTreeMap<String, String>;

/// The reply to the kubelet's plugin registration. It names no endpoint, so the kubelet calls the driver on the same
/// socket.
#[derive(Clone, Message)]
pub(crate) struct Registration {
    #[prost(string, tag = 1)]
    pub(crate) kind: String,
    #[prost(string, tag = 2)]
    pub(crate) name: String,
    #[prost(string, repeated, tag = 4)]
    pub(crate) versions: Vec<String>,
}

#[derive(Clone, Message)]
pub(crate) struct RegistrationStatus {
    #[prost(bool, tag = 1)]
    pub(crate) is_registered: bool,
    #[prost(string, tag = 2)]
    pub(crate) error: String,
}

#[derive(Clone, Message)]
pub(crate) struct PluginInfo {
    #[prost(string, tag = 1)]
    pub(crate) name: String,
    #[prost(string, tag = 2)]
    pub(crate) version: String,
}

/// The capabilities of the plugin or of its controller. Both messages have the same form.
#[derive(Clone, Message)]
pub(crate) struct Capabilities {
    #[prost(message, repeated, tag = 1)]
    pub(crate) all: Vec<Capability>,
}

#[derive(Clone, Message)]
pub(crate) struct Capability {
    #[prost(message, optional, tag = 1)]
    pub(crate) kind: Option<Choice>,
}

/// A message whose only field is an enumeration.
#[derive(Clone, Message)]
pub(crate) struct Choice {
    #[prost(int64, tag = 1)]
    pub(crate) value: i64,
}

#[derive(Clone, Message)]
pub(crate) struct VolumeCapability {
    #[prost(message, optional, tag = 2)]
    pub(crate) mount: Option<MountVolume>,
    #[prost(message, optional, tag = 3)]
    pub(crate) access_mode: Option<Choice>,
}

#[derive(Clone, Message)]
pub(crate) struct MountVolume {
    #[prost(string, tag = 1)]
    pub(crate) file_system: String,
    #[prost(string, repeated, tag = 2)]
    pub(crate) options: Vec<String>,
}

#[derive(Clone, Message)]
pub(crate) struct CreateVolume {
    #[prost(string, tag = 1)]
    pub(crate) name: String,
    #[prost(message, optional, tag = 2)]
    pub(crate) capacity: Option<CapacityRange>,
    #[prost(message, repeated, tag = 3)]
    pub(crate) capabilities: Vec<VolumeCapability>,
    #[prost(btree_map = "string, string", tag = 4)]
    pub(crate) parameters: Pairs,
    #[prost(message, optional, tag = 6)]
    pub(crate) source: Option<()>,
}

#[derive(Clone, Message)]
pub(crate) struct CapacityRange {
    #[prost(int64, tag = 1)]
    pub(crate) required_bytes: i64,
    #[prost(int64, tag = 2)]
    pub(crate) limit_bytes: i64,
}

#[derive(Clone, Message)]
pub(crate) struct Created {
    #[prost(message, optional, tag = 1)]
    pub(crate) volume: Option<Volume>,
}

#[derive(Clone, Message)]
pub(crate) struct Volume {
    #[prost(int64, tag = 1)]
    pub(crate) capacity_bytes: i64,
    #[prost(string, tag = 2)]
    pub(crate) id: String,
    #[prost(btree_map = "string, string", tag = 3)]
    pub(crate) attributes: Pairs,
}

#[derive(Clone, Message)]
pub(crate) struct DeleteVolume {
    #[prost(string, tag = 1)]
    pub(crate) id: String,
}

#[derive(Clone, Message)]
pub(crate) struct ValidateVolume {
    #[prost(string, tag = 1)]
    pub(crate) id: String,
    #[prost(btree_map = "string, string", tag = 2)]
    pub(crate) attributes: Pairs,
    #[prost(message, repeated, tag = 3)]
    pub(crate) capabilities: Vec<VolumeCapability>,
}

#[derive(Clone, Message)]
pub(crate) struct Validated {
    #[prost(message, optional, tag = 1)]
    pub(crate) confirmed: Option<Confirmed>,
    #[prost(string, tag = 2)]
    pub(crate) message: String,
}

#[derive(Clone, Message)]
pub(crate) struct Confirmed {
    #[prost(message, repeated, tag = 2)]
    pub(crate) capabilities: Vec<VolumeCapability>,
}

#[derive(Clone, Message)]
#[prost(skip_debug)]
pub(crate) struct PublishVolume {
    #[prost(string, tag = 1)]
    pub(crate) id: String,
    #[prost(string, tag = 4)]
    pub(crate) target: String,
    #[prost(message, optional, tag = 5)]
    pub(crate) capability: Option<VolumeCapability>,
    #[prost(bool, tag = 6)]
    pub(crate) is_read_only: bool,
    #[prost(btree_map = "string, string", tag = 7)]
    pub(crate) secrets: Pairs,
    #[prost(btree_map = "string, string", tag = 8)]
    pub(crate) attributes: Pairs,
}

#[derive(Clone, Message)]
pub(crate) struct UnpublishVolume {
    #[prost(string, tag = 1)]
    pub(crate) id: String,
    #[prost(string, tag = 2)]
    pub(crate) target: String,
}

#[derive(Clone, Message)]
pub(crate) struct NodeInfo {
    #[prost(string, tag = 1)]
    pub(crate) name: String,
    #[prost(int64, tag = 2)]
    pub(crate) volumes_max: i64,
}
