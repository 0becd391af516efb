//! Kubernetes Jobs, found by their name. The administrator's template chooses image, resources and credentials.

use crate::external::{ExternalJob, Phase};
use crate::failed;
use crate::launch::{Launch, words};
use citius_client::Error;
use citius_wire::read_settings;
use serde_json::{Value, json};

/// Prints one line with the conditions that hold. Its prefix tells it from warnings.
const CONDITIONS: &str = r#"jsonpath=conditions: {.status.conditions[?(@.status=="True")].type}"#;
/// How long Kubernetes keeps a finished Job, unless the template says otherwise.
const KEEP_SECONDS: u32 = 86_400;

pub(crate) struct KubernetesJob<'a> {
    pub(crate) launch: &'a Launch<'a>,
    pub(crate) name: &'a str,
    /// The path of a Job in JSON.
    pub(crate) template: &'a str,
    /// Options of `kubectl`.
    pub(crate) options: &'a [String],
}

impl KubernetesJob<'_> {
    fn kubectl(&self, arguments: &[&str]) -> Vec<String> {
        [&words(&["kubectl"]), self.options, &words(arguments)].concat()
    }

    /// The template with the command in its first container; `None` if it is no Job.
    fn manifest(&self, mut job: Value) -> Option<Value> {
        // Kubernetes expands `$(NAME)`.
        let literal = |text: &String| text.replace('$', "$$");
        let container = job.pointer_mut("/spec/template/spec/containers/0")?.as_object_mut()?;
        container.insert("command".into(), self.launch.command.iter().map(literal).collect());
        container.remove("args");
        let variables =
            self.launch.environment.iter().map(|(name, value)| json!({ "name": name, "value": literal(value) }));
        container.entry("env").or_insert(json!([])).as_array_mut()?.extend(variables);

        let spec = &mut job["spec"];
        // A second pod would find the files of the first.
        spec["backoffLimit"] = json!(0);
        spec["template"]["spec"]["restartPolicy"] = json!("Never");
        spec["activeDeadlineSeconds"] = json!(self.launch.time_limit.as_secs() + 1);
        spec.as_object_mut()?.entry("ttlSecondsAfterFinished").or_insert(json!(KEEP_SECONDS));

        let metadata = job.as_object_mut()?.entry("metadata").or_insert(json!({})).as_object_mut()?;
        metadata.insert("name".into(), json!(self.name));
        // Queries look in the namespace of the options.
        metadata.remove("namespace");
        Some(job)
    }
}

impl ExternalJob for KubernetesJob<'_> {
    fn phase(&self) -> Result<Phase, Error> {
        let job = format!("job/{}", self.name);
        let answer = self.launch.query(&self.kubectl(&["get", &job, "--ignore-not-found", "--output", CONDITIONS]))?;
        let Some(conditions) = answer.lines().find_map(|line| line.strip_prefix("conditions:")) else {
            return Ok(Phase::Absent);
        };
        let Some(end) = conditions.split(' ').find(|condition| ["Complete", "Failed"].contains(condition)) else {
            return Ok(Phase::Running);
        };
        let log = self.launch.query(&self.kubectl(&["logs", &job, "--tail=200", "--pod-running-timeout=1s"]));
        self.launch.append_log(log.unwrap_or_else(|error| error.to_string()).as_bytes());
        Ok(if end == "Complete" { Phase::Succeeded } else { Phase::Failed(format!("{job} has failed in Kubernetes")) })
    }

    fn submit(&self) -> Result<(), Error> {
        let invalid =
            |reason: String| failed(format!("the worker cannot use the template {}: {reason}", self.template));
        let text =
            std::fs::File::open(self.template).and_then(read_settings).map_err(|cause| invalid(cause.to_string()))?;
        let template = serde_json::from_str(&text).map_err(|cause| invalid(cause.to_string()))?;
        let manifest = self.manifest(template).ok_or_else(|| invalid("it is no Job with a container".to_owned()))?;
        let file = self.launch.write_file("job.json", &manifest.to_string())?;
        self.launch.run_tool(&self.kubectl(&["create", "--filename", &file]))
    }

    fn kill(&self) -> Result<(), Error> {
        self.launch.query(&self.kubectl(&["delete", "job", self.name, "--ignore-not-found", "--wait=false"])).map(drop)
    }
}
