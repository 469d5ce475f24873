//! Holds back the declares and binds that would fill a disk which is short of space.
//!
//! Every node must store every change of the routing table. Consumers need such changes, and one full
//! disk must not stop the clients of all nodes, so only two kinds wait during a disk alarm:
//! those with large arguments, and those beyond their virtual host's [allowance](super::allowances).

use super::Alarms;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::{Reason, TableShortage, Writer};
use warren_amqp091::RESOURCE_ERROR;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination};
use warren_model::{Command, Definition, Refusal};
use warren_routing::{CheckResult, Table};

/// How often a change that was held back asks again, because its allowance refills with time.
const ADMISSION_INTERVAL: Duration = Duration::from_millis(100);
/// The size of the encoded arguments above which a change is large.
const SMALL_ARGUMENTS_BYTES_MAX: usize = 4 << 10;
/// The estimated size of an object without its names and arguments.
const OBJECT_BYTES: usize = 128;

/// An object that a command adds to the routing table.
#[derive(Clone, Copy)]
enum Addition<'a> {
    Exchange(&'a DeclareExchange),
    Queue(&'a DeclareQueue),
    Binding(&'a Binding),
}

/// Admits a client's changes in the order in which they are submitted.
pub struct Admission<'a> {
    alarms: &'a Alarms,
    /// Whether the table shows all earlier changes. One that it lacks may delete an object that a
    /// later declare seems to repeat.
    is_table_current: bool,
}

impl Alarms {
    /// Starts to admit the changes of a client, which may have earlier ones in flight.
    pub fn admission(&self, has_changes_in_flight: bool) -> Admission<'_> {
        Admission {
            alarms: self,
            is_table_current: !has_changes_in_flight,
        }
    }

    /// Waits until all nodes have the disk space for a client's change. A burst of changes can raise
    /// the alarm itself, until the storage has compacted them.
    ///
    /// # Errors
    /// Refuses the change if it still has to wait after `timeout`.
    pub async fn admit(&self, command: &Command, timeout: Duration) -> Result<(), Refusal> {
        let until = Instant::now() + timeout;
        loop {
            let chance = self.next_chance();
            let result = self.admission(false).admit(command);
            if result.is_ok() || Instant::now() >= until {
                return result;
            }
            chance.await;
        }
    }

    /// Waits until a refused change may be admitted: the alarms have changed since this call, or the
    /// allowances have grown with time.
    pub fn next_chance(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.changes();
        async move {
            let _ = tokio::time::timeout(ADMISSION_INTERVAL, changes.next()).await;
        }
    }

    /// Takes the space of `additions` from their virtual host's allowance, during a disk alarm.
    fn charge(&self, additions: &[Addition<'_>], shortage: TableShortage) -> bool {
        let Some(first) = additions.first() else {
            return true;
        };
        let bytes = additions.iter().map(|addition| addition.bytes()).sum();
        let mut allowances = self.allowances.lock();
        allowances.take(first.vhost(), bytes, shortage, Instant::now())
    }
}

impl Admission<'_> {
    /// Admits the next change, which the caller must then submit.
    pub fn admit(&mut self, command: &Command) -> Result<(), Refusal> {
        let alarms = self.alarms;
        let is_table_current = std::mem::take(&mut self.is_table_current);
        let Err(Reason::Table(shortage)) = alarms.decide(Writer::Declare, || []) else {
            return Ok(());
        };
        let additions = Addition::all_in(command);
        let is_repeated = |addition: &Addition<'_>| {
            is_table_current && addition.exists_in(&alarms.cluster.metadata().table().read())
        };
        if !additions.is_empty() && additions.iter().all(is_repeated) {
            self.is_table_current = true;
            return Ok(());
        }
        let mut sizes = additions.iter().map(|addition| addition.arguments().len());
        let reason = match sizes.find(|bytes| *bytes > SMALL_ARGUMENTS_BYTES_MAX) {
            Some(bytes) => {
                format!("arguments may have at most {SMALL_ARGUMENTS_BYTES_MAX} bytes, not {bytes}")
            }
            None if alarms.charge(&additions, shortage) => return Ok(()),
            None => "this virtual host may add no more queues, exchanges or bindings".to_owned(),
        };
        let text = format!("a node is low on disk space, so {reason}; the change was not applied");
        Err(Refusal::new(RESOURCE_ERROR, text))
    }
}

impl<'a> Addition<'a> {
    fn all_in(command: &'a Command) -> Vec<Self> {
        if let Command::DeclareExchange(exchange) = command {
            vec![Self::Exchange(exchange)]
        } else if let Command::DeclareQueue(queue) = command {
            vec![Self::Queue(queue)]
        } else if let Command::Bind(binding) = command {
            vec![Self::Binding(binding)]
        } else if let Command::Import { definitions } = command {
            definitions.iter().filter_map(Self::defined_by).collect()
        } else {
            Vec::new()
        }
    }

    fn defined_by(definition: &'a Definition) -> Option<Self> {
        if let Definition::Exchange(exchange) = definition {
            Some(Self::Exchange(exchange))
        } else if let Definition::Queue(queue) = definition {
            Some(Self::Queue(queue))
        } else if let Definition::Binding(binding) = definition {
            Some(Self::Binding(binding))
        } else {
            None
        }
    }

    fn exists_in(self, table: &Table) -> bool {
        let result = match self {
            Self::Exchange(exchange) => table.check_exchange(exchange),
            Self::Queue(queue) => table.check_queue(queue),
            Self::Binding(binding) => table.check_bind(binding),
        };
        matches!(result, CheckResult::Equivalent(_))
    }

    fn vhost(self) -> &'a str {
        match self {
            Self::Exchange(DeclareExchange { vhost, .. })
            | Self::Queue(DeclareQueue { vhost, .. })
            | Self::Binding(Binding { vhost, .. }) => vhost,
        }
    }

    fn arguments(self) -> &'a [u8] {
        match self {
            Self::Exchange(DeclareExchange { arguments, .. })
            | Self::Queue(DeclareQueue { arguments, .. })
            | Self::Binding(Binding { arguments, .. }) => arguments,
        }
    }

    fn bytes(self) -> usize {
        let names = match self {
            Self::Exchange(DeclareExchange { name, .. })
            | Self::Queue(DeclareQueue { name, .. }) => name.len(),
            Self::Binding(binding) => {
                let (Destination::Queue(to) | Destination::Exchange(to)) = &binding.destination;
                binding.source.len() + to.len() + binding.key.len()
            }
        };
        OBJECT_BYTES + names + self.arguments().len()
    }
}
