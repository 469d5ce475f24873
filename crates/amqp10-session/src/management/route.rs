//! Turns the method, path and body of a management request into an action.

use super::body::Fields;
use super::error::RequestError;
use crate::address::{AddressError, decode_segment, single_line};
use warren_amqp10::Value;
use warren_model::SessionId;
use warren_model::command::{Binding, DeclareExchange};
use warren_session_host::{Action, DeclareMode, QueueDeclaration, QueueStatus, is_reply_address};

/// The connection on whose behalf a request runs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope<'a> {
    pub(super) vhost: &'a str,
    pub(super) session: SessionId,
}

/// The purpose of a request's current action, which determines the use of its result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Declare,
    Bind,
    /// A deletion or a purge.
    Change,
    CountQueue,
    /// The queue has this status, and its definition is still needed.
    DescribeQueue(QueueStatus),
    FindReplyAddress,
    ListBindings(Binding),
    /// The binding whose arguments have this hash is to be removed.
    FindBinding(Binding, String),
    /// The request has no action, and hands this token to the connection.
    RenewToken(Vec<u8>),
    /// The request has no action, because it is invalid.
    Fail(RequestError),
}

impl Scope<'_> {
    pub(super) fn route(
        self,
        method: &str,
        target: &str,
        body: Value<'_>,
    ) -> Result<(Option<Action>, Purpose), RequestError> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let segments: Vec<_> = path.splitn(5, '/').collect();
        let (action, purpose) = match (method, &segments[..]) {
            ("GET", ["", "queues", queue]) => find_queue(decode_segment(queue.as_bytes())?.into()),
            ("PUT", ["", "queues", queue]) => {
                (self.declare_queue(name(queue)?, body)?, Purpose::Declare)
            }
            ("DELETE", ["", "queues", queue]) => (delete_queue(name(queue)?), Purpose::Change),
            ("DELETE", ["", "queues", queue, "messages"]) => {
                (Action::PurgeQueue(name(queue)?), Purpose::Change)
            }
            ("PUT", ["", "exchanges", exchange]) => (
                self.declare_exchange(name(exchange)?, body)?,
                Purpose::Declare,
            ),
            ("DELETE", ["", "exchanges", exchange]) => {
                (self.delete_exchange(name(exchange)?), Purpose::Change)
            }
            ("POST", ["", "bindings"]) => (self.bind(body)?, Purpose::Bind),
            ("GET", ["", "bindings"]) => self.list_bindings(query)?,
            ("DELETE", ["", "bindings", binding]) => self.unbind(binding)?,
            ("PUT", ["", "auth", "tokens"]) => {
                return Ok((None, Purpose::RenewToken(token(body)?)));
            }
            _ => {
                let text = format!("unknown request: {method:.20} {path:.100}");
                return Err(RequestError::new(404, text));
            }
        };
        Ok((Some(action), purpose))
    }

    fn declare_queue(self, name: String, body: Value<'_>) -> Result<Action, RequestError> {
        let fields = Fields::parse(body, &["durable", "exclusive", "auto_delete", "arguments"])?;
        if name.is_empty() {
            return Err(RequestError::bad_request("a queue needs a name"));
        }
        let mut declaration =
            QueueDeclaration::new(self.vhost, name, self.session, DeclareMode::Counted);
        let command = &mut declaration.command;
        command.durable = fields.flag("durable", true)?;
        command.exclusive = fields.flag("exclusive", false)?;
        command.auto_delete = fields.flag("auto_delete", false)?;
        command.arguments = fields.arguments()?;
        Ok(Action::DeclareQueue(declaration))
    }

    fn declare_exchange(self, name: String, body: Value<'_>) -> Result<Action, RequestError> {
        let known = ["type", "durable", "auto_delete", "internal", "arguments"];
        let fields = Fields::parse(body, &known)?;
        Ok(Action::DeclareExchange(DeclareExchange {
            vhost: self.vhost.to_owned(),
            name,
            kind: fields.text("type")?.unwrap_or_else(|| "direct".to_owned()),
            durable: fields.flag("durable", true)?,
            auto_delete: fields.flag("auto_delete", false)?,
            internal: fields.flag("internal", false)?,
            arguments: fields.arguments()?,
        }))
    }

    fn delete_exchange(self, name: String) -> Action {
        Action::DeleteExchange {
            vhost: self.vhost.to_owned(),
            name,
            if_unused: false,
        }
    }
}

fn find_queue(name: String) -> (Action, Purpose) {
    match is_reply_address(&name) {
        true => (Action::FindReplyAddress(name), Purpose::FindReplyAddress),
        false => (Action::CountQueue(name), Purpose::CountQueue),
    }
}

fn delete_queue(name: String) -> Action {
    Action::DeleteQueue {
        name,
        if_unused: false,
        if_empty: false,
    }
}

fn token(body: Value<'_>) -> Result<Vec<u8>, RequestError> {
    let (Value::Binary(token) | Value::String(token)) = body else {
        return Err(RequestError::bad_request("the token must be binary"));
    };
    Ok(token.to_vec())
}

fn name(segment: &str) -> Result<String, AddressError> {
    single_line(decode_segment(segment.as_bytes())?.into_owned())
}
