//! An in-memory store for tests, which can simulate failures and races with other writers.

use ringscrape_store::{
    Change, Condition, Configs, Origin, Request, StoreError, StoreHandle, StoreState, StoredConfig,
};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, watch};

/// How the store answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Works,
    Gone,
    Unconfirmed,
    Refuses,
}

pub(super) struct Memory {
    pub(super) handle: StoreHandle,
    /// Batches that simulate another node's competing writes. Before each write, one of them is
    /// applied to the store, but watchers learn of it only later.
    pub(super) overtaking: Arc<Mutex<VecDeque<Vec<Change>>>>,
}

/// Configurations with these texts, at revisions from 1.
pub(in super::super) fn configs(texts: &[(&str, &str)]) -> Configs {
    let numbered = texts.iter().zip(1..);
    let all = numbered.map(|((name, text), revision)| StoredConfig::new(name, text, revision));
    Configs::new(texts.len() as u64, all.collect())
}

pub(super) fn change(name: &str, text: &str, owner: &str) -> Change {
    Change::Put {
        name: name.into(),
        text: text.into(),
        origin: Origin {
            managed_by: owner.to_owned(),
            ..Origin::default()
        },
        condition: Condition::None,
    }
}

fn error_of(mode: Mode) -> Option<StoreError> {
    match mode {
        Mode::Works => None,
        Mode::Gone => Some(StoreError::NotConnected("refused".to_owned())),
        Mode::Unconfirmed => Some(StoreError::Unconfirmed("timeout".to_owned())),
        Mode::Refuses => Some(StoreError::Refused("too large".to_owned())),
    }
}

impl Memory {
    pub(super) fn start(mode: Mode) -> Self {
        let (requests, mut asked) = mpsc::channel(8);
        let first = StoreState {
            is_connected: mode != Mode::Gone,
            is_waiting_for_members: false,
            last_error: "refused".to_owned(),
            ..StoreState::default()
        };
        let (publisher, state) = watch::channel(first);
        let overtaking = Arc::<Mutex<VecDeque<Vec<Change>>>>::default();
        let others = overtaking.clone();
        tokio::spawn(async move {
            let mut now = publisher.borrow().configs.clone();
            while let Some(request) = asked.recv().await {
                match (request, error_of(mode)) {
                    (Request::Read(reply), None) => drop(reply.send(Ok(now.clone()))),
                    (Request::Read(reply), Some(error)) => drop(reply.send(Err(error))),
                    (Request::Apply { answer, .. }, Some(error)) => drop(answer.send(Err(error))),
                    (Request::Apply { changes, answer }, None) => {
                        let first = others.lock().unwrap().pop_front().unwrap_or_default();
                        Arc::make_mut(&mut now).apply(&first).unwrap();
                        let applied = Arc::make_mut(&mut now).apply(&changes);
                        // As with a remote store, watchers see a change only after the write has
                        // been answered.
                        let is_made = applied.is_ok();
                        drop(answer.send(applied));
                        tokio::task::yield_now().await;
                        if is_made {
                            publisher.send_modify(|state| state.configs = now.clone());
                        }
                    }
                }
            }
        });
        Self {
            handle: StoreHandle {
                requests,
                state,
                kind: "memory",
                counters: Arc::default(),
            },
            overtaking,
        }
    }
}
