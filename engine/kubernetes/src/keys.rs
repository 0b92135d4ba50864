//! Defines and validates the keys of `kubernetes_sd_configs`, some of which `kubernetes_monitors`
//! has too.

use crate::api::access::server_url;
use crate::selector::{LABEL_EXAMPLE, is_field_selector, is_label_selector};
use ringscrape_discovery::prelude::*;

const ROLE: Type = Type::Choice(&[
    "node",
    "pod",
    "service",
    "endpoints",
    "endpointslice",
    "ingress",
    "endpointslices",
]);

/// The usual name of a role. vmagent has a second one for `endpointslice`.
pub(crate) fn role_name(given: &str) -> &str {
    match given {
        "endpointslices" => "endpointslice",
        other => other,
    }
}

/// The keys shared by `kubernetes_sd_configs` and `kubernetes_monitors`.
pub(crate) const COMMON: &[Key] = &[
    key("api_server", Type::Text, "")
        .doc("URL of the API server. Without it and `kubeconfig_file`: the pod's own cluster."),
    key("kubeconfig_file", Type::File, "").doc("A kubeconfig whose current context is used."),
    key("namespaces", Type::Map(NAMESPACES), "").doc("Where to look; by default everywhere."),
    key("own_node", Type::Flag, "false")
        .doc("Only targets on the node that the variable `NODE_NAME` names, for DaemonSets.")
        .not_stored(),
];

const NAMESPACES: &[Key] = &[
    key("names", Type::Texts, "").doc("These namespaces."),
    key("own_namespace", Type::Flag, "false").doc("The pod's namespace."),
];

const SELECTOR: &[Key] = &[
    key("role", ROLE, REQUIRED).doc("The objects that it filters."),
    key("label", Type::Text, "").doc("A label selector."),
    key("field", Type::Text, "").doc("A field selector."),
];

const ATTACH_METADATA: &[Key] = &[
    key("node", Type::Flag, "false").doc("Adds the node's name, labels and annotations."),
    key("namespace", Type::Flag, "false").doc("Adds the namespace's labels and annotations."),
    key("deployment", Type::Flag, "false").doc("Adds `pod_deployment_name`."),
    key("job", Type::Flag, "false").doc("Adds `pod_job_name`."),
    key("cronjob", Type::Flag, "false").doc("Adds `pod_cronjob_name`."),
];

pub(crate) const SCHEMA: Schema = Schema {
    name: "kubernetes",
    about: "Targets of a Kubernetes cluster; see [Kubernetes](kubernetes.md).",
    keys: &[
        &[
            key("role", ROLE, REQUIRED).doc("The objects that become targets."),
            key("selectors", Type::List(SELECTOR), "").doc("Filters that the API server applies."),
            key("attach_metadata", Type::Map(ATTACH_METADATA), "")
                .doc("Labels of related objects."),
        ],
        COMMON,
    ],
    http: Http::All,
    check,
};

fn check(entry: &Check<'_>) {
    check_common(entry);
    let role = role_name(entry.text("role"));
    let allowed: &[&str] = match role {
        "" => return,
        "pod" => &[role, "node"],
        "endpoints" | "endpointslice" => &[role, "service", "pod"],
        _ => &[role],
    };
    if entry.flag("own_node") && matches!(role, "service" | "ingress") {
        entry.refuse(
            "own_node",
            &format!("`own_node`: the targets of role {role} are on no node"),
        );
    }
    let selectors = entry.list("selectors");
    for (index, selector) in selectors.iter().enumerate() {
        let refuse = |key, message: &str| {
            entry.refuse(
                &format!("selectors.{index}.{key}"),
                &format!("`{key}` {message}"),
            )
        };
        let selected = role_name(selector.text("role"));
        if !allowed.contains(&selected) {
            refuse(
                "role",
                &format!("of a selector must be {} here", allowed.join(" or ")),
            );
        } else if selectors[..index]
            .iter()
            .any(|other| role_name(other.text("role")) == selected)
        {
            refuse(
                "role",
                &format!("{selected} has two selectors: join them with a comma"),
            );
        }
        if !is_label_selector(selector.text("label")) {
            refuse("label", LABEL_EXAMPLE);
        }
        if !is_field_selector(selector.text("field")) {
            refuse(
                "field",
                "must be a field selector such as `status.phase=Running`",
            );
        }
    }
}

pub(crate) fn check_common(entry: &Check<'_>) {
    entry.at_most_one(&["api_server", "kubeconfig_file"]);
    if entry.has("api_server") {
        let request = Request::get(&server_url(entry.text("api_server"), entry.http()));
        if !request.is_ok_and(|request| matches!(request.url.scheme(), "http" | "https")) {
            entry.refuse(
                "api_server",
                "`api_server` must be a URL such as https://host:6443",
            );
        }
    } else {
        entry.refuse_stored("api_server", "give `api_server` and credentials");
        if entry.has_http_settings() {
            entry.refuse(
                "api_server",
                "settings of the HTTP client need `api_server`",
            );
        }
    }
    let is_in_cluster = !entry.has("api_server") && !entry.has("kubeconfig_file");
    if entry.map("namespaces").flag("own_namespace") && !is_in_cluster {
        let message =
            "`own_namespace` cannot be used with `api_server` or `kubeconfig_file`: use `names`";
        entry.refuse("namespaces.own_namespace", message);
    }
}

