//! Builds changes and waits for states, for the tests of all kinds of stores.

use crate::{Applied, Change, Condition, Origin, StoreError, StoreHandle, StoreState};
use std::fmt::Debug;
use std::mem::discriminant;
use std::time::Duration;

pub(crate) fn put(name: &str, text: &str) -> Change {
    put_if(name, text, Condition::None)
}

pub(crate) fn put_if(name: &str, text: &str, condition: Condition) -> Change {
    Change::Put {
        name: name.into(),
        text: text.into(),
        origin: Origin {
            changed_by: "test".to_owned(),
            ..Origin::default()
        },
        condition,
    }
}

pub(crate) fn delete(name: &str) -> Change {
    delete_if(name, Condition::None)
}

pub(crate) fn delete_if(name: &str, condition: Condition) -> Change {
    let name = name.into();
    Change::Delete { name, condition }
}

pub(crate) fn has(name: &str, text: &str) -> impl Fn(&StoreState) -> bool {
    move |state| {
        state
            .configs
            .by_name
            .get(name)
            .map(|stored_config| &*stored_config.text)
            == Some(text)
    }
}

/// Asserts that the result is this variant of error, with any message.
#[track_caller]
pub(crate) fn assert_fails(result: Result<impl Debug, StoreError>, kind: fn(String) -> StoreError) {
    let error = result.unwrap_err();
    let expected = kind(String::new());
    assert_eq!(discriminant(&error), discriminant(&expected), "{error:?}");
}

impl StoreHandle {
    pub(crate) async fn put(&self, name: &str, text: &str) -> Result<Applied, StoreError> {
        self.apply(vec![put(name, text)]).await
    }

    pub(crate) async fn until(&self, what: &str, holds: impl FnMut(&StoreState) -> bool) {
        let mut state = self.state.clone();
        let waited = tokio::time::timeout(Duration::from_secs(60), state.wait_for(holds)).await;
        assert!(waited.is_ok(), "{what}: {}", self.state.borrow().last_error);
    }

    pub(crate) async fn until_error(&self, part: &str) {
        self.until(part, |state| state.last_error.contains(part))
            .await;
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.state.borrow().configs.names()
    }

    pub(crate) fn text(&self, name: &str) -> Option<String> {
        let state = self.state.borrow();
        Some(state.configs.by_name.get(name)?.text.to_string())
    }
}
