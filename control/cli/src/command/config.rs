//! `citius config`.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{escape_unprintable, print_table, print_warnings};
use citius_api::Setting;

/// Prints the settings of the process that runs in the home.
pub(crate) fn run(global: &GlobalArgs) -> Result<(), CliError> {
    let row = |setting: &Setting| {
        let source = format!("{:?}", setting.source).to_lowercase();
        vec![setting.name.clone(), source, escape_unprintable(&setting.values.join(" "))]
    };
    if global.master.is_some() {
        print_warnings(global, &["these are the settings in the home; the web UI shows those of --master".to_owned()]);
    }
    let settings = crate::home::read_settings(&crate::home_dir(global)?)?;
    print_table(global, &settings, &["setting", "source", "value"], row)
}
