//! `GET /api/routing/history`: who changed which definition, and when. Users who are not
//! administrators see only their own changes.

use crate::auth::access::Access;
use crate::error::Error;
use crate::json::arguments;
use crate::server::bounds::ResourceLimits;
use crate::server::extract::{NodeState, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use warren_api_types::changes::{
    ChangedObject, RoutingChange, RoutingChangeSummary, RoutingHistory, RoutingNetChange,
};
use warren_model::change::{Cause, Via};
use warren_model::units::Quantity;
use warren_node::Node;
use warren_routing::changes::{
    Change, ChangeError, ChangeFilter, ChangeOwner, ChangeReader, ObjectChange, ObjectPage, Paging,
    RangeEnd, kind_name,
};

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1000;

/// Returns a page of the matching changes, or their net difference.
pub(crate) async fn history(
    State(node): NodeState,
    Extension(bounds): Extension<ResourceLimits>,
    Extension(caller): Extension<Access>,
    parameters: QueryParams,
) -> Result<Json<RoutingHistory>, Error> {
    let (mut filter, paging) = (
        parse_filter(&parameters, node.now_ms())?,
        parse_paging(&parameters)?,
    );
    let is_diff = parameters.is_true("diff");
    if is_diff
        && parameters
            .get("limit")
            .or(parameters.get("before"))
            .is_some()
    {
        return Err(Error::bad_request(
            "limit and before do not apply to a diff; use since and until",
        ));
    }
    filter.owner = owner_of(&node, &caller, filter.vhost.as_deref()).await?;
    let permit = match filter.owner {
        Some(_) => Some(bounds.acquire_history_permit().await?),
        None => None,
    };
    let response = node.metadata().read_changes(move |reader| {
        // The query continues if the request ends.
        let _permit = permit;
        let found = match is_diff {
            true => difference(reader, &filter, paging.offset)?,
            false => list(reader, &filter, paging)?,
        };
        Ok(RoutingHistory {
            oldest_id: reader.retained().next(),
            newest_id: reader.retained().next_back(),
            ..found
        })
    });
    Ok(Json(response.await?))
}

/// Returns the caller's view of the history, or `None` for an administrator, who sees all of it.
/// With `only`, an authorization backend is not asked about the other virtual hosts.
pub(super) async fn owner_of(
    node: &Node,
    caller: &Access,
    only: Option<&str>,
) -> Result<Option<ChangeOwner>, Error> {
    let backend = caller.principal.owning_backend();
    let Some(backend) = backend.filter(|_| !caller.is_administrator()) else {
        return caller.require_administrator().map(|()| None);
    };
    let accessible = || {
        let table = node.metadata().table().read();
        let is_wanted = |vhost: &&str| {
            only.is_none_or(|only| only == *vhost) && caller.can_access_vhost(&table, vhost)
        };
        table
            .vhosts()
            .filter(is_wanted)
            .map(str::to_owned)
            .collect()
    };
    let vhosts = caller.principal.decide(accessible).await;
    caller.require_backend()?;
    Ok(Some(ChangeOwner {
        user: caller.name.clone(),
        backend,
        vhosts,
        lists_parameters: caller.require_policymaker().is_ok(),
    }))
}

impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::DifferenceTooLarge => Self::bad_request(error.to_string()),
            ChangeError::Corrupt(_) | ChangeError::Store(_) => Self::unavailable(error.to_string()),
        }
    }
}

fn parse_filter(parameters: &QueryParams, now_ms: u64) -> Result<ChangeFilter, Error> {
    let text = |name| parameters.get(name).map(str::to_owned);
    let range_end = |name| {
        let parse = |text| {
            parse_range_end(text, now_ms).ok_or_else(|| {
                Error::bad_request(format!(
                    "{name} must be the id of a change, an RFC 3339 time such as 2026-01-31T09:00:00Z, or an age such as 2h, not '{text}'"
                ))
            })
        };
        parameters.get(name).map(parse).transpose()
    };
    Ok(ChangeFilter {
        vhost: text("vhost"),
        exchange: text("exchange"),
        queue: text("queue"),
        user: text("user"),
        owner: None,
        since: range_end("since")?,
        until: range_end("until")?,
    })
}

