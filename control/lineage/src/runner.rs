//! Runners: the ways to run a command that the administrator of a worker has allowed.

use crate::external::follow;
use crate::kubernetes::KubernetesJob;
use crate::launch::{Launch, words};
use crate::yarn::{Submission, YarnApplication};
use citius_client::Error;

/// Makes Spark write at memory speed. The options of a record come later, and can override it.
const SPARK_OPTIONS: [&str; 2] = ["--conf", "spark.hadoop.fs.citius.write.type=must-cache"];

/// A runner, parsed from `[NAME:]KIND[=WORDS]`. docs/lineage.md describes the words of each kind.
#[derive(Clone, Debug)]
pub struct Runner {
    /// The name by which records ask for it.
    pub name: String,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    Local { wrapper: Vec<String> },
    Spark { submit: Vec<String> },
    SparkOnYarn { submit: Vec<String> },
    Yarn { jar: String, options: Vec<String> },
    Kubernetes { template: String, options: Vec<String> },
}

impl std::str::FromStr for Runner {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (head, rest) = text.split_once('=').unwrap_or((text, ""));
        let (name, kind) = head.split_once(':').unwrap_or((head, head));
        let given: Vec<&str> = rest.split_whitespace().collect();
        let submit = [words(if given.is_empty() { &["spark-submit"] } else { &given }), words(&SPARK_OPTIONS)].concat();
        let kind = match (kind, given.split_first()) {
            ("local", _) => Kind::Local { wrapper: words(&given) },
            ("spark", _) => Kind::Spark { submit },
            ("spark-yarn", _) => Kind::SparkOnYarn { submit },
            ("yarn", Some((&jar, options))) => Kind::Yarn { jar: jar.to_owned(), options: words(options) },
            ("kubernetes", Some((&file, options))) => {
                Kind::Kubernetes { template: file.to_owned(), options: words(options) }
            }
            _ => {
                return Err(
                    "expected local, spark, spark-yarn, yarn=DISTRIBUTED_SHELL_JAR or kubernetes=JOB_JSON".to_owned()
                );
            }
        };
        Ok(Self { name: name.to_owned(), kind })
    }
}

impl Runner {
    /// Whether its commands go on when the worker dies.
    pub(crate) fn is_external(&self) -> bool {
        !matches!(self.kind, Kind::Local { .. } | Kind::Spark { .. })
    }

    /// Runs a command to its end. An external runner starts nothing if its system already knows `id`.
    pub(crate) fn run(&self, launch: &Launch<'_>, id: &str) -> Result<(), Error> {
        let on_yarn = |submission| follow(&YarnApplication { launch, tag: id, submission }, launch);
        let env = launch.env_words();
        let command = &launch.command[..];
        match &self.kind {
            Kind::Local { wrapper } => launch.run_user_program(&[&wrapper[..], &env, command].concat()),
            Kind::Spark { submit } => launch.run_user_program(&[&env[..], submit, command].concat()),
            Kind::SparkOnYarn { submit } => on_yarn(Submission::Spark { submit }),
            Kind::Yarn { jar, options } => on_yarn(Submission::DistributedShell { jar, options }),
            Kind::Kubernetes { template, options } => {
                follow(&KubernetesJob { launch, name: id, template, options }, launch)
            }
        }
    }
}
