//! Maps the AMQP 0-9-1 topology methods to requests on a management link, and the responses to
//! reply codes, without I/O. One request is outstanding at a time.

use crate::client::{ClientError, ClientResult};
use warren_amqp10::{Encoder, OwnedMap, SectionKind, Sections, Value, read_section, table_to_map};
use warren_amqp10_client::{Client, CreditMode, LinkId, Violation};
use warren_amqp091::{self as code, Method, ShortStr, Table};
use warren_model::Refusal;

/// A management request.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) verb: &'static str,
    pub(super) path: String,
    fields: OwnedMap,
    successes: &'static [u16],
}

impl Request {
    /// Returns the equivalent of `method`, if it has one.
    #[allow(clippy::wildcard_enum_match_arm)]
    pub(super) fn from_method(method: &Method<'_>) -> Option<Self> {
        let queue = |name| format!("/queues/{name}");
        let exchange = |name| format!("/exchanges/{name}");
        Some(match method {
            Method::QueueDeclare(m) if m.passive => Self::new("GET", queue(m.queue), &[200]),
            Method::QueueDeclare(m) => Self::new("PUT", queue(m.queue), &[200, 201]).with_body(
                &[
                    ("durable", Value::Bool(m.durable)),
                    ("exclusive", Value::Bool(m.exclusive)),
                ],
                m.arguments,
            ),
            Method::QueueDelete(m) if !m.if_empty && !m.if_unused => {
                Self::new("DELETE", queue(m.queue), &[200])
            }
            Method::ExchangeDeclare(m) => Self::new("PUT", exchange(m.exchange), &[204]).with_body(
                &[
                    ("type", text(m.kind)),
                    ("durable", Value::Bool(m.durable)),
                    ("internal", Value::Bool(m.internal)),
                ],
                m.arguments,
            ),
            Method::ExchangeDelete(m) => Self::new("DELETE", exchange(m.exchange), &[204]),
            Method::QueueBind(m) => Self::new("POST", "/bindings".into(), &[204]).with_body(
                &[
                    ("source", text(m.exchange)),
                    ("destination_queue", text(m.queue)),
                    ("binding_key", text(m.routing_key)),
                ],
                m.arguments,
            ),
            Method::QueueUnbind(m) => {
                let key = m.routing_key.to_string().replace('#', "%23");
                let path = format!(
                    "/bindings/src={};dstq={};key={key};args=",
                    m.exchange, m.queue
                );
                Self::new("DELETE", path, &[204])
            }
            _ => return None,
        })
    }

    fn new(verb: &'static str, path: String, successes: &'static [u16]) -> Self {
        Self {
            verb,
            path,
            fields: OwnedMap::default(),
            successes,
        }
    }

    fn with_body(mut self, fields: &[(&str, Value<'_>)], arguments: Table<'_>) -> Self {
        self.fields = OwnedMap::new(|map| {
            for (name, value) in fields {
                map.string(name).value(*value);
            }
            table_to_map(arguments, map.string("arguments"));
        });
        self
    }

    fn encode(&self, id: u64) -> Vec<u8> {
        let mut message = Vec::new();
        let out = &mut Encoder::new(&mut message);
        out.descriptor(SectionKind::Properties.descriptor())
            .list(|fields| {
                fields.value(Value::Ulong(id)).value(Value::Null);
                fields.string(&self.path).string(self.verb).string("$me");
            });
        let fields = Some(self.fields.elements()).filter(|fields| !fields.is_empty());
        out.descriptor(SectionKind::Value.descriptor())
            .value(fields.map_or(Value::Null, Value::Map));
        message
    }

    /// Returns the fields of a successful response, or the error that AMQP 0-9-1 would give.
    pub(super) fn result_of(&self, response: Response) -> ClientResult<OwnedMap> {
        let Response {
            status,
            fields,
            text,
        } = response;
        // Several reply codes share a status, and differ only in their text.
        let code = match status {
            _ if self.successes.contains(&status) => return Ok(fields),
            400 if text.contains("exclusive access") => code::RESOURCE_LOCKED,
            400 if self.verb == "POST" || text == Refusal::queue_down().text => code::NOT_FOUND,
            404 => code::NOT_FOUND,
            409 => code::PRECONDITION_FAILED,
            503 if text.contains("could not agree") => code::RESOURCE_ERROR,
            503 => code::CONNECTION_FORCED,
            _ => code::INTERNAL_ERROR,
        };
        let text = format!("(status {status}) {text}");
        Err(match code::is_connection_error(code) {
            true => ClientError::ConnectionClosed(code, text),
            false => ClientError::ChannelClosed(code, text),
        })
    }
}

fn text(name: ShortStr<'_>) -> Value<'_> {
    Value::String(name.as_bytes())
}

/// A status, with the fields of a success or the text of an error.
pub(super) struct Response {
    status: u16,
    fields: OwnedMap,
    text: String,
}

impl Response {
    /// Returns `None` if the message is malformed or answers another request.
    fn decode(message: &[u8], id: u64) -> Option<Self> {
        let sections = Sections::parse(message).ok()?;
        let [_, _, _, subject, _, correlation_id] = sections.properties.fields();
        let (_, body, _) = read_section(sections.body.encoded).ok()?;
        let response = Self {
            status: subject.as_str()?.parse().ok()?,
            fields: if let Value::Map(map) = body {
                OwnedMap::copy(map)
            } else {
                OwnedMap::default()
            },
            text: body.as_str().unwrap_or_default().to_owned(),
        };
        (correlation_id == Value::Ulong(id)).then_some(response)
    }
}

/// The pair of links to the management node.
pub(super) struct ManagementLink {
    sender: LinkId,
    pub(super) receiver: LinkId,
    /// The number of responses, which is also the id of the next request.
    answered: u64,
    unsent: Option<Vec<u8>>,
    pub(super) is_waiting: bool,
    pub(super) response: Option<Response>,
}

impl ManagementLink {
    pub(super) fn attach(client: &mut Client) -> Self {
        let (sender, receiver) = client.attach_management();
        Self {
            sender,
            receiver,
            answered: 0,
            unsent: None,
            is_waiting: false,
            response: None,
        }
    }

    pub(super) fn start(&mut self, request: &Request) {
        (self.unsent, self.is_waiting) = (Some(request.encode(self.answered)), true);
    }

    /// Sends the request once the links allow it, after the credit for its response.
    pub(super) fn flush(&mut self, client: &mut Client) {
        if self.unsent.is_none() || client.is_waiting() {
            return;
        }
        if client.credit(self.receiver) == 0 {
            client.set_credit(self.receiver, 1, CreditMode::Plain);
        }
        self.unsent
            .take_if(|request| client.try_send(self.sender, request).is_some());
    }

    pub(super) fn handle_response(&mut self, message: &[u8]) -> Result<(), Violation> {
        let response = Response::decode(message, self.answered);
        self.response = Some(response.ok_or(Violation::Unexpected("management response"))?);
        self.answered += 1;
        self.is_waiting = false;
        Ok(())
    }
}
