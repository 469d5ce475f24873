//! `GET /api/routing/record/{vhost}`: recently seen keys and their destinations, as routing tests that
//! pass with an export.

use super::recent_keys::{Gap, RecentKeys, shown_name};
use crate::api::topology::exchanges;
use crate::auth::access::Access;
use crate::error::Error;
use crate::names::exchange_name;
use crate::server::bounds::ResourceLimits;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::run_blocking;
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::traffic::{RecordedRouting, RecordedTest};
use warren_routing::plan::{KeyDestinations, RoutingForecast};

/// The tests end once they name this many queues, because each key of a fanout exchange lists them all.
const QUEUES_MAX: usize = 100_000;

pub(super) async fn get(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    Extension(access): Extension<Access>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<RecordedRouting>, Error> {
    let only = parameters.get("exchange").map(exchange_name);
    if let Some(name) = only {
        exchanges::find(&node.metadata().table().read(), &vhost, name)?;
    }
    let permit = bounds.acquire_plan_permit().await?;
    let recent = RecentKeys::collect(&node, &access, &vhost, only).await;
    let record = move || {
        let (_permit, table) = (permit, node.metadata().table().cloned());
        let mut routing = RoutingForecast::new(table);
        routing.remove_client_queues(&vhost);
        record(&routing, &vhost, recent)
    };
    Ok(Json(run_blocking(record).await))
}

fn record(routing: &RoutingForecast, vhost: &str, recent: RecentKeys) -> RecordedRouting {
    let RecentKeys {
        counts,
        mut gaps,
        observation,
        ..
    } = recent;
    let (table, mut routing_tests, mut listed_queues) = (routing.table(), Vec::new(), 0);
    for (name, keys) in counts {
        match table.exchange(vhost, &name) {
            Some(exchange) if exchange.internal => gaps.add(Gap::Internal, &name),
            Some(exchange)
                if exchange.auto_delete && table.source_binding_count(vhost, &name) == 0 =>
            {
                gaps.add(Gap::Temporary, &name);
            }
            Some(_) | None => {
                for routing_key in keys.into_keys() {
                    if listed_queues >= QUEUES_MAX {
                        gaps.add(Gap::MoreKeys, &name);
                        break;
                    }
                    match routing.destinations(vhost, &name, routing_key.as_bytes()) {
                        // Such a key is the name of a temporary queue, or of none.
                        KeyDestinations::Queues(queues) if queues.is_empty() && name.is_empty() => {
                        }
                        KeyDestinations::Queues(queues) => {
                            listed_queues += queues.len();
                            routing_tests.push(RecordedTest {
                                exchange: shown_name(&name).to_owned(),
                                routing_key,
                                queues: Vec::from_iter(queues),
                            });
                        }
                        KeyDestinations::DependsOnMessage => gaps.add(Gap::DependsOnMessage, &name),
                        KeyDestinations::NoExchange => {}
                    }
                }
            }
        }
    }
    RecordedRouting {
        routing_tests,
        not_judged: gaps.describe(&observation),
    }
}
