//! Converts a ServiceMonitor, PodMonitor, Probe or ScrapeConfig into entries of `scrape_configs`.
//!
//! Job names, target labels and the order of rules are those of the Prometheus Operator.

use super::classes::Class;
use crate::objects::record::Record;
use crate::objects::resource::Resource;
use ringscrape_discovery::prelude::{Json, Value, json, sanitize};
use serde_json::Map;

/// The most endpoints per monitor, since each becomes a job with its own relabelling rules.
const ENDPOINTS_MAX: usize = 100;
/// The size limit of a monitor's other fields times its endpoints, since each job gets a copy.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// Builds the jobs of `object`. `spec` is the output of `fields::convert`; `default_role` is the
/// discovery role for ServiceMonitors that set none.
pub(super) fn build_jobs(
    object: &Record,
    mut spec: Map<String, Value>,
    class: &Class,
    default_role: &str,
) -> Result<Vec<Value>, String> {
    let name = format!("{}/{}", object.resource.name(), object.key());
    let start = |keys| Job {
        object,
        keys,
        rules: vec![copy("job", "__tmp_prometheus_job_name")],
    };
    let endpoints = match object.resource {
        Resource::ServiceMonitor => spec.remove("endpoints"),
        Resource::PodMonitor => spec.remove("pod_metrics_endpoints"),
        _ => {
            let mut job = start(spec);
            let label = job.take("job_name").text("");
            if object.resource == Resource::Probe {
                job.set("job", &label);
                job.probe()?;
                job.rules.extend_from_slice(class.target_rules());
            } else {
                job.rules.extend_from_slice(class.target_rules());
                job.set("job", &label);
            }
            return Ok(vec![job.finish(name)]);
        }
    };
    let endpoints = endpoints.unwrap_or_default();
    if endpoints.items("").len() > ENDPOINTS_MAX {
        return Err(format!("it has more than {ENDPOINTS_MAX} endpoints"));
    }
    let shared_bytes: usize = spec.values().map(|value| value.to_string().len()).sum();
    if shared_bytes * endpoints.items("").len().saturating_sub(1) > COPIED_BYTES_MAX {
        return Err(format!(
            "its endpoints each get a copy of the other fields, more than {COPIED_BYTES_MAX} \
             bytes in all: shorten its selectors and lists of labels"
        ));
    }
    // Ignore `selectorMechanism` and always select by relabelling: it finds the same targets, and
    // lets all monitors share watches.
    spec.remove("selector_mechanism");
    spec.entry("attach_metadata")
        .or_insert_with(|| class.attach_metadata().clone());
    let mut jobs = Vec::new();
    for (index, endpoint) in endpoints.items("").iter().enumerate() {
        let mut job = start(spec.clone());
        job.add_keys(endpoint);
        match object.resource {
            Resource::ServiceMonitor => job.service_monitor(default_role)?,
            _ => job.pod_monitor()?,
        }
        job.rules.extend_from_slice(class.target_rules());
        jobs.push(job.finish(format!("{name}/{index}")));
    }
    Ok(jobs)
}

/// A job under construction. Fields that are not configuration keys are removed from `keys` and
/// turned into relabelling rules.
struct Job<'a> {
    object: &'a Record,
    keys: Map<String, Value>,
    rules: Vec<Value>,
}

fn meta_label(name: &str) -> String {
    format!("__meta_kubernetes_{name}")
}

fn copy(from: &str, to: &str) -> Value {
    json!({"source_labels": [from], "target_label": to})
}

