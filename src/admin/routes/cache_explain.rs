//! `GET /api/v1/cache/explain`.

use hyper::StatusCode;

use super::response::{HttpResponse, command_error_response, json};
use crate::admin::explain_query::ExplainQuery;
use crate::admin::node_api::NodeApi;
use crate::admin::query::Query;

/// Explains the URL in `query` on this node, or on all nodes with `nodes=all`.
pub(super) async fn respond(query: &Query, api: &dyn NodeApi) -> HttpResponse {
    let explain =
        async { api.explain_cache(ExplainQuery::parse(query)?, query.all_nodes()?).await };
    match explain.await {
        Ok(explanation) => json(StatusCode::OK, &explanation),
        Err(rejection) => command_error_response(&rejection),
    }
}
