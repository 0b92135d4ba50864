//! Compares the local store with a simple model, and truncates its file at every byte.

mod servers;

use super::*;
use crate::testing::{assert_fails, delete, delete_if, put, put_if};
use proptest::prelude::*;
use tempfile::TempDir;

fn place(folder: &TempDir) -> StorePlace {
    let storage_path = folder.path().to_owned();
    StorePlace { storage_path }
}

const PREFIX: &str = "configurations/";

fn settings(kind: StoreKind) -> StoreSettings {
    let prefix = PREFIX.to_owned();
    StoreSettings { prefix, kind }
}

fn open(kind: StoreKind, folder: &TempDir) -> StoreHandle {
    start(&settings(kind), &place(folder)).unwrap()
}

/// The text of each configuration, by name.
fn texts(configs: &Configs) -> BTreeMap<String, String> {
    let all = configs.by_name.values();
    all.map(|stored_config| {
        (
            stored_config.name.to_string(),
            stored_config.text.to_string(),
        )
    })
    .collect()
}

fn change() -> impl Strategy<Value = Change> {
    let condition = prop_oneof![
        4 => Just(Condition::None),
        1 => Just(Condition::Absent),
        1 => Just(Condition::Present),
        1 => (0..12_u64).prop_map(Condition::Revision),
    ];
    (0..5_u8, 0..4_u8, any::<bool>(), condition).prop_map(|(name, text, is_put, condition)| {
        let name = format!("config-{name}");
        match is_put {
            true => put_if(&name, &format!("text: {text}"), condition),
            false => delete_if(&name, condition),
        }
    })
}

/// The expected store: text and revision by name.
#[derive(Debug, Default, Clone, PartialEq)]
struct Model {
    revision: u64,
    configs: BTreeMap<String, (String, u64)>,
}

impl Model {
    fn apply(&mut self, changes: &[Change]) -> bool {
        let mut next = self.clone();
        let mut is_changed = false;
        let mut seen = Vec::new();
        for change in changes {
            let (name, condition, text) = match change {
                Change::Put {
                    name,
                    condition,
                    text,
                    ..
                } => (name.to_string(), condition, Some(text.to_string())),
                Change::Delete { name, condition } => (name.to_string(), condition, None),
            };
            let before = self.configs.get(&name);
            let holds = match condition {
                Condition::None => true,
                Condition::Absent => before.is_none(),
                Condition::Present => before.is_some(),
                Condition::Revision(revision) => before.is_some_and(|stored| stored.1 == *revision),
            };
            if !holds || seen.contains(&name) || text.is_none() && before.is_none() {
                return false;
            }
            match text {
                Some(text) if before.is_some_and(|before| before.0 == text) => {}
                Some(text) => {
                    is_changed = true;
                    next.configs.insert(name.clone(), (text, self.revision + 1));
                }
                None => {
                    is_changed = true;
                    next.configs.remove(&name);
                }
            }
            seen.push(name);
        }
        next.revision += u64::from(is_changed);
        *self = next;
        true
    }

    fn of(configs: &Configs) -> Self {
        let all = configs.by_name.values();
        Self {
            revision: configs.revision,
            configs: all
                .map(|stored_config| {
                    (
                        stored_config.name.to_string(),
                        (stored_config.text.to_string(), stored_config.revision),
                    )
                })
                .collect(),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn local_is_as_the_model_and_so_after_each_restart(
        batches in prop::collection::vec(
            (prop::collection::vec(change(), 1..4), prop::bool::weighted(0.3)), 1..12)
    ) {
        let folder = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut model = Model::default();
            let mut store = open(StoreKind::Local, &folder);
            for (changes, restarts) in batches {
                let before = model.revision;
                let is_made = model.apply(&changes);
                let applied = store.apply(changes).await;
                prop_assert_eq!(applied.is_ok(), is_made, "{:?}", applied);
                if let Ok(applied) = applied {
                    prop_assert_eq!(applied.revision, model.revision);
                }
                prop_assert!(model.revision == before || is_made);
                if restarts {
                    store = open(StoreKind::Local, &folder);
                }
                prop_assert_eq!(&Model::of(&store.state.borrow().configs), &model);
                prop_assert_eq!(&Model::of(&store.read().await.unwrap()), &model);
                prop_assert!(store.state.borrow().is_connected);
            }
            Ok(())
        })?;
    }
}

