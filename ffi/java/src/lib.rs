//! The native half of the Hadoop file system: functions that Java calls, over the Rust client.
//!
//! Each function implements a `native` method of `org.citius.hadoop.Native`, where it is documented. Java names
//! clients, files and writers by numbers, which are looked up in a table: a number that was released is an error, never
//! a dangling pointer.
//!
//! | file | contents |
//! |---|---|
//! | `client` | connecting to a cluster |
//! | `namespace` | stat, listings, mkdirs, delete, rename, mounts |
//! | `permissions` | modes, ACLs, checks of access |
//! | `file` | open files: reads, block locations |
//! | `writer` | files being written |
//! | `lineage` | lineage records |
//! | `handles` | the table of objects that Java refers to |
//! | `record` | metadata as bytes that Java decodes |
//! | `error` | errors and panics, which become Java exceptions |

#![allow(unsafe_code)]
// `jni_mangle` accepts only `pub` functions; Java finds them by their names in the library.
#![allow(unreachable_pub)]

mod client;
mod error;
mod file;
mod handles;
mod lineage;
mod namespace;
mod permissions;
mod record;
mod writer;
