//! YARN applications, found by a tag. The command `yarn` brings the site's configuration and authentication with it.

use crate::external::{ExternalJob, Phase};
use crate::failed;
use crate::launch::{Launch, words};
use citius_client::Error;
use citius_wire::is_unprintable;

pub(crate) struct YarnApplication<'a> {
    pub(crate) launch: &'a Launch<'a>,
    pub(crate) tag: &'a str,
    pub(crate) submission: Submission<'a>,
}

pub(crate) enum Submission<'a> {
    /// One container of the application that comes with Hadoop.
    DistributedShell { jar: &'a str, options: &'a [String] },
    /// Spark with its driver in the cluster.
    Spark { submit: &'a [String] },
}

fn is_variable_of_path(name: &str) -> bool {
    matches!(name.trim_end_matches(|c: char| c.is_ascii_digit()), "CITIUS_INPUT" | "CITIUS_OUTPUT")
}

/// YARN writes the variables and arguments of Spark's driver into a shell script, between double quotes. Before that it
/// replaces `{{NAME}}`, `<LOG_DIR>` and the like.
fn is_expanded_by_yarn(path: &str) -> bool {
    path.contains(|c| "\"\\$`<".contains(c) || is_unprintable(c)) || path.contains("{{") || path.contains("}}")
}

impl YarnApplication<'_> {
    /// The id and the final state of the application.
    fn find(&self) -> Result<Option<(String, String)>, Error> {
        let list = words(&["yarn", "application", "-list", "-appStates", "ALL", "-appTags", self.tag]);
        Ok(self.launch.query(&list)?.lines().find_map(|line| {
            match line.split('\t').map(str::trim).collect::<Vec<_>>()[..] {
                [id, .., final_state, _progress, _url] if id.starts_with("application_") => {
                    Some((id.into(), final_state.into()))
                }
                _ => None,
            }
        }))
    }
}

impl ExternalJob for YarnApplication<'_> {
    fn phase(&self) -> Result<Phase, Error> {
        Ok(self.find()?.map_or(Phase::Absent, |(id, state)| match state.as_str() {
            "UNDEFINED" => Phase::Running,
            "SUCCEEDED" => Phase::Succeeded,
            _ => Phase::Failed(format!("the YARN application ended as {state} (`yarn logs -applicationId {id}`)")),
        }))
    }

    fn submit(&self) -> Result<(), Error> {
        let Self { launch, tag, .. } = *self;
        match self.submission {
            Submission::DistributedShell { jar, options } => {
                // YARN starts containers through a shell, so each word is quoted.
                let quote = |word: &String| format!("'{}'", word.replace('\'', r"'\''"));
                let quoted: Vec<String> = launch.env_words().iter().chain(&launch.command).map(quote).collect();
                let script = launch.write_file("run.sh", &format!("exec {}\n", quoted.join(" ")))?;
                let timeout_ms = launch.time_limit.as_millis().min(i32::MAX as u128).to_string();
                let client =
                    words(&["yarn", "jar", jar, "-jar", jar, "-shell_script", &script, "-timeout", &timeout_ms]);
                launch.run_tool(&[&client, &words(&["-appname", tag, "-application_tags", tag]), options].concat())
            }
            Submission::Spark { submit } => {
                let mut paths = launch.environment.iter().filter(|(name, _)| is_variable_of_path(name));
                if let Some((_, path)) = paths.find(|(_, path)| is_expanded_by_yarn(path)) {
                    return Err(failed(format!("YARN would take a part of {path:?} as code: give it another name")));
                }
                let variables = launch.environment.iter().map(|(name, value)| format!("appMasterEnv.{name}={value}"));
                let settings = variables.chain([format!("tags={tag}"), "submit.waitAppCompletion=false".to_owned()]);
                let mut options = words(&["--master", "yarn", "--deploy-mode", "cluster"]);
                options.extend(settings.flat_map(|setting| ["--conf".to_owned(), format!("spark.yarn.{setting}")]));
                launch.run_user_program(&[submit, &options, &launch.command].concat())
            }
        }
    }

    fn kill(&self) -> Result<(), Error> {
        let Some((id, _)) = self.find()? else { return Ok(()) };
        self.launch.query(&words(&["yarn", "application", "-kill", &id])).map(drop)
    }
}
