//! Calls that administer the cluster: pins and quotas, jobs and TTLs, lineage, masters, workers and users.

mod cache_rules;
mod indexes;
mod jobs;
mod lineage;
mod masters;
mod users;
mod workers;
