//! Serves `/api/v1/cardinality/aggregated`: how many series each aggregation rule saves.

use super::asking::{SHORT, ask_nodes, to_each};
use super::inspector::Ask;
use super::rule_row::{RuleRow, merged};
use crate::envelope::success;
use crate::{Context, Query, ask};
use axum::extract::State;
use axum::response::Response;
use serde_json::json;

pub(super) async fn rules(context: State<Context>) -> Result<Response, Response> {
    let fleet = ask(&context, Query::Fleet).await?;
    let questions = to_each(&fleet, true, &Ask::Aggregated);
    let (answers, missing) = ask_nodes::<Vec<RuleRow>>(&context, &fleet, questions, SHORT).await;
    let rows = merged(answers.into_iter().flat_map(|(_, rows)| rows));
    Ok(success(&json!({"rows": rows, "missing": missing})))
}
