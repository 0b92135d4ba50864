//! OpenStack discovery: a target for each instance address, hypervisor or load balancer.

use crate::cloud::{Pages, column, find, first_text, optional, variable};
use crate::index::Index;
use ringscrape_discovery::prelude::*;
use std::collections::{HashMap, HashSet};

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "openstack",
        about: "A target for each fixed address of an instance, each hypervisor, or each load \
                balancer with a `PROMETHEUS` listener. Labels `__meta_openstack_*`.",
        keys: &[&[
            key(
                "role",
                Type::Choice(&["instance", "hypervisor", "loadbalancer"]),
                REQUIRED,
            )
            .doc("What is listed."),
            key("region", Type::Text, REQUIRED).doc("A region of the catalog."),
            key("identity_endpoint", Type::Url, "")
                .doc("Keystone v3. Without it the whole login comes from the `OS_*` variables."),
            key("username", Type::Text, "").doc("The user; needs a domain."),
            key("userid", Type::Text, "").doc("The user by id."),
            key("password", Type::Secret, "").doc("The user's password."),
            key("domain_name", Type::Text, "").doc("Domain of user and project."),
            key("domain_id", Type::Text, "").doc("The domain's id, instead of its name."),
            key("project_name", Type::Text, "").doc("The name of the project to log in to."),
            key("project_id", Type::Text, "").doc("The project's id, instead of its name."),
            key("application_credential_name", Type::Text, "")
                .doc("Instead of a password; needs a user."),
            key("application_credential_id", Type::Text, "").doc("Instead of user and password."),
            key("application_credential_secret", Type::Secret, "")
                .doc("The secret of that credential."),
            key("all_tenants", Type::Flag, "false").doc("List all projects."),
            key(
                "availability",
                Type::Choice(&["public", "internal", "admin"]),
                "public",
            )
            .doc("Which endpoints of the catalog are used."),
            refresh_interval("1m"),
            port("80"),
        ]],
        http: Http::Tls,
        check,
    },
    metrics: &[],
    run: |source| source.poll_api("", |source, api| Box::pin(list(source, api))),
};

const INSTANCE_LABELS: &[(&str, &str)] = &[
    ("instance_id", "id"),
    ("instance_image", "image.id"),
    ("instance_name", "name"),
    ("instance_status", "status"),
    ("project_id", "tenant_id"),
    ("user_id", "user_id"),
];

const HYPERVISOR_LABELS: &[(&str, &str)] = &[
    ("hypervisor_host_ip", "host_ip"),
    ("hypervisor_hostname", "hypervisor_hostname"),
    ("hypervisor_id", "id"),
    ("hypervisor_state", "state"),
    ("hypervisor_status", "status"),
    ("hypervisor_type", "hypervisor_type"),
];

const LOAD_BALANCER_LABELS: &[(&str, &str)] = &[
    ("loadbalancer_availability_zone", "availability_zone"),
    ("loadbalancer_id", "id"),
    ("loadbalancer_name", "name"),
    ("loadbalancer_operating_status", "operating_status"),
    ("loadbalancer_provider", "provider"),
    ("loadbalancer_provisioning_status", "provisioning_status"),
    ("loadbalancer_vip", "vip_address"),
    ("project_id", "project_id"),
];

const PREFIX: &str = "__meta_openstack_";

fn check(check: &Check<'_>) {
    if !check.has("identity_endpoint") {
        check.refuse_stored("identity_endpoint", "give `identity_endpoint`");
    }
}

async fn list(source: &Source, api: &Api) -> Result<Vec<Target>> {
    let url = optional(source, "identity_endpoint")
        .or_else(|| variable(source, "OS_AUTH_URL"))
        .ok_or("set `identity_endpoint`, or OS_AUTH_URL")?;
    let identity = api.at(url.trim_end_matches('/').trim_end_matches("/v3"));
    let body = login(source)?.to_string();
    let request = identity.post_request("/v3/auth/tokens", body)?;
    let response = identity.send(request).await?;
    let session = Session {
        source,
        api: identity.header("x-auth-token", response.header("x-subject-token")),
        login: response.json()?,
    };
    match source.text("role") {
        "instance" => session.instances().await,
        "hypervisor" => session.hypervisors().await,
        _ => session.load_balancers().await,
    }
}

/// The body of the request for a token.
fn login(source: &Source) -> Result<Value> {
    let get = |key: &str| {
        if source.has("identity_endpoint") {
            return optional(source, key);
        }
        let name = format!("OS_{}", key.to_uppercase());
        variable(source, &name).or_else(|| variable(source, &name.replace("PROJECT", "TENANT")))
    };
    // Keystone identifies a user, project or credential by id alone, or by name plus its owner.
    let refer = |id: &str, name: &str, owner: Option<(&str, &Result<Value, String>)>| match (
        get(id),
        get(name),
        owner,
    ) {
        (Some(id), ..) => Ok(json!({"id": id})),
        (_, Some(name), None) => Ok(json!({"name": name})),
        (_, Some(name), Some((key, owner))) => Ok(json!({"name": name, key: owner.clone()?})),
        _ => Err(format!("the login needs `{id}` or `{name}`")),
    };
    let domain = refer("domain_id", "domain_name", None);
    let user = refer("userid", "username", Some(("domain", &domain)));
    let Some(password) = get("password") else {
        let secret = get("application_credential_secret")
            .ok_or("the login needs `password` or `application_credential_secret`")?;
        let mut credential = refer(
            "application_credential_id",
            "application_credential_name",
            Some(("user", &user)),
        )?;
        credential["secret"] = secret.into();
        let method = "application_credential";
        return Ok(json!({"auth": {"identity": {"methods": [method], method: credential}}}));
    };
    let mut user = user?;
    user["password"] = password.into();
    let mut auth = json!({"identity": {"methods": ["password"], "password": {"user": user}}});
    if get("project_id").is_some() || get("project_name").is_some() {
        auth["scope"]["project"] = refer("project_id", "project_name", Some(("domain", &domain)))?;
    }
    Ok(json!({"auth": auth}))
}