#[tokio::test]
async fn a_truncated_file_keeps_its_whole_batches() {
    let folder = tempfile::tempdir().unwrap();
    let file = place(&folder).file("local");
    let store = open(StoreKind::Local, &folder);
    let batches = [
        vec![put("a", "1"), put("b", "1")],
        vec![put("a", "2"), delete("b"), put("c", "2")],
        vec![delete("a"), put("b", "3")],
    ];
    // For each batch, the length of the file and the stored configurations after it.
    let mut steps = vec![(0, BTreeMap::new())];
    for batch in batches {
        store.apply(batch).await.unwrap();
        let len = std::fs::metadata(&file).unwrap().len() as usize;
        steps.push((len, texts(&store.state.borrow().configs)));
    }
    let bytes = std::fs::read(&file).unwrap();
    for cut in 0..=bytes.len() {
        std::fs::write(&file, &bytes[..cut]).unwrap();
        let store = open(StoreKind::Local, &folder);
        let state = store.state.borrow().clone();
        let step = steps.iter().rfind(|(len, _)| *len <= cut).unwrap();
        assert!(state.is_connected, "cut at {cut}: {}", state.last_error);
        assert_eq!(texts(&state.configs), step.1, "cut at {cut}");
        // Writes must work after recovery from the truncation.
        store.put("d", "4").await.unwrap();
        let again = open(StoreKind::Local, &folder);
        let mut expected = step.1.clone();
        expected.insert("d".to_owned(), "4".to_owned());
        assert_eq!(
            texts(&again.state.borrow().configs),
            expected,
            "cut at {cut}"
        );
    }
}

#[tokio::test]
async fn a_damaged_file_stays_in_force_and_refuses_writes() {
    let folder = tempfile::tempdir().unwrap();
    let file = place(&folder).file("local");
    let store = open(StoreKind::Local, &folder);
    store.put("a", "1").await.unwrap();
    let first = std::fs::metadata(&file).unwrap().len() as usize;
    store.put("b", "1").await.unwrap();
    store.put("c", "1").await.unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[first + 20] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    let store = open(StoreKind::Local, &folder);
    let state = store.state.borrow().clone();
    let expected = ["a", "c"].map(|name| (name.to_owned(), "1".to_owned()));
    assert_eq!(texts(&state.configs), BTreeMap::from(expected));
    assert!(!state.is_connected && state.last_error.contains("damaged"));
    let refused = store.put("d", "1").await;
    assert_fails(refused, StoreError::NotConnected);
    assert_eq!(std::fs::read(&file).unwrap(), bytes, "it is left as it is");
    std::fs::remove_file(&file).unwrap();
    store.put("d", "1").await.unwrap();
    assert!(store.state.borrow().is_connected);
}

#[tokio::test]
async fn a_long_file_is_compacted() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(StoreKind::Local, &folder);
    let text = "x".repeat(100_000);
    for round in 0..40 {
        let text = format!("{round} {text}");
        store
            .apply(vec![put("a", &text), put("b", "1")])
            .await
            .unwrap();
    }
    let file = place(&folder).file("local");
    assert!(std::fs::metadata(&file).unwrap().len() < 2_000_000);
    let before = store.read().await.unwrap();
    let store = open(StoreKind::Local, &folder);
    assert_eq!(*store.state.borrow().configs, *before);
    assert_eq!(before.revision, 40);
}

#[test]
fn a_store_that_lost_its_data_stops_nothing() {
    let publisher = Publisher::new();
    let state = publisher.state();
    let with_one =
        |revision| Arc::new(Configs::new(revision, vec![StoredConfig::new("a", "1", 8)]));
    let empty = |revision| Arc::new(Configs::new(revision, Vec::new()));
    publisher.publish_configs(with_one(9));
    assert!(state.borrow().is_connected);
    publisher.publish_configs(empty(2));
    assert_eq!(state.borrow().configs, with_one(9));
    assert!(state.borrow().last_error.contains("lost its data"));
    publisher.publish_configs(with_one(3));
    assert_eq!(state.borrow().configs, with_one(3));
    publisher.publish_configs(empty(4));
    assert_eq!(state.borrow().configs, empty(4), "emptied by somebody");
}

#[tokio::test]
async fn stats_count_requests_and_content() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(StoreKind::Local, &folder);
    let stats = store.figures();
    assert_eq!((stats.kind, stats.is_connected), ("local", true));
    assert!(stats.succeeded_ms.is_some() && !stats.is_from_disk);
    store.put("a", "12345").await.unwrap();
    store.put("bc", "1").await.unwrap();
    store.apply(vec![delete("d")]).await.unwrap_err();
    store.read().await.unwrap();
    let stats = store.figures();
    assert_eq!((stats.entries, stats.bytes), (2, 9));
    assert_eq!(stats.revision, 2);
    let counted = stats.operations.iter().filter(|operation| operation.2 > 0);
    let counted: Vec<_> = counted.copied().collect();
    let expected = [
        ("read", "ok", 1),
        ("apply", "ok", 2),
        ("apply", "missing", 1),
    ];
    assert_eq!(counted, expected);
    // Configurations recovered from a damaged file are reported as coming from disk
    // (`is_from_disk`).
    let file = place(&folder).file("local");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[30] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    let stats = open(StoreKind::Local, &folder).figures();
    assert!(stats.is_from_disk && !stats.is_connected);
    assert_eq!(stats.succeeded_ms, None);
}
