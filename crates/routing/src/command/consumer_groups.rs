//! The single active consumer groups of streams. They are part of the table, so a group keeps its
//! order and its active member when a stream's leader fails, and loses the members of a node in the
//! entry that marks that node silent or down.
//!
//! Invariants:
//! - Every group has members, and exactly one of them has the turn.
//! - A member loses the turn only by its own request, or after its node's lease has ended. Two
//!   members therefore never consume at the same time.
//!
//! Cost: a change rewrites its group's record. Marking a node down visits every group.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::table::Table;
use warren_model::consumer_group::{GroupAction, GroupChange, GroupMember};
use warren_model::{NodeId, QueueId, Refusal};

/// Maximum members of one group.
const MEMBERS_MAX: usize = 1000;

/// The consumers of a stream that share a name. One of them at a time receives messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerGroup {
    /// The stream.
    pub stream: QueueId,
    /// The group's name.
    pub name: String,
    /// The stream's position in its super stream, if it is consumed as a partition.
    pub partition: Option<u32>,
    /// The members, in the order in which they joined.
    pub members: Vec<GroupMember>,
    /// The member that has the turn. It is always set in a group of the table.
    pub active: Option<GroupMember>,
}

impl ConsumerGroup {
    /// Returns the member that should have the turn: the oldest, or for a partition, the one that
    /// spreads the partitions evenly. If another member has the turn, it must step down.
    pub fn preferred(&self) -> Option<GroupMember> {
        let index = (self.partition.unwrap_or(0) as usize).checked_rem(self.members.len())?;
        Some(self.members[index])
    }

    fn remove_members(&mut self, is_gone: impl Fn(&GroupMember) -> bool) {
        self.members.retain(|member| !is_gone(member));
        self.active.take_if(|active| is_gone(active));
    }
}

impl Table {
    /// Returns all consumer groups, ordered by stream id and name.
    pub fn consumer_groups(&self) -> impl Iterator<Item = &ConsumerGroup> {
        self.consumer_groups.values()
    }

    /// Looks up a consumer group.
    pub fn consumer_group(&self, stream: QueueId, name: &str) -> Option<&ConsumerGroup> {
        self.consumer_groups.get(&(stream, name.to_owned()))
    }

    pub(crate) fn change_consumer_group(
        &mut self,
        change: &GroupChange,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let existing = self.consumer_group(change.stream, &change.name).cloned();
        let group = match (change.action, existing) {
            (GroupAction::Join { partition }, existing) => {
                self.join(change, partition, existing)?
            }
            (GroupAction::StepDown | GroupAction::Leave, None) => return Ok(()),
            (GroupAction::StepDown, Some(mut group)) => {
                group.active.take_if(|active| *active == change.member);
                group
            }
            (GroupAction::Leave, Some(mut group)) => {
                group.remove_members(|member| *member == change.member);
                group
            }
        };
        self.write_consumer_group(group, applied);
        Ok(())
    }

    fn join(
        &self,
        change: &GroupChange,
        partition: Option<u32>,
        existing: Option<ConsumerGroup>,
    ) -> Result<ConsumerGroup, Refusal> {
        let (name, session) = (&change.name, change.member.session);
        if self.find_queue_id(change.stream).is_none() {
            return Err(Refusal::not_found(format!(
                "the stream of consumer group '{name}' was deleted"
            )));
        }
        let mut group = existing.unwrap_or_else(|| ConsumerGroup {
            stream: change.stream,
            name: name.clone(),
            partition,
            members: Vec::new(),
            active: None,
        });
        let problem = if group.members.contains(&change.member) {
            return Ok(group);
        } else if !self.is_up(session.node, session.incarnation) {
            "the consumer's node is down".to_owned()
        } else if group.partition != partition {
            "its members consume the stream as another partition".to_owned()
        } else if group.members.len() >= MEMBERS_MAX {
            format!("it has {MEMBERS_MAX} members")
        } else {
            group.members.push(change.member);
            return Ok(group);
        };
        Err(Refusal::precondition_failed(format!(
            "cannot join consumer group '{name}': {problem}"
        )))
    }

    /// Removes the members whose connections are on a node.
    pub(crate) fn remove_group_members_on(&mut self, node: NodeId, applied: &mut ApplyOutput) {
        let is_gone = |member: &GroupMember| member.session.node == node;
        let affected = self.consumer_groups();
        let affected = affected.filter(|group| group.members.iter().any(is_gone));
        for mut group in affected.cloned().collect::<Vec<_>>() {
            group.remove_members(is_gone);
            self.write_consumer_group(group, applied);
        }
    }

    /// Deletes the groups of a stream.
    pub(crate) fn erase_consumer_groups(&mut self, stream: QueueId, applied: &mut ApplyOutput) {
        let groups = self.consumer_groups.range((stream, String::new())..);
        let groups = groups.map(|(_, group)| group);
        let groups = groups.take_while(|group| group.stream == stream);
        for mut group in groups.cloned().collect::<Vec<_>>() {
            group.remove_members(|_| true);
            self.write_consumer_group(group, applied);
        }
    }

    /// Passes a vacant turn on and stores the group, or deletes it if it has no members.
    fn write_consumer_group(&mut self, mut group: ConsumerGroup, applied: &mut ApplyOutput) {
        group.active = group.active.or(group.preferred());
        let id = (group.stream, group.name.clone());
        if self.consumer_groups.get(&id) == Some(&group) {
            return;
        }
        let key = record::consumer_group_key(&group);
        let old = self.consumer_groups.remove(&id);
        let old = old.as_ref().map(record::consumer_group_value);
        let Some(active) = group.active else {
            self.update_record(applied, key, old, None);
            return;
        };
        let value = record::consumer_group_value(&group);
        self.update_record(applied, key, old, Some(value));
        self.consumer_groups.insert(id, group);
        applied.events.push(TableEvent::ConsumerGroupChanged {
            active: active.session,
        });
    }

    pub(crate) fn load_consumer_group(&mut self, group: ConsumerGroup) -> Result<(), &'static str> {
        self.find_queue_id(group.stream)
            .ok_or("its stream is missing")?;
        let id = (group.stream, group.name.clone());
        let duplicate = self.consumer_groups.insert(id, group);
        duplicate.map_or(Ok(()), |_| Err("it is a duplicate"))
    }

    pub(crate) fn consumer_group_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.consumer_groups().map(|group| {
            (
                record::consumer_group_key(group),
                record::consumer_group_value(group),
            )
        })
    }
}
