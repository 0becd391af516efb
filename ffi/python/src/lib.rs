//! The native part of the Python package `citius`.
//!
//! The package in `ffi/python/python/citius` builds on it: file objects, the fsspec file system and the reader of
//! safetensors are written in Python.
//!
//! | file | contents |
//! |---|---|
//! | `client` | `Client`: the namespace, and opening files |
//! | `bulk` | `Bulk`: calls for many files, in flight together |
//! | `calls` | `Calls`: calls in flight for an event loop |
//! | `reader`, `writer` | a file open for reading; a file being written |
//! | `memory` | `MappedFile`: a whole file as a read-only buffer |
//! | `file_info` | `FileInfo`: metadata |
//! | `lineage` | `Lineage`: a lineage record |
//! | `connection` | the connection of a `Client`, which is made anew in a forked process |
//! | `ending` | what Python code cannot see: the exception that drops an object, and the exit status |
//! | `process` | values that only the process may use that created them |
//! | `path` | paths as arguments: `str` or `os.PathLike` |
//! | `buffer` | the bytes of Python objects as slices |
//! | `call` | calls without the interpreter's lock; signals; errors as Python exceptions |
//!
//! Only `buffer` and `memory` contain unsafe code.

mod buffer;
mod bulk;
mod call;
mod calls;
mod client;
mod connection;
mod ending;
mod file_info;
mod lineage;
mod memory;
mod path;
mod process;
mod reader;
mod writer;

/// The native part of the package `citius`. Programs import `citius` instead.
#[pyo3::pymodule]
mod _citius {
    #[pymodule_export]
    use super::{
        bulk::Bulk,
        calls::Calls,
        client::Client,
        ending::{OnDrop, fail_exit, run_exit_checks},
        file_info::FileInfo,
        lineage::Lineage,
        memory::MappedFile,
        reader::Reader,
        writer::Writer,
    };
}
