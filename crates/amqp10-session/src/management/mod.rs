//! Executes the requests of a management link, which follow RabbitMQ's "HTTP over AMQP".
//!
//! A request is a message with a method in `subject` and a path in `to`. [`route`] turns it into an
//! [`Action`], so permissions and consistency are those of the AMQP 0-9-1 methods. The session
//! advances a [`ManagementRequest`] with its host's replies. Every request gets a response, however
//! malformed it is.

mod bindings;
mod body;
mod error;
mod response;
mod route;
#[cfg(test)]
mod tests;

use error::RequestError;
use response::Content;
use route::{Purpose, Scope};
use warren_amqp10::{DecodeError, Elements, Encoder, SectionKind, Value, read_section};
use warren_session_host::{Action, Completion, Host, HostReply, NoLease, Operation, Step};

/// A request that is being executed.
#[derive(Debug)]
pub(crate) struct ManagementRequest {
    /// The encoded `message-id`.
    id: Vec<u8>,
    vhost: String,
    operation: Operation,
    purpose: Purpose,
    /// A queue's declaration, which is repeated once if the queue is gone before its response.
    declaration: Option<Action>,
    pub(crate) is_deletion: bool,
}

/// The result of a request.
#[derive(Debug)]
pub(crate) struct Response {
    /// The encoded sections of the response.
    pub(crate) message: Vec<u8>,
    /// The new token of `PUT /auth/tokens`, which the connection must put into effect.
    pub(crate) token: Option<Vec<u8>>,
}

impl ManagementRequest {
    pub(crate) fn new(message: &[u8], vhost: &str, host: &mut impl Host) -> Self {
        let session = host.session();
        Self::parse(message, Scope { vhost, session })
    }

    fn parse(message: &[u8], scope: Scope<'_>) -> Self {
        let sections = properties_and_body(message);
        let (properties, _) = sections.unwrap_or_default();
        let [message_id, _user_id, to, subject] = properties.fields();
        let routed = sections.map_err(RequestError::from).and_then(|(_, body)| {
            let (method, path) = subject.as_str().zip(to.as_str()).ok_or_else(|| {
                RequestError::bad_request("a request needs a method in subject and a path in to")
            })?;
            scope.route(method, path, body)
        });
        let (action, purpose) = routed.unwrap_or_else(|error| (None, Purpose::Fail(error)));
        let mut id = Vec::new();
        Encoder::new(&mut id).value(message_id);
        Self {
            id,
            vhost: scope.vhost.to_owned(),
            declaration: action
                .clone()
                .filter(|a| matches!(a, Action::DeclareQueue(_))),
            operation: Operation::new(action),
            purpose,
            is_deletion: subject.as_str() == Some("DELETE"),
        }
    }

    /// Runs until the request has its response or must wait.
    pub(crate) fn advance(
        &mut self,
        mut reply: Option<HostReply>,
        host: &mut impl Host,
    ) -> Result<Step<Response>, NoLease> {
        loop {
            let response = match self.operation.advance(reply.take(), host)? {
                Step::Request(request) => return Ok(Step::Request(request)),
                Step::AwaitLease => return Ok(Step::AwaitLease),
                Step::Done(Ok(completion)) => self.complete(completion),
                // The queue's node may have failed, or another client may have deleted it.
                Step::Done(Err(_))
                    if matches!(self.purpose, Purpose::DescribeQueue(_))
                        && self.declaration.is_some() =>
                {
                    self.operation = Operation::new(self.declaration.take());
                    self.purpose = Purpose::Declare;
                    None
                }
                Step::Done(Err(refusal)) => {
                    let error = RequestError::refused(refusal, &self.purpose);
                    Some(self.respond(&Content::Error(error)))
                }
            };
            if let Some(response) = response {
                return Ok(Step::Done(response));
            }
        }
    }

    /// Returns the response for the result of an action, or starts the next action.
    fn complete(&mut self, completion: Completion) -> Option<Response> {
        let purpose = std::mem::replace(&mut self.purpose, Purpose::Change);
        let content = match (purpose, completion) {
            (Purpose::Fail(error), _) => Content::Error(error),
            (Purpose::RenewToken(token), _) => {
                return Some(Response {
                    token: Some(token),
                    ..self.respond(&Content::None)
                });
            }
            (Purpose::FindReplyAddress, Completion::Queue(status)) => Content::Queue(status, None),
            (_, Completion::Queue(status)) => {
                self.operation = Operation::new([Action::DescribeQueue(status.name.clone())]);
                self.purpose = Purpose::DescribeQueue(status);
                return None;
            }
            (Purpose::DescribeQueue(status), Completion::Description(queue)) => {
                Content::Queue(status, Some(queue))
            }
            (Purpose::ListBindings(ends), Completion::Bindings(found)) => {
                Content::Bindings(ends, found)
            }
            (Purpose::FindBinding(ends, hash), Completion::Bindings(found)) => {
                self.operation = Operation::new([bindings::unbind_by_hash(ends, found, &hash)]);
                return None;
            }
            (_, Completion::Removed(count)) => Content::Removed(count),
            (_, Completion::Done | Completion::Description(_) | Completion::Bindings(_)) => {
                Content::None
            }
        };
        Some(self.respond(&content))
    }

    fn respond(&self, content: &Content) -> Response {
        Response {
            message: content.encode(&self.id, &self.vhost),
            token: None,
        }
    }
}

/// Reads a request's sections in any order. Qpid Proton omits a null body, and RabbitMQ's Python
/// client writes it before the properties.
fn properties_and_body(mut message: &[u8]) -> Result<(Elements<'_>, Value<'_>), DecodeError> {
    let (mut properties, mut body) = (Elements::default(), Value::Null);
    while !message.is_empty() {
        let (kind, value, rest) = read_section(message)?;
        match (kind, value) {
            (SectionKind::Properties, Value::List(fields)) => properties = fields,
            (SectionKind::Value | SectionKind::Data | SectionKind::Sequence, _) => body = value,
            _ => {}
        }
        message = rest;
    }
    Ok((properties, body))
}
