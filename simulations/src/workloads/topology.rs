//! The topology workload: declares, binds, unbinds and deletes private objects through varying
//! nodes, and immediately publishes through another node to verify each change.
//!
//! Only this client changes these names, so it knows the expected state after each response.
//! Durable objects must survive every fault. Transient objects may have been lost with a node if
//! there has been a disturbance since they were created.

use super::WorkloadContext;
use crate::client::{Client, ClientError};
use crate::invariants::{Fact, matches};
use crate::options::node_name;
use std::time::Duration;

const NAME: &str = "read-your-declares";
/// Reply code for a change that was not committed and never will be.
const NOT_COMMITTED: u16 = 506;
const KINDS: [&str; 4] = ["direct", "fanout", "topic", "x-consistent-hash"];

struct Exchange {
    name: String,
    kind: &'static str,
    durable: bool,
    created_at: Duration,
}

struct Queue {
    name: String,
    durable: bool,
    created_at: Duration,
}

struct Binding {
    exchange: String,
    queue: String,
    key: String,
}

impl Binding {
    fn fact(&self) -> Fact {
        Fact::Binding {
            source: self.exchange.clone(),
            queue: self.queue.clone(),
            key: self.key.clone(),
        }
    }
}

/// The objects that this client has created and still tracks.
#[derive(Default)]
struct OwnedObjects {
    exchanges: Vec<Exchange>,
    queues: Vec<Queue>,
    bindings: Vec<Binding>,
    /// Names of deleted queues, which may be reused.
    free: Vec<String>,
    names: usize,
}

/// One step of the workload. If a change fails, the step stops tracking the objects whose state has
/// become unknown.
struct Step<'a> {
    ctx: &'a mut WorkloadContext,
    own: &'a mut OwnedObjects,
}

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let mut own = OwnedObjects::default();
    let mut other: Option<Client> = None;
    while let Some(mut client) = ctx.connect_for_topology().await {
        for _ in 0..ctx.below(150) + 5 {
            if ctx.oracle.is_stopping() {
                return;
            }
            let node = client.node();
            let mut step = Step { ctx, own: &mut own };
            let failed = step
                .run(&mut client)
                .await
                .is_err_and(|failure| failure.is_fatal());
            if failed {
                break;
            }
            if step.ctx.chance(0.6) {
                step.verify_routing(node, &mut other).await;
            }
            ctx.think().await;
        }
    }
}