/// The authentication token and the service catalog for one refresh.
struct Session<'a> {
    source: &'a Source,
    api: Api,
    login: Value,
}

impl Session<'_> {
    fn endpoint(&self, service: &str) -> Result<Api> {
        let region = self.source.text("region");
        let interface = self.source.text("availability");
        for entry in self.login.items("token.catalog") {
            for item in entry.items("endpoints") {
                let is_here = item["region"] == region || item["region_id"] == region;
                if entry["type"] == service && item["interface"] == interface && is_here {
                    let url = item.text("url");
                    return Ok(self
                        .api
                        .at(url.trim_end_matches('/').trim_end_matches("/v2.0")));
                }
            }
        }
        Err(
            format!("the catalog has no {interface} endpoint of `{service}` in region {region:?}")
                .into(),
        )
    }

    async fn pages(
        &self,
        service: &str,
        path: &str,
        query: &[(&str, &str)],
        items: &str,
    ) -> Result<Vec<Value>> {
        let api = self.endpoint(service)?;
        let mut request = api.request(path, query)?;
        let mut all = Vec::new();
        let mut pages = Pages::default();
        loop {
            let page = pages.send(&api, request.clone()).await?.json()?;
            all.extend_from_slice(page.items(items));
            let next = find(page.items(&format!("{items}_links")), "rel", "next").text("href");
            // Use only the query string of the next-page link, so that the token is never sent to
            // another host.
            match next.split_once('?') {
                Some((_, query)) if !page.items(items).is_empty() => {
                    request.url.set_query(Some(query))
                }
                _ => return Ok(all),
            }
        }
    }

    async fn floating_ips(&self) -> Result<Vec<Value>> {
        self.pages("network", "/v2.0/floatingips", &[], "floatingips")
            .await
    }

    async fn instances(&self) -> Result<Vec<Target>> {
        let fields = [("fields", "id"), ("fields", "device_id")];
        let ports = self.pages("network", "/v2.0/ports", &fields, "ports");
        let ports = Index::new(ports.await?, "id");
        let mut public = HashMap::new();
        for ip in self.floating_ips().await? {
            if let Some(device) = first_text(ports.get(&ip.text("port_id")), &["device_id"]) {
                let key = (device, ip.text("fixed_ip_address"));
                public.insert(key, ip.text("floating_ip_address"));
            }
        }
        let floating: HashSet<_> = public.values().collect();
        let query = self
            .source
            .flag("all_tenants")
            .then_some(("all_tenants", "true"));
        let servers = self.pages("compute", "/servers/detail", query.as_slice(), "servers");
        let mut targets = Vec::new();
        for server in &servers.await? {
            let Some(flavor) = first_text(server, &["flavor.original_name", "flavor.id"]) else {
                continue;
            };
            let mut common = Target::new(PREFIX);
            common.copy(server, INSTANCE_LABELS);
            common.set("instance_flavor", &flavor);
            common.copy_map("tag_", &server["metadata"]);
            for (pool, addresses) in server.entries("addresses") {
                for address in column(addresses.items(""), "addr") {
                    if floating.contains(&address) {
                        continue;
                    }
                    let mut target = common.clone();
                    target.address(&address, self.source.port());
                    target.set("address_pool", pool);
                    target.set("private_ip", &address);
                    if let Some(ip) = public.get(&(server.text("id"), address)) {
                        target.set("public_ip", ip);
                    }
                    targets.push(target);
                }
            }
        }
        Ok(targets)
    }

    async fn hypervisors(&self) -> Result<Vec<Target>> {
        let hypervisors = self.pages("compute", "/os-hypervisors/detail", &[], "hypervisors");
        let mut targets = Vec::new();
        for hypervisor in &hypervisors.await? {
            let mut target = Target::new(PREFIX);
            target.address(&hypervisor.text("host_ip"), self.source.port());
            target.copy(hypervisor, HYPERVISOR_LABELS);
            targets.push(target);
        }
        Ok(targets)
    }

    async fn load_balancers(&self) -> Result<Vec<Target>> {
        let list = |path, items| self.pages("load-balancer", path, &[], items);
        let mut listeners = list("/v2.0/lbaas/listeners", "listeners").await?;
        listeners.retain(|listener| listener["protocol"] == "PROMETHEUS");
        // The first listener of each load balancer is wanted, but the lookup table (`Index`) keeps
        // the last one with each id, so reverse the list.
        listeners.reverse();
        let listeners = Index::new(listeners, "loadbalancers.0.id");
        let floating = Index::new(self.floating_ips().await?, "port_id");
        let mut targets = Vec::new();
        for value in &list("/v2.0/lbaas/loadbalancers", "loadbalancers").await? {
            let Some(port) = listeners.get(&value.text("id"))["protocol_port"].as_u64() else {
                continue;
            };
            let mut target = Target::new(PREFIX);
            target.address(&value.text("vip_address"), port);
            target.copy(value, LOAD_BALANCER_LABELS);
            target.set("loadbalancer_tags", &value.texts("tags").join(","));
            let ip = floating.get(&value.text("vip_port_id"));
            target.set("loadbalancer_floating_ip", &ip.text("floating_ip_address"));
            targets.push(target);
        }
        Ok(targets)
    }
}
