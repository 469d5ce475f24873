//! Runs the requests of a management link, one at a time and in order.
//!
//! A token renewal concerns the whole connection. While one is pending, no link starts a request, so
//! each request is checked against the token that preceded it.

use super::LinkScope;
use super::incoming::BufferedMessage;
use crate::error::Result;
use crate::management::{ManagementRequest, Response};
use crate::session::Work;
use crate::unconfirmed::Outcome;
use std::collections::VecDeque;
use warren_session_host::{BufferedBytes, Host, Identity as _};

/// The progress of a management request.
#[derive(Debug)]
pub(super) enum RequestState {
    /// The request's memory counts towards the backlog until it has a response, and a `DELETE` among
    /// the running deletions.
    Running(Box<ManagementRequest>, [BufferedBytes; 2]),
    /// The response is sent once its token, if any, has been checked.
    Answered(Response),
}

/// Advances the current request and those in the backlog, until one must wait.
pub(super) fn run_requests(
    current: &mut Option<(u64, RequestState)>,
    backlog: &mut VecDeque<BufferedMessage>,
    scope: &mut LinkScope<'_, impl Host>,
) -> Result {
    while !scope.has_request() {
        let (reply, is_renewing) = (scope.reply.take(), scope.connection.renewal.is_some());
        match current.take() {
            Some((arrival, RequestState::Running(mut request, charges))) => {
                let step = request.advance(reply, scope.host)?;
                let Some(response) = scope.follow(step) else {
                    *current = Some((arrival, RequestState::Running(request, charges)));
                    break;
                };
                *current = Some((arrival, RequestState::Answered(response)));
            }
            Some((_, RequestState::Answered(response))) if response.token.is_none() => {
                scope.session.responses.push(response.message);
            }
            None if backlog.is_empty() => break,
            state if is_renewing => {
                *current = state;
                scope.retry_later();
                break;
            }
            Some((arrival, RequestState::Answered(mut response))) => {
                renew_token(&response.token.take().unwrap_or_default(), scope);
                *current = Some((arrival, RequestState::Answered(response)));
            }
            None => {
                let arrival = backlog[0].envelope.arrival;
                if scope.defer(Work::Message(arrival)) {
                    break;
                }
                *current = backlog
                    .pop_front()
                    .map(|message| (arrival, start(message, scope)));
            }
        }
    }
    Ok(())
}

fn start(message: BufferedMessage, scope: &mut LinkScope<'_, impl Host>) -> RequestState {
    let id = message.envelope.unsettled_id();
    scope
        .session
        .report_outcome(id, Outcome::Accepted, scope.connection);
    let request = ManagementRequest::new(&message.payload, &scope.connection.vhost, scope.host);
    let deletion = scope
        .connection
        .running_deletions
        .charge(request.is_deletion.into());
    RequestState::Running(Box::new(request), [message.bytes, deletion])
}

fn renew_token(token: &[u8], scope: &mut LinkScope<'_, impl Host>) {
    let (channel, id) = (scope.host_channel(), scope.connection.next_request());
    let in_use = scope.host.consumed_queues();
    if scope
        .host
        .identity()
        .update_secret(channel, id, token, in_use)
    {
        scope.session.requests.insert(scope.handle, id);
        scope.connection.renewal = Some(id);
    }
}
