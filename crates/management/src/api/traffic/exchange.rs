//! `GET /api/exchanges/{vhost}/{exchange}/traffic`: an exchange's frequent keys and recent rates.

use super::describe_observation;
use crate::api::topology::exchanges;
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::time;
use crate::limits::PEER_TIMEOUT;
use crate::names::exchange_name;
use crate::server::extract::{NodeState, PathParams};
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::traffic::{ExchangeRates, ExchangeTraffic, KeyCount};
use warren_node::traffic::RATE_STEP;

pub(super) async fn get(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<Json<ExchangeTraffic>, Error> {
    let name = exchange_name(&name);
    exchanges::find(&node.metadata().table().read(), &vhost, name)?;
    let permitted = node
        .access()
        .check_observation(&access.principal, &vhost, name)
        .await;
    let (mut reports, observation) = node
        .admin()
        .exchange_traffic(&vhost, Some(name), PEER_TIMEOUT)
        .await;
    let report = reports.remove(name).unwrap_or_default();
    let rates = report.rates.iter().enumerate().rev();
    let rates = rates.map(|(step, &[publish_in, publish_out])| ExchangeRates {
        age_ms: (step as u64 + 1) * RATE_STEP.as_millis() as u64,
        publish_in,
        publish_out,
    });
    let (seen, now_ms) = (
        permitted.as_ref().map(|()| report.seen).unwrap_or_default(),
        node.now_ms(),
    );
    let keys = |is_routed| {
        let keys = seen.keys.iter().filter(|key| key.is_routed == is_routed);
        Vec::from_iter(keys.map(|key| KeyCount {
            routing_key: key.key.clone(),
            messages: key.count,
            last_seen: time::format_age(now_ms, key.idle_s),
        }))
    };
    Ok(Json(ExchangeTraffic {
        observation: describe_observation(&observation),
        rates: rates.collect(),
        keys_refused: permitted.err().map(|refusal| refusal.text),
        routed_keys: keys(true),
        unroutable_keys: keys(false),
        more_keys: seen.has_more,
    }))
}
