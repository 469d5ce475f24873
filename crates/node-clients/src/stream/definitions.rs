//! Creates and deletes streams and super streams on behalf of a client, after checking its
//! permissions.

use std::sync::Arc;
use warren_amqp091::{CONNECTION_FORCED, RESOURCE_ERROR};
use warren_model::{Command, CommandOutcome, Refusal};
use warren_node_core::alarms::Alarms;
use warren_node_core::audit::{self, Actor};
use warren_node_core::auth::permissions::Access;
use warren_node_core::auth::principal::Principal;
use warren_node_core::proposals::{COMMAND_TIMEOUT, Proposer, refusal_for};
use warren_node_core::streams::super_streams::{
    self, PARTITIONS_MAX, SuperStream, SuperStreamError, stream_arguments, stream_declaration,
    stream_deletion,
};
use warren_routing::{CheckResult, STREAM, Table, queue_record_key};
use warren_stream_protocol::{Pairs, ResponseCode};

/// What one request needs of its connection.
pub(super) struct Definitions {
    pub(super) proposer: Proposer,
    pub(super) alarms: Arc<Alarms>,
    pub(super) principal: Principal,
    pub(super) actor: Actor,
    pub(super) vhost: String,
}

impl Definitions {
    pub(super) async fn create(self, name: String, arguments: Pairs) -> Result<(), ResponseCode> {
        let may_configure = |table: &Table| self.may(table, Access::Configure, "queue", &name);
        self.authorize("queue.declare", &name, may_configure)
            .await?;
        let refused = |refusal| self.code_for(&name, &refusal);
        let arguments = stream_arguments(arguments.iter()).map_err(refused)?;
        let cluster = &self.proposer.cluster;
        let declare = {
            let shared = cluster.metadata().table();
            let table = shared.read();
            let declare = stream_declaration(cluster, &table, (&self.vhost, &name), arguments);
            let declare = declare.map_err(refused)?;
            table.check_supported_values(&declare).map_err(refused)?;
            let record = queue_record_key(&self.vhost, &name);
            match table.check_queue(&declare) {
                CheckResult::Refused(refusal) => return Err(refused(refusal)),
                // Otherwise the client could go on to a node that does not know the stream yet.
                CheckResult::Equivalent(_) if shared.is_known_everywhere(&record) => {
                    return Err(ResponseCode::StreamExists);
                }
                CheckResult::Equivalent(_) | CheckResult::New => declare,
            }
        };
        let outcome = self.propose(&name, Command::DeclareQueue(declare)).await?;
        let is_new = matches!(outcome, CommandOutcome::Queue { created: true, .. });
        is_new.ok_or(ResponseCode::StreamExists)
    }

    pub(super) async fn delete(self, name: String) -> Result<(), ResponseCode> {
        let may_configure = |table: &Table| self.may(table, Access::Configure, "queue", &name);
        self.authorize("queue.delete", &name, may_configure).await?;
        let deletion = {
            let table = self.proposer.cluster.metadata().table().read();
            let stream = table
                .queue(&self.vhost, &name)
                .filter(|view| view.kind == STREAM);
            stream_deletion(
                &self.proposer.cluster,
                &stream.ok_or(ResponseCode::StreamNotFound)?,
            )
        };
        self.propose(&name, deletion).await.map(drop)
    }

    pub(super) async fn create_super_stream(
        self,
        name: String,
        partitions: Pairs,
        arguments: Pairs,
    ) -> Result<(), ResponseCode> {
        if partitions.len() > PARTITIONS_MAX {
            return Err(ResponseCode::PreconditionFailed);
        }
        let streams = partitions.iter().map(|(stream, _)| stream.as_str());
        let streams: Vec<&str> = streams.collect();
        let may_manage = |table: &Table| self.may_manage(table, &name, &streams);
        self.authorize("exchange.declare", &name, may_manage)
            .await?;
        let super_stream = SuperStream {
            vhost: self.vhost.clone(),
            name,
            partitions,
            arguments,
        };
        let created =
            super_streams::create(&self.proposer, &self.alarms, &self.actor, &super_stream).await;
        created.map_err(|error| self.super_stream_code(&super_stream.name, &error))
    }

