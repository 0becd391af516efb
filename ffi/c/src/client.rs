//! The API version, and the connection to a cluster.

use crate::arguments::{SizedStruct, check, free, give, optional_text, read_options};
use crate::error::{Failure, call};
use citius_client::{Client, Config, Location};
use core::ffi::{c_char, c_int};
use core::time::Duration;

/// The version of this interface, and the number at the end of the library's SONAME. It changes only if programs must
/// be compiled again.
pub const CITIUS_API_VERSION: u32 = 1;

/// A connection to one cluster. A program needs only one, for all its threads.
pub struct CitiusClient(pub(crate) Client);

/// Options of citius_connect(). Fields that are NULL or 0 have defaults.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct CitiusConnectOptions {
    /// sizeof(citius_connect_options).
    pub struct_size: usize,
    /// Home directory of a Citius that runs on this machine. Default: the environment variable CITIUS_HOME, or citius
    /// in the user's data directory.
    pub home: *const c_char,
    /// HOST:PORT of the master. Default: CITIUS_MASTER, or the master that runs in the home directory.
    pub master: *const c_char,
    /// File with the cluster's token. Default: CITIUS_TOKEN_FILE, or the token in the home directory.
    pub token_file: *const c_char,
    /// Time limit of a call in milliseconds, including its retries. Default: 30 seconds.
    pub timeout_ms: u32,
    /// Time limit in milliseconds of calls that wait for whole blocks to reach or leave an under-store: maps, loads and
    /// writes. Default: 10 minutes.
    pub transfer_timeout_ms: u32,
}

// SAFETY: `repr(C)`, the size first; pointers may be NULL and numbers 0.
unsafe impl SizedStruct for CitiusConnectOptions {
    const BYTES_MIN: usize = size_of::<Self>();
}

/// The CITIUS_API_VERSION of the library that the program runs with.
#[unsafe(no_mangle)]
pub extern "C" fn citius_api_version() -> u32 {
    CITIUS_API_VERSION
}

/// Connects to a cluster, which the options or the environment name as for the citius command. options may be NULL.
///
/// Errors: -ENOTCONN if Citius does not run there, -EACCES if the token is wrong, -ENOENT if there is no home.
///
/// # Safety
/// Pointers must be valid or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_connect(options: *const CitiusConnectOptions, client: *mut *mut CitiusClient) -> c_int {
    call(|| {
        check(client, "client")?;
        // SAFETY: The caller passes valid pointers or NULL.
        let (options, location) = unsafe {
            let options = read_options(options)?;
            let location = Location {
                home: optional_text(options.home, "home")?.map(Into::into),
                master: optional_text(options.master, "master")?.map(Into::into),
                token_file: optional_text(options.token_file, "token_file")?.map(Into::into),
                token: None,
            };
            (options, location)
        };
        let endpoint = location.or_environment().endpoint()?;
        let connected = Client::connect(endpoint, config(&options)).map_err(Failure::from)?;
        // SAFETY: The caller passes a valid pointer.
        unsafe { give(client, CitiusClient(connected)) };
        Ok(0)
    })
}

fn config(options: &CitiusConnectOptions) -> Config {
    let user = std::env::var_os("CITIUS_ACT_FOR").filter(|user| !user.is_empty());
    let acts_for = user.map(|user| user.to_string_lossy().into_owned());
    let mut config = Config { acts_for, interface: "c", ..Config::default() };
    let milliseconds = |given: u32, default| if given == 0 { default } else { Duration::from_millis(given.into()) };
    config.timeout = milliseconds(options.timeout_ms, config.timeout);
    config.transfer_timeout = milliseconds(options.transfer_timeout_ms, config.transfer_timeout);
    config
}

/// Frees a client. Its files, maps, writers and listings stay usable. NULL is ignored.
///
/// # Safety
/// `client` must be a handle that was not freed, or NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn citius_disconnect(client: *mut CitiusClient) {
    // SAFETY: The caller's promise is the same.
    unsafe { free(client) };
}
