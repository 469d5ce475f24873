//! Atomic import of many definitions in one command.
//!
//! Each definition is applied like the corresponding single command, so it can depend on earlier
//! definitions in the same import. An undo step is recorded for each. If a definition is refused,
//! the earlier ones are rolled back in reverse order, and their record changes and events are
//! discarded.
//!
//! Cost: that of the single commands, plus one undo step per definition.

use crate::LinkState;
use crate::command::apply::ApplyOutput;
use crate::command::check::CheckResult;
use crate::replay_rules;
use crate::table::Table;
use crate::update::ArgumentState;
use crate::vhost::authors::Authorship;
use warren_model::command::{Binding, ParameterKey, TopicPermission};
use warren_model::{Command, CommandOutcome, Definition, FeatureLevel, QueueId, Refusal};

/// The effect that importing a definition would have on the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImportEffect {
    /// A new object is created.
    Create,
    /// An existing object is updated.
    Update,
    /// The object already matches the definition.
    Unchanged,
}

/// The action that rolls back one definition.
enum Undo<'a> {
    Command(Command),
    /// Removes a binding. Unlike an unbind, this keeps an auto-delete exchange that loses its last
    /// binding, because the exchange existed before the binding was added.
    Binding(&'a Binding),
    /// Restores the record of an author, and the state of the link.
    Author(&'a ParameterKey, Option<Authorship>, Option<LinkState>),
    /// Restores the current and the previous arguments of a queue or an exchange.
    Arguments(ArgumentState),
}

/// Returns the maximum number of queue ids that an import needs.
pub(crate) fn queue_count(definitions: &[Definition], level: FeatureLevel) -> usize {
    let queues = definitions
        .iter()
        .filter(|definition| needs_queue_id(definition, level));
    queues.count()
}

/// Returns whether a definition may create a queue or a history queue.
fn needs_queue_id(definition: &Definition, level: FeatureLevel) -> bool {
    if let Definition::Exchange(exchange) = definition {
        let matcher = crate::exchange::Matcher::new(&exchange.kind, Default::default(), "");
        return replay_rules::reserves_history_ids(level)
            && matches!(matcher, Some(Ok(matcher)) if matcher.retention().is_some());
    }
    matches!(definition, Definition::Queue(_))
}

impl Table {
    /// Applies all `definitions` or none. New queues get ids from position `first` in the log entry
    /// at `index`.
    pub(crate) fn import(
        &mut self,
        index: u64,
        first: u16,
        definitions: &[Definition],
        applied: &mut ApplyOutput,
    ) -> CommandOutcome {
        let initial_lens = (applied.changes.len(), applied.events.len());
        let shards = self.save_shards();
        let (mut undo, mut position) = (Vec::new(), first);
        for definition in definitions {
            let undo_step = self.prepare_undo(definition);
            let outcome = self
                .apply_definition(QueueId::new(index, position), definition, applied)
                .unwrap_or_else(CommandOutcome::Refused);
            let failure = match outcome {
                CommandOutcome::Done | CommandOutcome::Queue { .. } => None,
                CommandOutcome::Retry => Some(CommandOutcome::Retry),
                CommandOutcome::Refused(Refusal { code, text }) => Some(CommandOutcome::Refused(
                    Refusal::new(code, format!("{definition} would be refused: {text}")),
                )),
            };
            if let Some(failure) = failure {
                self.roll_back(undo);
                self.restore_shards(shards);
                applied.changes.truncate(initial_lens.0);
                applied.events.truncate(initial_lens.1);
                return failure;
            }
            undo.extend(undo_step);
            if needs_queue_id(definition, self.level()) {
                position = position.wrapping_add(1);
            }
        }
        CommandOutcome::Done
    }

    /// Applies one definition. If it creates a queue, `id` becomes the queue's id.
    fn apply_definition(
        &mut self,
        id: QueueId,
        definition: &Definition,
        applied: &mut ApplyOutput,
    ) -> Result<CommandOutcome, Refusal> {
        match definition {
            Definition::Vhost { name } => self.put_vhost(name, applied),
            Definition::VhostDetails { vhost, details } => {
                self.set_vhost_details(vhost, details, applied)
            }
            Definition::User(user) => self.put_user(user, applied),
            Definition::Permission(permission) => self.set_permission(permission, applied),
            Definition::TopicPermission(permission) => {
                self.set_topic_permission(permission, applied)
            }
            Definition::Exchange(declare) => self
                .declare_exchange(declare, applied)
                .map(|()| self.create_history(id, declare, applied)),
            Definition::Queue(declare) => return self.declare_queue(id, declare, applied),
            Definition::Arguments(update) => self.update_arguments(update, applied),
            Definition::Binding(binding) => self.bind(binding, applied),
            Definition::Policy(policy) => self.put_policy(policy, applied),
            Definition::GlobalParameter { name, value } => self.put_global(name, value, applied),
            Definition::Parameter { parameter, value } => {
                self.put_parameter(parameter, value, applied)
            }
            Definition::VhostLimit {
                vhost,
                limit,
                value,
            } => self.set_vhost_limit(vhost, *limit, *value, applied),
            Definition::UserLimit { user, limit, value } => {
                self.set_user_limit(user, *limit, *value, applied)
            }
            Definition::Author(imported) => {
                self.pause_replaced_link(&imported.key, applied);
                self.import_author(&imported.key, &imported.author, applied);
                Ok(())
            }
        }
        .map(|()| CommandOutcome::Done)
    }

    /// Returns the step that would undo `definition`, which must not have been applied yet. Returns
    /// `None` if it needs no undo because the object already exists or the definition will be
    /// refused.
    fn prepare_undo<'a>(&self, definition: &'a Definition) -> Option<Undo<'a>> {
        let command = match definition {
            Definition::Vhost { name } => match self.find_vhost(name) {
                Some(_) => return None,
                None => Command::DeleteVhost { name: name.clone() },
            },
            Definition::VhostDetails { vhost, .. } => Command::SetVhostDetails {
                vhost: vhost.clone(),
                details: self.vhost_details(vhost)?.clone(),
            },
            Definition::User(user) => match self.user(&user.name) {
                Some(before) => Command::PutUser(before.clone()),
                None => Command::DeleteUser {
                    name: user.name.clone(),
                },
            },
            Definition::Permission(new) => match self.permission(&new.user, &new.vhost) {
                Some(before) => Command::SetPermission(before.clone()),
                None => Command::ClearPermission {
                    user: new.user.clone(),
                    vhost: new.vhost.clone(),
                },
            },
            Definition::TopicPermission(new) => {
                let TopicPermission {
                    user,
                    vhost,
                    exchange,
                    ..
                } = new;
                match self.topic_permission(user, vhost, exchange) {
                    Some(before) => Command::SetTopicPermission(before.clone()),
                    None => Command::ClearTopicPermissions {
                        user: user.clone(),
                        vhost: vhost.clone(),
                        exchange: Some(exchange.clone()),
                    },
                }
            }
            Definition::Exchange(new) => match self.exchange(&new.vhost, &new.name) {
                Some(_) => return None,
                None => Command::DeleteExchange {
                    vhost: new.vhost.clone(),
                    name: new.name.clone(),
                    if_unused: false,
                },
            },
            Definition::Queue(new) => match self.queue(&new.vhost, &new.name) {
                Some(_) => return None,
                None => Command::DeleteQueue {
                    vhost: new.vhost.clone(),
                    name: new.name.clone(),
                    only: None,
                    session: new.session,
                },
            },
            Definition::Arguments(update) => {
                return self.argument_state(update).ok().map(Undo::Arguments);
            }
            Definition::Binding(new) => match self.check_bind(new) {
                CheckResult::New => return Some(Undo::Binding(new)),
                CheckResult::Equivalent(_) | CheckResult::Refused(_) => return None,
            },
            Definition::Policy(new) => match self.policy(&new.vhost, new.operator, &new.name) {
                Some(before) => Command::PutPolicy(before.clone()),
                None => Command::DeletePolicy {
                    vhost: new.vhost.clone(),
                    operator: new.operator,
                    name: new.name.clone(),
                },
            },
            Definition::GlobalParameter { name, .. } => match self.globals.get(name) {
                Some(before) => Command::PutGlobalParameter {
                    name: name.clone(),
                    value: before.clone(),
                },
                None => Command::DeleteGlobalParameter { name: name.clone() },
            },
            Definition::Parameter { parameter, .. } => match self.parameter(parameter) {
                Some(before) => Command::PutParameter {
                    parameter: parameter.clone(),
                    value: before.to_owned(),
                },
                None => Command::DeleteParameter(parameter.clone()),
            },
            Definition::VhostLimit { vhost, limit, .. } => Command::SetVhostLimit {
                vhost: vhost.clone(),
                limit: *limit,
                value: self
                    .vhost_limits(vhost)
                    .and_then(|limits| limits.get(limit).copied()),
            },
            Definition::UserLimit { user, limit, .. } => Command::SetUserLimit {
                user: user.clone(),
                limit: *limit,
                value: self
                    .user_limits(user)
                    .and_then(|limits| limits.get(limit).copied()),
            },
            Definition::Author(imported) => {
                let before = self.links.author(&imported.key).cloned();
                let link = self.links.state(&imported.key).copied();
                return Some(Undo::Author(&imported.key, before, link));
            }
        };
        Some(Undo::Command(command))
    }

    /// Returns the definition that importing `definition` would overwrite.
    pub(crate) fn replaced_definition(&self, definition: &Definition) -> Option<Definition> {
        match self.prepare_undo(definition)? {
            Undo::Command(command) => command.try_into().ok(),
            Undo::Binding(_) | Undo::Author(..) | Undo::Arguments(_) => None,
        }
    }

    fn roll_back(&mut self, undo: Vec<Undo<'_>>) {
        let discarded = &mut ApplyOutput::default();
        // The new records are never stored, so none of them may be left to the sweep.
        let step = self.hidden.replace_step(None);
        for undo_step in undo.into_iter().rev() {
            match undo_step {
                Undo::Command(command) => {
                    // Undo commands create no queues, so the id is unused. They cannot be refused,
                    // because they restore the immediately preceding state.
                    let outcome = self.apply_one(QueueId::default(), &command, discarded);
                    debug_assert!(
                        !matches!(outcome, CommandOutcome::Refused(_)),
                        "{outcome:?}"
                    );
                }
                Undo::Author(key, author, link) => {
                    self.set_author(key, author, discarded);
                    if link.is_some() {
                        self.set_link_state(key, link, discarded);
                    }
                }
                Undo::Arguments(state) => self.set_argument_state(state, discarded),
                Undo::Binding(binding) => {
                    if let Ok(Some(number)) = self.find_binding(binding) {
                        self.drop_binding(number, &mut Vec::new(), discarded);
                    }
                }
            }
            discarded.changes.clear();
            discarded.events.clear();
        }
        self.hidden.replace_step(step);
    }

    /// Returns the error that describes how an existing exchange or queue conflicts with
    /// `definition`. Returns `None` if the object is equivalent or does not exist.
    pub fn find_conflict(&self, definition: &Definition) -> Option<Refusal> {
        let check = if let Definition::Exchange(new) = definition {
            self.exchange(&new.vhost, &new.name)?;
            self.check_exchange(new)
        } else if let Definition::Queue(new) = definition {
            self.queue(&new.vhost, &new.name)?;
            self.check_queue(new)
        } else {
            return None;
        };
        match check {
            CheckResult::Refused(refusal) => Some(refusal),
            CheckResult::New | CheckResult::Equivalent(_) => None,
        }
    }

    /// Predicts the effect of importing `definition`, assuming that it is not refused.
    pub fn import_effect(&self, definition: &Definition) -> ImportEffect {
        let put = |before: Option<bool>| match before {
            None => ImportEffect::Create,
            Some(false) => ImportEffect::Update,
            Some(true) => ImportEffect::Unchanged,
        };
        let declared = |check: CheckResult| match check {
            CheckResult::Equivalent(_) => ImportEffect::Unchanged,
            CheckResult::New | CheckResult::Refused(_) => ImportEffect::Create,
        };
        match definition {
            Definition::Vhost { name } => put(self.find_vhost(name).map(|_| true)),
            Definition::VhostDetails { vhost, details } => {
                let same = self.vhost_details(vhost).is_some_and(|d| d == details);
                put(Some(same))
            }
            Definition::User(user) => put(self.user(&user.name).map(|before| before == user)),
            Definition::Permission(new) => put(self
                .permission(&new.user, &new.vhost)
                .map(|before| before == new)),
            Definition::TopicPermission(new) => put(self
                .topic_permission(&new.user, &new.vhost, &new.exchange)
                .map(|before| before == new)),
            Definition::Exchange(declare) => declared(self.check_exchange(declare)),
            Definition::Queue(declare) => declared(self.check_queue(declare)),
            Definition::Arguments(update) => put(Some(self.has_updated_arguments(update))),
            Definition::Binding(binding) => declared(self.check_bind(binding)),
            Definition::Policy(new) => put(self
                .policy(&new.vhost, new.operator, &new.name)
                .map(|before| before == new)),
            Definition::GlobalParameter { name, value } => {
                put(self.globals.get(name).map(|before| before == value))
            }
            Definition::Parameter { parameter, value } => {
                put(self.parameter(parameter).map(|before| before == value))
            }
            Definition::VhostLimit {
                vhost,
                limit,
                value,
            } => {
                let before = self
                    .vhost_limits(vhost)
                    .and_then(|limits| limits.get(limit));
                limit_effect(before.copied(), *value)
            }
            Definition::UserLimit { user, limit, value } => {
                let before = self.user_limits(user).and_then(|limits| limits.get(limit));
                limit_effect(before.copied(), *value)
            }
            Definition::Author(imported) => put(self
                .parameter_author(&imported.key)
                .map(|before| *before == imported.author)),
        }
    }
}

fn limit_effect(before: Option<i64>, value: Option<i64>) -> ImportEffect {
    match before {
        _ if before == value => ImportEffect::Unchanged,
        None => ImportEffect::Create,
        Some(_) => ImportEffect::Update,
    }
}