fn parse_range_end(text: &str, now_ms: u64) -> Option<RangeEnd> {
    if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        let time_ms = time.unix_timestamp_nanos() / 1_000_000;
        return Some(RangeEnd::TimeMs(u64::try_from(time_ms).unwrap_or(0)));
    }
    if !text.ends_with(char::is_alphabetic) {
        return text.parse().ok().map(RangeEnd::Id);
    }
    let age_ms = Quantity::new(text).duration(1)?;
    Some(RangeEnd::TimeMs(now_ms.saturating_sub(age_ms)))
}

fn parse_paging(parameters: &QueryParams) -> Result<Paging, Error> {
    let limit = parameters.number("limit")?.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(Error::bad_request(format!(
            "limit must be from 1 to {LIMIT_MAX}"
        )));
    }
    Ok(Paging {
        before: parameters.number("before")?.unwrap_or(u64::MAX),
        limit,
        offset: parameters.number("offset")?.unwrap_or(0),
    })
}

fn list(
    reader: &mut ChangeReader<'_>,
    filter: &ChangeFilter,
    paging: Paging,
) -> Result<RoutingHistory, ChangeError> {
    let page = reader.list(filter, paging, describe_change)?;
    Ok(RoutingHistory {
        changes: page.changes,
        next_before: page.next,
        truncated: page.is_truncated,
        ..RoutingHistory::default()
    })
}

fn difference(
    reader: &mut ChangeReader<'_>,
    filter: &ChangeFilter,
    offset: usize,
) -> Result<RoutingHistory, ChangeError> {
    let net = reader.difference(filter)?;
    let page = ObjectPage::new(&net.objects, offset);
    Ok(RoutingHistory {
        diff: Some(RoutingNetChange {
            first_id: net.first,
            last_id: net.last,
            objects: page.objects.iter().filter_map(describe_object).collect(),
            more_objects: page.remaining as u64,
            summarized_changes: net.summaries,
        }),
        truncated: net.is_truncated,
        ..RoutingHistory::default()
    })
}

fn describe_change(id: u64, change: &Change<'_>, page: ObjectPage<'_>) -> RoutingChange {
    let header = change.header;
    let optional = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let named = |(kind, count): (&u8, &u64)| Some((kind_name(*kind)?.to_owned(), *count));
    RoutingChange {
        id,
        time: crate::json::time::format_ms(header.time_ms),
        user: optional(header.user),
        peer: optional(header.peer),
        via: optional(Via::parse(header.via).protocol).unwrap_or_else(|| "broker".to_owned()),
        action: header.action.to_owned(),
        cause: optional(header.cause),
        undoes: header.undoes,
        objects: page.objects.iter().filter_map(describe_object).collect(),
        more_objects: page.remaining as u64,
        summary: change.summary.as_ref().map(|summary| RoutingChangeSummary {
            counts: summary.counts.iter().filter_map(named).collect(),
            vhosts: summary.vhosts.iter().cloned().collect(),
        }),
    }
}

pub(crate) fn describe_object(object: &ObjectChange<'_>) -> Option<ChangedObject> {
    let description = object.describe(arguments::to_json)?;
    Some(ChangedObject {
        kind: description.kind.to_owned(),
        vhost: description.vhost,
        name: description.name,
        secret_changed: object.secret_changed && description.after.is_some(),
        before: description.before.unwrap_or_default(),
        after: description.after.unwrap_or_default(),
        cause: object
            .is_auto_deleted
            .then_some(Cause::LastBindingGone.name())
            .or(object.is_pruned().then_some("pruned"))
            .map(str::to_owned),
    })
}
