//! Serves `/api/v1/cardinality/aggregated`: how many series each aggregation rule saves.

use super::fan_out::{SHORT_TIMEOUT, ask_nodes, request_per_node};
use super::inspector::InspectRequest;
use super::rule_row::{RuleRow, merged};
use crate::envelope::success;
use crate::{Context, ControlRequest, ask};
use axum::extract::State;
use axum::response::Response;
use serde_json::json;

pub(super) async fn rules(context: State<Context>) -> Result<Response, Response> {
    let fleet = ask(&context, ControlRequest::Fleet).await?;
    let requests = request_per_node(&fleet, true, &InspectRequest::Aggregated);
    let (responses, missing) =
        ask_nodes::<Vec<RuleRow>>(&context, &fleet, requests, SHORT_TIMEOUT).await;
    let rows = merged(responses.into_iter().flat_map(|(_, rows)| rows));
    Ok(success(&json!({"rows": rows, "missing": missing})))
}
