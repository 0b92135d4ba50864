//! Refuses to start a node without clustering whose settings ask for a cluster, if another node
//! without clustering already uses the same configuration store.
//!
//! In Grafana Agent, the setting `lifecycler.ring` enables clustering. A single node can run a file
//! with that setting without `--cluster.enabled`, but several nodes would each scrape every target.

use ringscrape_config::scraping_service::ServiceSettings;
use ringscrape_runtime::task;
use std::time::Duration;
use tracing::{error, warn};

/// How long startup waits to find out whether another node uses the store.
const WAIT: Duration = Duration::from_secs(2);
const DUPLICATE: &str = "`lifecycler.ring` asks for a cluster, and another node already scrapes \
    all targets of this store: start every node with --cluster.enabled and \
    --cluster.join-addresses, or remove `lifecycler` if each is to scrape everything";

pub(crate) async fn check(settings: &ServiceSettings) -> Result<(), String> {
    if !settings.has_ring {
        return Ok(());
    }
    if let Some(mut earlier_node) = ringscrape_store::earlier_unclustered_node(&settings.store) {
        if tokio::time::timeout(WAIT, &mut earlier_node).await.is_ok() {
            return Err(DUPLICATE.to_owned());
        }
        // The store may be down, so keep looking for another node. If one is found, only log an
        // error, because this node is already scraping by then.
        task::spawn(async {
            earlier_node.await;
            error!("{DUPLICATE}");
        });
    }
    warn!(
        "`lifecycler.ring` makes no cluster without --cluster.enabled: this node scrapes all targets"
    );
    Ok(())
}
