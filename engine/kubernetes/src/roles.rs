//! Runs one `kubernetes_sd_configs` entry: subscribes to the object caches (`Store`) that its role
//! needs, and publishes one target group per configured namespace.

use crate::api::registry;
use crate::api::store::{Query, Subscription};
use crate::keys::role_name;
use crate::objects::join::JoinContext;
use crate::objects::resource::Resource::{self, *};
use crate::objects::view::View;
use crate::scope::Scope;
use ringscrape_discovery::prelude::*;
use tokio::sync::Notify;

/// How much each Kubernetes object adds to the pause between two target updates. An update may scan
/// all objects, so larger clusters batch changes for longer.
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(30);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A burst of events has ended after this long without one.
const BURST_END_TIME: Duration = Duration::from_millis(5);

/// The discovery state for one configured namespace, or for all namespaces.
struct NamespaceState {
    /// The subscriptions to the object caches in use. The first is for the role's own resource,
    /// such as pods for role `pod`.
    subscriptions: Vec<Subscription>,
    view: View,
    /// The target group; `None` until every object cache in use has completed its first list
    /// request.
    group: Option<Arc<TargetGroup>>,
}

pub(crate) async fn run(source: Source) {
    let Some(role) = Resource::ROLES
        .into_iter()
        .find(|resource| resource.name() == role_name(source.text("role")))
    else {
        return;
    };
    let Scope {
        mut namespaces,
        own_node,
    } = Scope::of(&source).await;
    if !role.is_namespaced() {
        namespaces.truncate(1);
    }
    let changed = Arc::new(Notify::new());
    let own_node = own_node.as_deref();
    let mut parts = Vec::new();
    for namespace in &namespaces {
        let subscribe = |resource| {
            registry::subscribe(
                &source,
                query(&source, resource, namespace, own_node),
                &changed,
            )
        };
        parts.push(NamespaceState {
            subscriptions: resources(role, source.map("attach_metadata"))
                .map(subscribe)
                .collect(),
            view: View::default(),
            group: None,
        });
    }
    let mut has_changed = false;
    loop {
        for part in &mut parts {
            has_changed |= part.update(&source, own_node);
        }
        // A namespace that fails does not hold up the others.
        if has_changed
            && !parts
                .iter()
                .flat_map(|part| &part.subscriptions)
                .any(|subscription| subscription.store.lock().is_pending())
        {
            source.publish(parts.iter().filter_map(|part| part.group.clone()).collect());
            has_changed = false;
        }
        let objects: usize = parts
            .iter()
            .flat_map(|part| &part.subscriptions)
            .map(|subscription| subscription.store.lock().table.len())
            .sum();
        let counted = if parts.iter().any(|part| part.group.is_some()) {
            objects as u32
        } else {
            0
        };
        tokio::time::sleep((PAUSE_PER_OBJECT * counted).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        changed.notified().await;
        // Wait for the end of a burst of events. Otherwise its later events would have to wait for
        // the whole pause.
        let burst = async {
            while tokio::time::timeout(BURST_END_TIME, changed.notified())
                .await
                .is_ok()
            {}
        };
        let _ = tokio::time::timeout(PAUSE_MIN, burst).await;
    }
}

fn resources(role: Resource, attach: &Settings) -> impl Iterator<Item = Resource> {
    let has_pods = role == Pod || role.has_endpoints();
    let needs = [
        (role, true),
        (Service, role.has_endpoints()),
        (Pod, role.has_endpoints()),
        (Node, has_pods && attach.flag("node")),
        (ReplicaSet, has_pods && attach.flag("deployment")),
        (Job, has_pods && attach.flag("cronjob")),
        (Namespace, role.is_namespaced() && attach.flag("namespace")),
    ];
    needs
        .into_iter()
        .filter_map(|(resource, is_needed)| is_needed.then_some(resource))
}

fn query(
    settings: &Settings,
    resource: Resource,
    namespace: &str,
    own_node: Option<&str>,
) -> Query {
    let selector = settings
        .list("selectors")
        .iter()
        .find(|settings| role_name(settings.text("role")) == resource.name());
    let [labels, mut fields] = ["label", "field"].map(|key| {
        selector
            .map_or("", |settings| settings.text(key))
            .to_owned()
    });
    if let (Some(node), Pod | Node) = (own_node, resource) {
        let field = if resource == Pod {
            "spec.nodeName"
        } else {
            "metadata.name"
        };
        let comma = if fields.is_empty() { "" } else { "," };
        fields = format!("{field}={node}{comma}{fields}");
    }
    let namespace = if resource.is_namespaced() {
        namespace
    } else {
        ""
    };
    Query {
        resource,
        namespace: namespace.to_owned(),
        labels,
        fields,
    }
}

impl NamespaceState {
    /// Updates `group` from the stores. Returns whether it has changed.
    fn update(&mut self, source: &Source, own_node: Option<&str>) -> bool {
        for subscription in &mut self.subscriptions {
            subscription.report(source);
        }
        let stores = self
            .subscriptions
            .iter()
            .map(|subscription| &subscription.store);
        let locked: Vec<_> = stores.map(|store| (&store.query, store.lock())).collect();
        if !locked.iter().all(|(_, contents)| contents.is_synced) {
            return false;
        }
        let tables: Vec<_> = locked[1..]
            .iter()
            .map(|(query, contents)| (query.resource, &contents.table))
            .collect();
        let related = JoinContext {
            tables: &tables,
            attaches_job: source.map("attach_metadata").flag("job"),
            own_node,
        };
        let (query, contents) = &locked[0];
        if !self.view.update(&contents.table, &related) && self.group.is_some() {
            return false;
        }
        self.group = Some(Arc::new(TargetGroup {
            source: query.resource.path(&query.namespace),
            objects: Some(Arc::new(self.view.list.clone())),
            ..TargetGroup::default()
        }));
        true
    }
}