impl Step<'_> {
    /// Makes one random change.
    async fn run(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let (exchanges, queues, bindings) = (
            self.own.exchanges.len(),
            self.own.queues.len(),
            self.own.bindings.len(),
        );
        match self.ctx.below(20) {
            0..=3 if exchanges < 4 => self.declare_exchange(client).await,
            0..=7 if queues < 5 => self.declare_queue(client).await,
            8..=13 if exchanges > 0 && queues > 0 => self.bind(client).await,
            14..=16 if bindings > 0 => self.unbind(client).await,
            17 | 18 if queues > 0 => self.delete_queue(client).await,
            19 if exchanges > 0 => self.delete_exchange(client).await,
            _ if queues > 0 && exchanges > 0 => self.bind(client).await,
            _ if queues == 0 => self.declare_queue(client).await,
            _ => self.declare_exchange(client).await,
        }
    }

    fn new_name(&mut self, letter: char) -> String {
        self.own.names += 1;
        format!("t.{}.{letter}{}", self.ctx.host, self.own.names)
    }

    fn establish(&self, fact: Fact, exists: bool) {
        self.ctx.oracle.state().declares.establish(fact, exists);
    }

    fn retract(&self, fact: &Fact) {
        self.ctx.oracle.state().declares.retract(fact);
    }

    async fn declare_exchange(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let exchange = Exchange {
            name: self.new_name('x'),
            kind: self.ctx.pick::<&'static str>(&KINDS),
            durable: self.ctx.chance(0.8),
            created_at: self.ctx.oracle.now(),
        };
        self.ctx
            .oracle
            .state()
            .messages
            .register_exchange(&exchange.name, exchange.kind);
        let result = client
            .declare_exchange(&exchange.name, exchange.kind, exchange.durable)
            .await;
        self.check_not_refused(&result, true, "declare", &exchange.name, client.node());
        self.record_refusal(&result, Fact::Exchange(exchange.name.clone()));
        result?;
        if exchange.durable {
            self.establish(Fact::Exchange(exchange.name.clone()), true);
        }
        self.own.exchanges.push(exchange);
        Ok(())
    }

    async fn declare_queue(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let again = if self.ctx.chance(0.5) {
            self.own.free.pop()
        } else {
            None
        };
        let name = again.unwrap_or_else(|| self.new_name('q'));
        let queue = Queue {
            name,
            durable: self.ctx.chance(0.75),
            created_at: self.ctx.oracle.now(),
        };
        self.retract(&Fact::Queue(queue.name.clone()));
        let result = client
            .declare_queue(&queue.name, queue.durable, false)
            .await;
        self.check_not_refused(&result, true, "declare", &queue.name, client.node());
        self.record_refusal(&result, Fact::Queue(queue.name.clone()));
        result?;
        if queue.durable {
            self.establish(Fact::Queue(queue.name.clone()), true);
        }
        self.own.queues.push(queue);
        Ok(())
    }

    async fn bind(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let (x, q) = (
            self.ctx.below(self.own.exchanges.len()),
            self.ctx.below(self.own.queues.len()),
        );
        let (exchange, queue) = (&self.own.exchanges[x], &self.own.queues[q]);
        let durable = exchange.durable && queue.durable;
        let keys: &[&str] = match exchange.kind {
            "topic" => &["a.*", "#", "a.b", "*.b.#"],
            "x-consistent-hash" => &["1", "3"],
            _ => &["a.b", "c", "a.x"],
        };
        let bound = Binding {
            exchange: exchange.name.clone(),
            queue: queue.name.clone(),
            key: (*self.ctx.pick(keys)).to_owned(),
        };
        self.retract(&bound.fact());
        let result = client.bind(&bound.queue, &bound.exchange, &bound.key).await;
        self.check_not_refused(
            &result,
            durable,
            "bind",
            &bound.fact().to_string(),
            client.node(),
        );
        if result.is_err() {
            let was_bound = self.has_binding(&bound);
            self.retire_queue(&bound.queue);
            self.retire_exchange(&bound.exchange);
            if !was_bound {
                self.record_refusal(&result, bound.fact());
            }
            return result;
        }
        if durable {
            self.establish(bound.fact(), true);
        }
        if !self.has_binding(&bound) {
            self.own.bindings.push(bound);
        }
        Ok(())
    }

    fn has_binding(&self, bound: &Binding) -> bool {
        let mut bindings = self.own.bindings.iter();
        bindings.any(|known| known.fact() == bound.fact())
    }

    /// Records that a new object must never appear if its creation was refused as not committed.
    fn record_refusal(&self, result: &Result<(), ClientError>, fact: Fact) {
        if let Err(ClientError::ConnectionClosed(NOT_COMMITTED, _)) = result {
            self.establish(fact, false);
        }
    }

    async fn unbind(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let index = self.ctx.below(self.own.bindings.len());
        let bound = self.own.bindings.swap_remove(index);
        let durable = self.is_durable(&bound);
        self.retract(&bound.fact());
        let result = client
            .unbind(&bound.queue, &bound.exchange, &bound.key)
            .await;
        self.check_not_refused(
            &result,
            durable,
            "unbind",
            &bound.fact().to_string(),
            client.node(),
        );
        if let Err(failure) = result {
            self.retire_queue(&bound.queue);
            self.retire_exchange(&bound.exchange);
            return Err(failure);
        }
        self.establish(bound.fact(), false);
        Ok(())
    }

    async fn delete_queue(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let index = self.ctx.below(self.own.queues.len());
        let queue = self.own.queues.swap_remove(index);
        let facts: Vec<Fact> = self
            .own
            .bindings
            .iter()
            .filter(|bound| bound.queue == queue.name)
            .map(Binding::fact)
            .chain([Fact::Queue(queue.name.clone())])
            .collect();
        facts.iter().for_each(|fact| self.retract(fact));
        let result = client.delete_queue(&queue.name).await;
        self.check_not_refused(&result, true, "delete", &queue.name, client.node());
        if let Err(failure) = result {
            self.retire_queue(&queue.name);
            return Err(failure);
        }
        facts
            .into_iter()
            .for_each(|fact| self.establish(fact, false));
        self.own.bindings.retain(|bound| bound.queue != queue.name);
        self.own.free.push(queue.name);
        Ok(())
    }

    async fn delete_exchange(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let index = self.ctx.below(self.own.exchanges.len());
        let name = self.own.exchanges[index].name.clone();
        self.retract(&Fact::Exchange(name.clone()));
        let facts: Vec<Fact> = self
            .own
            .bindings
            .iter()
            .filter(|bound| bound.exchange == name)
            .map(Binding::fact)
            .chain([Fact::Exchange(name.clone())])
            .collect();
        // The name is never reused, regardless of the result.
        self.retire_exchange(&name);
        let result = client.delete_exchange(&name).await;
        self.check_not_refused(&result, true, "delete", &name, client.node());
        result?;
        facts
            .into_iter()
            .for_each(|fact| self.establish(fact, false));
        Ok(())
    }

    fn is_durable(&self, bound: &Binding) -> bool {
        let exchange = self
            .own
            .exchanges
            .iter()
            .find(|exchange| exchange.name == bound.exchange);
        let queue = self
            .own
            .queues
            .iter()
            .find(|queue| queue.name == bound.queue);
        exchange.is_some_and(|exchange| exchange.durable)
            && queue.is_some_and(|queue| queue.durable)
    }

    /// Reports a channel error as a violation if `must_succeed` is set.
    ///
    /// No other client changes these names, so a refusal means that the node missed an acknowledged
    /// change. The exception is a transient object, which may have been lost with another node.
    fn check_not_refused(
        &self,
        result: &Result<(), ClientError>,
        must_succeed: bool,
        operation: &str,
        object: &str,
        node: usize,
    ) {
        if let Err(ClientError::ChannelClosed(code, text)) = result
            && must_succeed
        {
            self.ctx.oracle.report_violation(
                NAME,
                format_args!(
                    "{} refused to {operation} {object}: {code} {text}",
                    node_name(node)
                ),
            );
        }
    }

    /// Stops tracking a queue whose state is unknown, along with its bindings and the exchanges
    /// that route to it.
    fn retire_queue(&mut self, name: &str) {
        let exchanges: Vec<String> = self
            .own
            .bindings
            .iter()
            .filter(|bound| bound.queue == name)
            .map(|bound| bound.exchange.clone())
            .collect();
        exchanges
            .iter()
            .for_each(|exchange| self.retire_exchange(exchange));
        self.retract(&Fact::Queue(name.to_owned()));
        self.own.queues.retain(|queue| queue.name != name);
    }

    fn retire_exchange(&mut self, name: &str) {
        self.retract(&Fact::Exchange(name.to_owned()));
        for bound in self
            .own
            .bindings
            .iter()
            .filter(|bound| bound.exchange == name)
        {
            self.retract(&bound.fact());
        }
        self.own.bindings.retain(|bound| bound.exchange != name);
        self.own.exchanges.retain(|exchange| exchange.name != name);
    }

    /// Publishes to one of the client's exchanges through a node other than `node`, and checks the
    /// result against the expected bindings.
    async fn verify_routing(&mut self, node: usize, other: &mut Option<Client>) {
        if self.own.exchanges.is_empty() {
            return;
        }
        if self.ctx.chance(0.05) {
            *other = None;
        }
        let mut client = match other.take() {
            Some(client) => client,
            None => {
                let elsewhere = self.ctx.node_other_than(node);
                match self.ctx.connect_to(elsewhere).await {
                    Ok(mut client) => match client.confirm().await {
                        Ok(()) => client,
                        Err(_) => return,
                    },
                    Err(_) => return,
                }
            }
        };
        let index = self.ctx.below(self.own.exchanges.len());
        let key = *self.ctx.pick(&["a.b", "c", "a.x"]);
        let began = self.ctx.oracle.now();
        let name = self.own.exchanges[index].name.clone();
        let result = client.publish_and_wait(&name, key).await;
        match result {
            Ok((returned, ok)) => {
                self.check_publish_result(index, key, returned, ok, client.node(), began);
                *other = Some(client);
            }
            Err(ClientError::ChannelClosed(code, text)) => {
                if self.own.exchanges[index].durable
                    || self.ctx.oracle.last_disturbance() < self.own.exchanges[index].created_at
                {
                    self.ctx.oracle.report_violation(NAME, format_args!("{} refused a publish to '{name}', whose declare was acknowledged: {code} {text}", node_name(client.node())));
                }
            }
            Err(_) => {}
        }
    }

    fn check_publish_result(
        &self,
        exchange: usize,
        key: &str,
        returned: bool,
        ok: bool,
        node: usize,
        began: Duration,
    ) {
        let exchange = &self.own.exchanges[exchange];
        let hits: Vec<&Binding> = self
            .own
            .bindings
            .iter()
            .filter(|bound| {
                bound.exchange == exchange.name && matches(exchange.kind, &bound.key, key)
            })
            .collect();
        let quiet_since = |created_at: Duration| self.ctx.oracle.last_disturbance() < created_at;
        let must_exist = |bound: &&&Binding| {
            let created_at = self
                .own
                .queues
                .iter()
                .find(|queue| queue.name == bound.queue)
                .map_or(began, |queue| queue.created_at);
            self.is_durable(bound) || quiet_since(created_at.min(exchange.created_at))
        };
        if let Some(bound) = hits.iter().find(must_exist)
            && returned
        {
            let description = format!(
                "{} returned a message with key '{key}' to '{}', although the {} was acknowledged",
                node_name(node),
                exchange.name,
                bound.fact()
            );
            self.ctx.oracle.report_violation(NAME, description);
        }
        if hits.is_empty() && !returned && ok {
            let description = format!(
                "{} routed a message with key '{key}' to '{}', although no binding matches",
                node_name(node),
                exchange.name
            );
            self.ctx.oracle.report_violation(NAME, description);
        }
    }
}
