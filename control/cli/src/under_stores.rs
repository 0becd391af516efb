//! The kinds of under-stores that this build can mount.

use citius_control::Registry;
use citius_hub_store::HUB_STORES;
use citius_network_stores::NETWORK_STORES;
use citius_object_stores::OBJECT_STORES;

/// Folders, object stores, file systems on a network, the Hugging Face Hub, and scratch directories.
pub(crate) const UNDER_STORES: Registry =
    Registry::new(&[citius_control::FOLDERS, OBJECT_STORES, NETWORK_STORES, HUB_STORES, citius_control::SCRATCH]);
