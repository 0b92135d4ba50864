//! Tests the cluster's routes over HTTP, with a fake control loop and a fake peer.

use super::*;
use ringscrape_server::{Sites, serve};

/// A cluster in which only the peer `b` responds.
#[derive(Debug)]
struct OtherNode;

impl Peers for OtherNode {
    fn ask(&self, node: &str, request: Vec<u8>) -> Answering {
        let is_there = node == "b";
        Box::pin(async move {
            if !is_there {
                return Err("no connection".to_owned());
            }
            let (queries, asked) = mpsc::channel(8);
            tokio::spawn(respond_to_all(asked));
            Ok(peers::answer(&queries, &request).await)
        })
    }
}

/// A fake control loop that answers queries with fixed data.
async fn respond_to_all(mut asked: mpsc::Receiver<Query>) {
    while let Some(query) = asked.recv().await {
        match query {
            Query::Cluster(reply) => {
                let (view, mut fleet) = some_view();
                fleet.peers = Some(Arc::new(OtherNode));
                reply.send((view, fleet)).ok().unwrap();
            }
            Query::Fleet(reply) => {
                let mut fleet = some_view().1;
                fleet.peers = Some(Arc::new(OtherNode));
                fleet.timeline = Some(steady(plain(&["a", "b", "gone"])));
                reply.send(fleet).ok().unwrap();
            }
            Query::Health { keys, answer } => {
                let targets = some_targets(10).into_iter();
                let wanted = |key: u64| keys.as_ref().is_none_or(|keys| keys.contains(&key));
                let status = |target: Arc<Target>| TargetStatus {
                    health: match target.labels.get("instance") {
                        "10.0.0.3:9100" => Health::Down,
                        _ => Health::Up,
                    },
                    target,
                    last_error: "refused".to_owned(),
                    last_scrape_ms: Some(NOW_MS - 1),
                    last_duration_s: 0.25,
                };
                let found = targets.filter(|target| wanted(target.key.0)).map(status);
                answer.send(found.collect()).unwrap();
            }
            Query::Overview(reply) => {
                let view = OverviewView {
                    samples_per_second: 1_234.5,
                    ..OverviewView::default()
                };
                reply.send(view).unwrap();
            }
            Query::Drain { is_drained, answer } => {
                let result = if is_drained {
                    Ok(())
                } else {
                    Err("not drained".to_owned())
                };
                answer.send(result).unwrap();
            }
            Query::Jobs(reply) => reply.send(Vec::new()).unwrap(),
            Query::Forget { node, answer } => {
                let result = (node == "d+1").then_some(()).ok_or("alive".to_owned());
                answer.send(result).unwrap();
            }
            other => panic!("{other:?}"),
        }
    }
}

struct Api {
    url: String,
    client: reqwest::Client,
}

impl Api {
    async fn start(lifecycle: bool) -> Self {
        let (queries, asked) = mpsc::channel(8);
        tokio::spawn(respond_to_all(asked));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let options = ApiOptions {
            lifecycle,
            ..ApiOptions::default()
        };
        let sites = Sites::load(None).unwrap();
        let api = router(queries, options, Arc::default(), sites.clone());
        tokio::spawn(serve(listener, api, sites));
        Self {
            url,
            client: reqwest::Client::new(),
        }
    }

    async fn get(&self, path: &str) -> (u16, Value) {
        let url = format!("{}{path}", self.url);
        let response = self.client.get(url).send().await.unwrap();
        let status = response.status().as_u16();
        let text = response.text().await.unwrap();
        (status, serde_json::from_str(&text).unwrap())
    }

    async fn post(&self, path: &str, origin: &str) -> u16 {
        let url = format!("{}{path}", self.url);
        let request = self.client.post(url).header("Origin", origin);
        request.send().await.unwrap().status().as_u16()
    }
}

#[tokio::test]
async fn the_page_of_the_cluster() {
    let api = Api::start(false).await;
    let (status, response) = api.get("/api/v1/cluster?scope=all").await;
    assert_eq!(status, 200, "{response}");
    let golden: Value = serde_json::from_str(include_str!("cluster.json")).unwrap();
    let text = serde_json::to_string_pretty(&response).unwrap();
    assert_eq!(response, golden, "{text}");
    let read: ClusterView = serde_json::from_value(response["data"].clone()).unwrap();
    assert_eq!(read.members.len(), 4);
    let (_, peers) = api.get("/api/v0/web/peers").await;
    let golden = json!([
        {"name": "a", "addr": "10.0.0.1:7946", "isSelf": true, "state": "terminating"},
        {"name": "b", "addr": "10.0.0.1:7946", "isSelf": false, "state": "participant"},
        {"name": "c", "addr": "10.0.0.1:7946", "isSelf": false, "state": "viewer"},
    ]);
    assert_eq!(peers, golden, "the dead are not listed");
}

#[tokio::test]
async fn the_ring_of_grafana_agent() {
    let api = Api::start(false).await;
    let url = format!("{}/debug/ring", api.url);
    let asked = api.client.get(&url).header("Accept", "application/json");
    let response = asked.send().await.unwrap();
    assert_eq!(response.headers()["content-type"], "application/json");
    let ring: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
    let states = ["LEAVING", "ACTIVE", "JOINING", "UNHEALTHY"];
    let found = ring["shards"].as_array().unwrap().iter();
    assert_eq!(
        found.map(|value| &value["state"]).collect::<Vec<_>>(),
        states
    );
    let seen = crate::json::timestamp(Some(NOW_MS));
    let first = json!({
        "id": "a",
        "state": "LEAVING",
        "address": "10.0.0.1:7946",
        "timestamp": seen,
        "registered_timestamp": "0001-01-01T00:00:00Z",
        "zone": "eu-1",
        "tokens": [],
    });
    assert_eq!((&ring["shards"][0], &ring["now"]), (&first, &json!(seen)));
    // A browser is redirected to the cluster's page.
    let response = api.client.get(&url).send().await.unwrap();
    assert_eq!(
        (response.status().as_u16(), response.url().path()),
        (200, "/cluster")
    );
}

