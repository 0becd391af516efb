//! `citius config`.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{escape_unprintable, print_list, table};
use citius_api::Setting;

/// Prints the settings of the process that runs in the home.
pub(crate) fn run(global: &GlobalArgs) -> Result<(), CliError> {
    let row = |setting: &Setting| {
        let source = format!("{:?}", setting.source).to_lowercase();
        vec![setting.name.clone(), source, escape_unprintable(&setting.values.join(" "))]
    };
    let settings = crate::home::read_settings(&crate::home_dir(global)?)?;
    Ok(print_list(global, &settings, |all| table(&["setting", "source", "value"], all.iter().map(row)))?)
}
