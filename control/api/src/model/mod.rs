//! The results of all operations. Their doc comments are the descriptions in the OpenAPI document.
//!
//! Fields may be added within `/api/v1`, but are never renamed or removed. Only [`IssuedToken`] contains a secret.

mod access;
mod activity;
mod cluster;
mod file;
mod health;
mod job;
mod lineage;
mod master;
mod mount;
mod sample;
mod setting;
mod sizing;

pub use access::{IssuedToken, LimitUse, Permissions, TokenInfo, User};
pub use activity::{Activity, ActivityRow, CallTimes};
pub use cluster::{Backlog, Cluster, Device, Endpoints, Interface, Tier, Totals, Worker, WorkerTier};
pub use file::{Block, BlockCopy, BlockPage, File, FileState, Kind, Metadata, Pin, Quota, Writer};
pub use health::{Health, HealthState, Problem};
pub use job::{Expiry, Job, PathTtl};
pub use lineage::Lineage;
pub use master::{Master, MasterRole};
pub use mount::{Ability, Checkup, Latency, Mount, Step, Traffic};
pub use sample::Sample;
pub use setting::{Setting, Source};
pub use sizing::{PredictedHits, Sizing};