impl Job<'_> {
    fn service_monitor(&mut self, default_role: &str) -> Result<(), String> {
        let role = self.take("service_discovery_role");
        let role = role.as_str().unwrap_or(default_role);
        let prefix = if role == "endpoints" {
            "endpoint"
        } else {
            role
        };
        self.discover(role, "service")?;
        let port = self.keep_port(&format!("{prefix}_port_name"));
        let reference =
            ["kind", "name"].map(|part| meta_label(&format!("{prefix}_address_target_{part}")));
        self.replace(&reference, "Node;(.*)", "node", "$1");
        self.replace(&reference, "Pod;(.*)", "pod", "$1");
        self.rules
            .push(copy(&meta_label("service_name"), "service"));
        self.copy_pod_names();
        self.copy_labels("target_labels", "service");
        self.copy_labels("pod_target_labels", "pod");
        self.rules.push(copy(&meta_label("service_name"), "job"));
        self.copy_job_label("service");
        self.set("endpoint", &port);
        Ok(())
    }

    fn pod_monitor(&mut self) -> Result<(), String> {
        self.discover("pod", "pod")?;
        let port = self.keep_port("pod_container_port_name");
        self.copy_pod_names();
        self.copy_labels("pod_target_labels", "pod");
        self.set("job", self.object.key());
        self.copy_job_label("pod");
        self.set("endpoint", &port);
        Ok(())
    }

    fn probe(&mut self) -> Result<(), String> {
        let [prober, targets, module, listed] =
            ["prober", "targets", "module", "params"].map(|key| self.take(key));
        self.keys.insert("metrics_path".into(), "/probe".into());
        self.add_keys(&prober);
        let address = self.take("url").text("");
        if address.is_empty() {
            return Err("`prober.url` is missing".into());
        }
        let mut params: Value = listed
            .items("")
            .iter()
            .map(|item| (item.text("name"), item["values"].clone()))
            .collect();
        if !module.is_null() {
            params["module"] = json!([module]);
        }
        self.keys.insert("params".into(), params);
        if let Some(listed) = targets.get("static_config") {
            self.add_keys(listed);
            let mut labels = self.take("labels").as_object().cloned().unwrap_or_default();
            labels
                .entry("namespace")
                .or_insert(self.object.namespace().into());
            let group = json!([{"targets": self.take("static"), "labels": labels}]);
            self.keys.insert("static_configs".into(), group);
            self.rules.push(copy("__address__", "__param_target"));
        } else {
            self.add_keys(
                targets
                    .get("ingress")
                    .ok_or("`targets` needs `staticConfig` or `ingress`")?,
            );
            self.discover("ingress", "ingress")?;
            let url = [
                meta_label("ingress_scheme"),
                "__address__".into(),
                meta_label("ingress_path"),
            ];
            self.replace(&url, "(.+);(.+);(.+)", "__param_target", "${1}://${2}${3}");
            self.rules.push(copy(&meta_label("namespace"), "namespace"));
            self.rules
                .push(copy(&meta_label("ingress_name"), "ingress"));
            self.rules
                .push(copy("__address__", "__tmp_ingress_address"));
        }
        self.rules.push(copy("__param_target", "instance"));
        self.set("__address__", &address);
        Ok(())
    }

    /// Adds a `kubernetes_sd_configs` entry for `role`, and relabelling rules that apply the
    /// monitor's selector to objects of kind `selected`.
    fn discover(&mut self, role: &str, selected: &str) -> Result<(), String> {
        let [selector, namespaces, attach] =
            ["selector", "namespace_selector", "attach_metadata"].map(|key| self.take(key));
        let names = match namespaces.texts("match_names") {
            _ if namespaces.flag("any") => Vec::new(),
            names if names.is_empty() => vec![self.object.namespace().to_owned()],
            names => names,
        };
        let source =
            json!({"role": role, "namespaces": {"names": names}, "attach_metadata": attach});
        self.keys
            .insert("kubernetes_sd_configs".into(), json!([source]));
        let mut require = |action, key: &str, values: &str| {
            let labels = ["label", "labelpresent"]
                .map(|kind| meta_label(&format!("{selected}_{kind}_{}", sanitize(key))));
            self.filter(action, &labels, &format!("({values});true"));
        };
        for (key, value) in selector.entries("matchLabels") {
            require("keep", key, &value.text(""));
        }
        for expression in selector.items("matchExpressions") {
            let key = expression.text("key");
            let values = expression.texts("values").join("|");
            match expression.text("operator").as_str() {
                "In" => require("keep", &key, &values),
                "NotIn" => require("drop", &key, &values),
                "Exists" => require("keep", &key, ".*"),
                "DoesNotExist" => require("drop", &key, ".*"),
                other => {
                    return Err(format!(
                        "`selector`: {other:?} is not In, NotIn, Exists or DoesNotExist"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Adds rules that keep only the configured port and drop finished pods. Returns the value for
    /// the `endpoint` label.
    fn keep_port(&mut self, name_label: &str) -> String {
        let [name, number, target] =
            ["port", "port_number", "target_port"].map(|key| self.take(key));
        let target_label = if target.is_number() {
            "pod_container_port_number"
        } else {
            "pod_container_port_name"
        };
        let choices = [
            (name_label, &name),
            ("pod_container_port_number", &number),
            (target_label, &target),
        ];
        if let Some((label, port)) = choices
            .into_iter()
            .find(|(_, port)| !port.is_null() && **port != 0)
        {
            self.filter("keep", &[meta_label(label)], &port.text(""));
        }
        if self.take("filter_running") != false {
            self.filter("drop", &[meta_label("pod_phase")], "Failed|Succeeded");
        }
        if name.is_null() {
            target.text("")
        } else {
            name.text("")
        }
    }

    fn copy_pod_names(&mut self) {
        self.rules.push(copy(&meta_label("namespace"), "namespace"));
        self.rules.push(copy(&meta_label("pod_name"), "pod"));
        self.rules
            .push(copy(&meta_label("pod_container_name"), "container"));
    }

    fn copy_labels(&mut self, key: &str, build_jobs: &str) {
        for label in self.take(key).texts("") {
            self.copy_label(build_jobs, &label, &sanitize(&label));
        }
    }

    fn copy_job_label(&mut self, build_jobs: &str) {
        if let Some(label) = self.take("job_label").as_str() {
            self.copy_label(build_jobs, label, "job");
        }
    }

    fn copy_label(&mut self, build_jobs: &str, label: &str, to: &str) {
        self.replace(
            &[meta_label(&format!(
                "{build_jobs}_label_{}",
                sanitize(label)
            ))],
            "(.+)",
            to,
            "$1",
        );
    }

    fn filter(&mut self, action: &str, labels: &[String], regex: &str) {
        self.rules
            .push(json!({"action": action, "source_labels": labels, "regex": regex}));
    }

    fn replace(&mut self, from: &[String], regex: &str, to: &str, by: &str) {
        self.rules.push(
            json!({"source_labels": from, "regex": regex, "target_label": to, "replacement": by}),
        );
    }

    fn set(&mut self, label: &str, value: &str) {
        if !value.is_empty() {
            self.rules
                .push(json!({"target_label": label, "replacement": value}));
        }
    }

    fn add_keys(&mut self, from: &Value) {
        self.keys
            .extend(from.as_object().cloned().unwrap_or_default());
    }

    fn take(&mut self, key: &str) -> Value {
        self.keys.remove(key).unwrap_or_default()
    }

    /// Returns the finished job. The object's own relabelling rules follow the generated ones.
    fn finish(mut self, name: String) -> Value {
        let own = self.take("relabel_configs");
        self.rules.extend_from_slice(own.items(""));
        self.keys
            .insert("relabel_configs".into(), self.rules.into());
        self.keys.insert("job_name".into(), name.into());
        self.keys.into()
    }
}
