//! The native half of the Java API: functions that Java calls.
//!
//! Each function implements a `native` method of `org.citius.Native`, where it is documented. Java names objects by
//! numbers, which are looked up in a table: a number that was released is an error, never a dangling pointer. Clients,
//! files and mappings in that table are the handles of the C interface, so Java can lend them to C.
//!
//! | file | contents |
//! |---|---|
//! | `client` | connecting to a cluster, and probing it |
//! | `namespace` | stat, listings, mkdirs, delete, rename, mounts |
//! | `permissions` | modes, ACLs, checks of access |
//! | `file` | open files: reads, block locations |
//! | `mapping` | mapped bytes as buffers |
//! | `cache` | load, pin, persist |
//! | `writer` | files being written |
//! | `lineage` | lineage records |
//! | `handles` | the table of objects that Java refers to |
//! | `record` | metadata as bytes that Java decodes |
//! | `error` | errors and panics, which become Java exceptions; giving up a call |

// `jni_mangle` accepts only `pub` functions; Java finds them by their names in the library.
#![allow(unreachable_pub)]

mod cache;
mod client;
mod error;
mod file;
mod handles;
mod lineage;
mod mapping;
mod namespace;
mod permissions;
mod record;
mod writer;