#[tokio::test]
async fn pages_of_targets() {
    let api = Api::start(false).await;
    let page = async |query: &str| {
        let (_, mut response) = api.get(&format!("/api/v1/cluster/targets?{query}")).await;
        response["data"].take()
    };
    let own = page("limit=1000").await;
    let list = own["targets"].as_array().unwrap();
    assert_eq!((list.len(), own["total"].as_u64()), (11, Some(11)));
    for value in list {
        assert_eq!(value["health"].is_null(), value["owner"] != "a", "{value}");
    }
    let all = page("limit=1000&scope=all").await;
    for value in all["targets"].as_array().unwrap() {
        assert_eq!(
            value["health"].is_null(),
            value["owner"] == "gone",
            "{value}"
        );
    }
    // Like a node of an earlier release, `b` answers only about health.
    let older = "b: the sizes of its targets are missing: it does not know the question: releases \
                 differ";
    assert_eq!(all["warnings"], json!(["gone: no connection", older]));

    assert_eq!(page("offset=9&limit=1").await["targets"][0], list[9]);
    let down = page("state=down&scope=all").await;
    assert_eq!(down["matched"], 1);
    assert_eq!(down["targets"][0]["health"]["lastError"], "refused");
    let found = page("search=0.7:&job=node").await;
    assert_eq!(found["targets"][0]["url"], "http://10.0.0.7:9100/metrics");
    let of_node = page("node=gone").await;
    let owners = of_node["targets"].as_array().unwrap();
    assert!(!owners.is_empty() && owners.iter().all(|target| target["owner"] == "gone"));

    let sorted = page("sort=health&scope=all&per_job=2").await;
    assert_eq!(sorted["targets"][0], down["targets"][0]);
    assert_eq!(sorted["targets"][2]["job"], "own");
    let counts = json!({"name": "node", "targets": 10, "matched": 10, "up": 9, "down": 1});
    assert_eq!(sorted["jobs"][0], counts);
    let reversed = page("sort=-url&job=node&per_job=2").await;
    assert_eq!(reversed["targets"][9]["url"], list[0]["url"]);

    for bad in ["sort=area", "state=ill", "limit=x", "scope=none"] {
        let (status, response) = api.get(&format!("/api/v1/cluster/targets?{bad}")).await;
        assert_eq!(status, 400, "{response}");
        assert_eq!(response["errorType"], "bad_data");
    }
}

#[tokio::test]
async fn owner_and_what_if_by_http() {
    let api = Api::start(false).await;
    let (status, one) = api
        .get("/api/v1/cluster/owner?target=10.0.0.7:9100&without=a")
        .await;
    assert_eq!(status, 200, "{one}");
    assert_eq!(one["data"]["matched"], 1);
    assert_eq!(one["data"]["owners"][0]["without"]["node"], "a");
    for (path, expected) in [
        ("owner?target=http://nowhere/", 404),
        ("owner", 400),
        ("owner?target=10.0.0.7:9100&without=x", 400),
        ("what-if", 400),
        ("what-if?leave=x", 404),
        ("what-if?leave=b", 200),
    ] {
        let (status, response) = api.get(&format!("/api/v1/cluster/{path}")).await;
        assert_eq!(status, expected, "{path}: {response}");
    }
}

#[tokio::test]
async fn draining_needs_permission_and_the_same_origin() {
    let closed = Api::start(false).await;
    assert_eq!(closed.post("/api/v1/cluster/drain", &closed.url).await, 403);
    let open = Api::start(true).await;
    assert_eq!(open.post("/api/v1/cluster/drain", &open.url).await, 200);
    assert_eq!(open.post("/api/v1/cluster/undrain", &open.url).await, 409);
    assert_eq!(
        open.post("/api/v1/cluster/drain", "http://evil.example")
            .await,
        403
    );
    let get = open
        .client
        .get(format!("{}/api/v1/cluster/drain", open.url));
    assert_eq!(get.send().await.unwrap().status().as_u16(), 405);
}

#[tokio::test]
async fn forgetting_needs_permission_the_same_origin_and_a_name() {
    let closed = Api::start(false).await;
    let open = Api::start(true).await;
    for (path, field) in [
        ("/api/v1/cluster/forget", "node"),
        ("/debug/ring", "forget"),
    ] {
        let named = format!("{path}?{field}=d%2B1");
        assert_eq!(closed.post(&named, &closed.url).await, 403);
        assert_eq!(open.post(&named, "http://evil.example").await, 403);
        assert_eq!(open.post(path, &open.url).await, 400);
        assert_eq!(open.post(&named, &open.url).await, 200);
        let form = open.client.post(format!("{}{path}", open.url));
        let response = form
            .body(format!("{field}=d%2B1&{field}=b"))
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 409);
        let text = response.text().await.unwrap();
        assert!(text.contains("alive (forgotten so far: d+1)"), "{text}");
    }
}
