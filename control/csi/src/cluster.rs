//! The CSI driver's clients of the Citius cluster. Their errors appear as Kubernetes events on pods and volume claims,
//! so the messages say how to fix the problem.

use citius_client::Status::*;
use citius_client::raw::wire::{shell_operand, shell_word};
use citius_client::{AsyncClient, Config, Endpoint, Error, UserRole, WriteType};
use core::time::Duration;
use tokio::sync::OnceCell;
use tonic::{Code, Status};

/// The timeout of calls to the cluster. It is well below the kubelet's own timeout of two minutes, so that the user
/// sees the driver's error message instead of a bare timeout.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The most entries in the metadata cache of each mount's client. That many take about 16 MB.
const CACHED_NAMES_MAX: usize = 32 << 10;

/// The cluster that has the volumes.
pub struct Cluster {
    endpoint: Endpoint,
    config: Config,
    client: OnceCell<AsyncClient>,
}

impl Cluster {
    /// Creates the handle, which connects on first use. `config` is the client configuration for the mounts.
    pub fn new(endpoint: Endpoint, config: Config) -> Self {
        Self { endpoint, config: Config { interface: "csi", ..config }, client: OnceCell::new() }
    }

    /// Returns the client that acts as the driver's own user, and connects it on first use.
    pub(crate) async fn client(&self) -> Result<&AsyncClient, Status> {
        let config =
            Config { timeout: CALL_TIMEOUT, cached_names_max: 0, cached_listings: false, ..self.config.clone() };
        let connected = self.client.get_or_try_init(|| AsyncClient::connect(self.endpoint.clone(), config));
        connected.await.map_err(|error| Status::unavailable(format!("the driver cannot connect: {error}")))
    }

    /// Connects a new client that impersonates `user`. A `PermissionDenied` error means that the cluster does not
    /// accept `user`. It does not mean that the driver's own token is wrong.
    pub(crate) async fn connect_as(&self, user: &str, write_type: WriteType) -> Result<AsyncClient, Status> {
        let own = self.client().await?;
        let config = Config {
            acts_for: Some(user.to_owned()),
            cached_names_max: CACHED_NAMES_MAX,
            ..self.config.clone().for_mount(write_type)
        };
        match AsyncClient::connect(own.endpoint(), config).await {
            Err(error) if error.status() == Unauthenticated => {}
            client => return client.map_err(to_status),
        }
        let driver = own.whoami().await.map_err(to_status)?;
        if !driver.can_impersonate && driver.role != UserRole::Administrator {
            let advice = "the driver needs the token of a user from `citius user add NAME --impersonate`";
            return Err(Status::failed_precondition(format!("{} may not act for others; {advice}", driver.name)));
        }
        Err(unknown_user(user))
    }

    /// As [`Cluster::connect_as`], but only for a user who may read.
    pub(crate) async fn connect_as_reader(&self, user: &str, write_type: WriteType) -> Result<AsyncClient, Status> {
        let client = self.connect_as(user, write_type).await?;
        // The `monitor` role may not read files. The master also reports this role when an administrator impersonates a
        // user who does not exist.
        if client.whoami().await.map_err(to_status)?.role == UserRole::Monitor {
            Err(unknown_user(user))
        } else {
            Ok(client)
        }
    }
}

fn unknown_user(user: &str) -> Status {
    let flags = user.split_once('@').map(|(_, group)| format!(" --groups {}", shell_word(group))).unwrap_or_default();
    let advice = format!("add it with `citius user add {}{flags}`", shell_operand(&user));
    Status::permission_denied(format!("Citius has no user {user} with the role reader or writer: {advice}"))
}

#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
pub(crate) fn to_status(error: Error) -> Status {
    let code = match error.status() {
        NotFound => Code::NotFound,
        AlreadyExists => Code::AlreadyExists,
        InvalidArgument => Code::InvalidArgument,
        PermissionDenied => Code::PermissionDenied,
        Unauthenticated => Code::Unauthenticated,
        NoSpace => Code::ResourceExhausted,
        NotADirectory | ReadOnly | FileBusy => Code::FailedPrecondition,
        // After any other error, the call may or may not have taken effect. Kubernetes treats `Unavailable` as such an
        // unknown outcome.
        _ => Code::Unavailable,
    };
    Status::new(code, error.to_string())
}