#[cfg(test)]
mod tests {
    use ringscrape_config::{Config, read_instance};

    fn parse(text: &str) -> Result<Config, String> {
        ringscrape_discovery::register(crate::KINDS);
        Config::parse("c.yml".as_ref(), text, &|_| None).map_err(|error| error.to_string())
    }

    fn job(entry: &str) -> String {
        format!("scrape_configs: [{{job_name: j, kubernetes_sd_configs: [{{{entry}}}]}}]")
    }

    #[test]
    fn faults_are_named() {
        let monitors = |keys| format!("kubernetes_monitors: {{{keys}}}");
        for (text, expected) in [
            (job(""), "`role` is missing"),
            (job("role: pods"), "give one of node, pod"),
            (job("role: pod, api_server: 'ftp://h'"), "must be a URL"),
            (
                job("role: pod, api_server: h, kubeconfig_file: k"),
                "only one of",
            ),
            (job("role: pod, bearer_token: t"), "need `api_server`"),
            (
                job("role: pod, api_server: h, namespaces: {own_namespace: true}"),
                "use `names`",
            ),
            (
                job("role: pod, selectors: [role: service]"),
                "must be pod or node",
            ),
            (
                job("role: pod, selectors: [role: pod, role: pod]"),
                "two selectors",
            ),
            (
                job("role: pod, selectors: [{role: pod, label: a b}]"),
                "label selector",
            ),
            (
                job("role: pod, selectors: [{role: pod, field: a}]"),
                "field selector",
            ),
            (job("role: service, own_node: true"), "on no node"),
            (
                job("role: pod}, {role: node, own_node: true"),
                "a job of their own",
            ),
            (
                monitors("kinds: [Probe], own_node: true"),
                "`kinds` may name",
            ),
            (monitors("label_selector: a b"), "label selector"),
            (
                monitors("kind_selectors: [{kind: Probe, label_selector: a b}]"),
                "label selector",
            ),
            (
                monitors("kind_selectors: [kind: Probe, kind: Probe]"),
                "this kind twice",
            ),
            (monitors("namespace_selector: a b"), "label selector"),
            (monitors("allowed_files: [token]"), "absolute path"),
            (monitors("allowed_files: [/a/../b]"), "absolute path"),
            (monitors("allowed_files: [path: /a/*/b]"), "absolute path"),
            (monitors("allowed_files: [/*]"), "absolute path"),
            (
                monitors("allowed_files: [namespaces: [a]]"),
                "`path` is missing",
            ),
            (
                monitors("allowed_files: [{path: /a, namespaces: []}]"),
                "`namespaces` is empty",
            ),
            (
                monitors("allowed_files: [{path: /a, namespaces: ~}]"),
                "`namespaces` is empty",
            ),
            (
                monitors("allowed_files: [{path: /a, namespaces: ['*']}]"),
                "not the name",
            ),
            (
                monitors("scrape_classes: [name: a, name: a]"),
                "has this name",
            ),
            (
                monitors("scrape_classes: [{name: a, default: true}, {name: b, default: true}]"),
                "is the default",
            ),
            (
                monitors("scrape_classes: [{name: a, relabel_configs: [regex: (]}]"),
                "scrape class \"a\": `relabel_configs`",
            ),
            (
                monitors("scrape_classes: [{name: a, tls_config: {cert_file: c}}]"),
                "needs `key`",
            ),
            (monitors("enforced_body_size_limit: 1Gi"), "must be a size"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(
                error.starts_with("c.yml:1:") && error.contains(expected),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn both_spellings_of_endpointslice_are_one_role() {
        let entry = |selectors| job(&format!("role: endpointslices, selectors: [{selectors}]"));
        parse(&entry("role: endpointslices, role: pod")).unwrap();
        let twice = parse(&entry("role: endpointslices, role: endpointslice"));
        assert!(twice.unwrap_err().contains("two selectors"));
    }

    #[test]
    fn a_job_for_the_own_node_is_not_shared_in_a_cluster() {
        let is_clustered = |entry| parse(&job(entry)).unwrap().scrape_configs[0].is_clustered;
        assert!(is_clustered("role: pod") && !is_clustered("role: pod, own_node: true"));
    }

    #[test]
    fn stored_configurations_bring_their_own_credentials() {
        let defaults = parse("{}").unwrap().defaults;
        let is_taken = |entry| read_instance(&job(entry), &defaults, &Default::default()).is_ok();
        assert!(is_taken(
            "role: pod, api_server: 'https://h', bearer_token: t"
        ));
        assert!(!is_taken("role: pod"));
        assert!(!is_taken("role: pod, kubeconfig_file: k"));
        assert!(!is_taken(
            "role: pod, api_server: 'https://h', bearer_token_file: t"
        ));
    }
}