    pub(super) async fn delete_super_stream(self, name: String) -> Result<(), ResponseCode> {
        let may_manage = |table: &Table| {
            let partitions = super_streams::partitions(table, &self.vhost, &name);
            let streams = partitions.iter().flatten().map(|stream| stream.name);
            self.may_manage(table, &name, &streams.collect::<Vec<_>>())
        };
        self.authorize("exchange.delete", &name, may_manage).await?;
        let deleted = super_streams::delete(&self.proposer, &self.actor, &self.vhost, &name).await;
        deleted.map_err(|error| self.super_stream_code(&name, &error))
    }

    /// Checks the permissions to declare and bind a super stream's exchange and partitions.
    fn may_manage(&self, table: &Table, name: &str, partitions: &[&str]) -> Result<(), Refusal> {
        let of_exchange =
            [Access::Configure, Access::Read].map(|access| (access, "exchange", name));
        let of_stream =
            |stream| [Access::Configure, Access::Write].map(|access| (access, "queue", stream));
        let needed = of_exchange
            .into_iter()
            .chain(partitions.iter().copied().flat_map(of_stream));
        // Make every check, so that an authorization backend gets all questions at once.
        let results: Vec<_> = needed
            .map(|(access, kind, name)| self.may(table, access, kind, name))
            .collect();
        results.into_iter().collect()
    }

    fn may(
        &self,
        table: &Table,
        access: Access,
        kind: &'static str,
        name: &str,
    ) -> Result<(), Refusal> {
        self.principal.check(table, &self.vhost, access, kind, name)
    }

    async fn authorize(
        &self,
        action: &str,
        name: &str,
        check: impl Fn(&Table) -> Result<(), Refusal>,
    ) -> Result<(), ResponseCode> {
        let check = || check(&self.proposer.cluster.metadata().table().read());
        self.principal.decide(check).await.map_err(|refusal| {
            audit::change_refused(&self.actor, action, &self.vhost, name, &refusal.text);
            ResponseCode::AccessRefused
        })
    }

    async fn propose(&self, name: &str, command: Command) -> Result<CommandOutcome, ResponseCode> {
        let room = self.alarms.admit(&command, COMMAND_TIMEOUT).await;
        room.map_err(|refusal| self.code_for(name, &refusal))?;
        let proposed = self
            .proposer
            .propose_for(&|| self.actor.clone(), command, COMMAND_TIMEOUT);
        let proposed = proposed
            .await
            .map_err(|error| self.code_for(name, &refusal_for(&error)))?;
        if let CommandOutcome::Refused(refusal) = &proposed.outcome {
            return Err(self.code_for(name, refusal));
        }
        Ok(proposed.outcome)
    }

    fn super_stream_code(&self, name: &str, error: &SuperStreamError) -> ResponseCode {
        match error {
            SuperStreamError::Exists => ResponseCode::StreamExists,
            SuperStreamError::NotFound => ResponseCode::StreamNotFound,
            SuperStreamError::Refused(refusal) => self.code_for(name, refusal),
        }
    }

    /// Returns the code for a refusal, and logs its reason, for which the response has no field.
    fn code_for(&self, name: &str, refusal: &Refusal) -> ResponseCode {
        let (Actor { user, peer, .. }, vhost) = (&self.actor, &self.vhost);
        let stream = &name[..name.floor_char_boundary(255)];
        tracing::warn!(
            peer,
            user,
            vhost,
            stream,
            reason = refusal.text,
            "stream request refused"
        );
        match refusal.code {
            CONNECTION_FORCED | RESOURCE_ERROR => ResponseCode::InternalError,
            _ => ResponseCode::PreconditionFailed,
        }
    }
}
