//! `citius tls`.

use crate::args::{GlobalArgs, TlsCommand};
use crate::error::CliError;
use crate::output::print_value;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use citius_client::Config;

/// How many bytes are encoded in one line of PEM, which has 64 Base64 characters (RFC 7468).
const LINE_BYTES: usize = 48;

pub(crate) fn run(global: &GlobalArgs, TlsCommand::Ca: &TlsCommand) -> Result<(), CliError> {
    let timeout = if global.has_timeout { global.timeout } else { Config::default().connect_timeout };
    let der = crate::endpoint(global)?.certificate_authority(timeout)?;
    let lines: String = der.chunks(LINE_BYTES).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    let pem = format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n");
    print_value(global, &serde_json::json!({ "certificate": pem }), |out| write!(out, "{pem}"))
}
