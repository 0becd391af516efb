//! Decides which connections are encrypted.

use core::net::IpAddr;
use core::str::FromStr;
use once_cell::race::OnceBox;

static OF_PROCESS: OnceBox<TlsMode> = OnceBox::new();

/// The connections on which a process insists on TLS. In every mode a server accepts TLS, and a client uses it if the
/// server insists. Nothing that a peer sends can turn TLS off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// Connections between machines must use TLS.
    #[default]
    Auto,
    /// All TCP connections must use TLS.
    Always,
    /// No connection has to use TLS.
    Off,
}

/// How far a connection reaches: over no network, within this machine, or to another machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// No network: a Unix socket, or a simulated one.
    Direct,
    /// TCP within this machine.
    Local,
    /// TCP to another machine.
    Remote,
}

impl TlsMode {
    /// The environment variable with the mode of a process.
    pub const VARIABLE: &str = "CITIUS_TLS";

    /// Returns this process's TLS mode: the one passed to [`TlsMode::set_for_process`], or else the one in the
    /// environment variable [`TlsMode::VARIABLE`]. An unknown value counts as `auto`.
    pub fn of_process() -> Self {
        let from_environment = || std::env::var(Self::VARIABLE).ok()?.parse().ok();
        OF_PROCESS.get().copied().or_else(from_environment).unwrap_or_default()
    }

    /// Overrides the environment, for clients and servers that are created later. Only the first call has an effect.
    pub fn set_for_process(self) {
        OF_PROCESS.get_or_init(|| Box::new(self));
    }

    /// Whether a connection must have TLS.
    pub fn requires_tls(self, route: Route) -> bool {
        matches!((self, route), (Self::Auto, Route::Remote) | (Self::Always, Route::Local | Route::Remote))
    }

    /// Chooses `http` or `https` for the URL of a server at `HOST:PORT` or `HOST`. Any address other than loopback is
    /// treated as a remote server, because the URL may be opened on another machine.
    pub fn http_scheme(self, address: &str) -> &'static str {
        let host = address.rsplit_once(':').filter(|_| !address.ends_with(']')).map_or(address, |(host, _)| host);
        let is_loopback =
            host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        if self.requires_tls(if is_loopback { Route::Local } else { Route::Remote }) { "https" } else { "http" }
    }

    /// The name of the mode in settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Always => "always",
            Self::Off => "off",
        }
    }
}

impl FromStr for TlsMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let all = [Self::Auto, Self::Always, Self::Off];
        all.into_iter().find(|mode| mode.name() == text).ok_or("expected auto, always or off")
    }
}

impl Route {
    /// Classifies a TCP connection by its two addresses. A local connection has a loopback peer or equal addresses.
    /// This cannot be spoofed, because Linux drops packets from outside that claim such a source.
    pub fn between(own: IpAddr, peer: IpAddr) -> Self {
        if peer.to_canonical().is_loopback() || peer == own { Self::Local } else { Self::Remote }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_the_own_address_are_local() {
        let route = |own: &str, peer: &str| Route::between(own.parse().unwrap(), peer.parse().unwrap());
        for (own, peer) in
            [("127.0.0.1", "127.0.0.2"), ("10.0.0.1", "10.0.0.1"), ("::ffff:127.0.0.2", "::ffff:127.0.0.1")]
        {
            assert_eq!(route(own, peer), Route::Local, "{peer}");
        }
        for (own, peer) in [("10.0.0.1", "10.0.0.2"), ("127.0.0.1", "10.0.0.2"), ("fd00::1", "fd00::2")] {
            assert_eq!(route(own, peer), Route::Remote, "{peer}");
        }
    }

    #[test]
    fn urls_are_https_unless_they_name_loopback() {
        for local in ["127.0.0.1:1", "localhost", "[::1]:1", "[::1]"] {
            assert_eq!([TlsMode::Auto, TlsMode::Always].map(|mode| mode.http_scheme(local)), ["http", "https"]);
        }
        for remote in ["0.0.0.0:1", "node1", "localhost.example:1", "[fd00::1]:1"] {
            assert_eq!([TlsMode::Auto, TlsMode::Off].map(|mode| mode.http_scheme(remote)), ["https", "http"]);
        }
    }
}
