//! Test fixture: a table with its routing history, and a store for the history's blocks.

use bytes::Bytes;
use std::collections::BTreeMap;
use warren_model::change::{Attribution, Origin};
use warren_model::command::QueueLocation;
use warren_model::{Command, CommandOutcome, Refusal, ShardId};
use warren_routing::changes::{
    ChangeFilter, ChangeLog, ChangeReader, EntryChanges, LogLimits, NetDifference, RangeEnd,
    UndoPlan,
};
use warren_routing::{ApplyOutput, Table};

#[derive(Clone)]
pub struct RecordedTable {
    pub table: Table,
    pub log: ChangeLog,
    pub store: BTreeMap<u64, Bytes>,
    /// The origin of the next commands. Their time is 1,000 times their log index.
    pub origin: Origin,
    limits: LogLimits,
}

impl RecordedTable {
    pub fn new(table: Table, limits: LogLimits) -> Self {
        let origin = Origin {
            user: "ann".into(),
            peer: "host:1".into(),
            via: "amqp".into(),
            cause: None,
        };
        Self {
            table,
            log: ChangeLog::new(limits),
            store: BTreeMap::new(),
            origin,
            limits,
        }
    }

    /// Applies the commands as one entry.
    pub fn run(&mut self, commands: &[Command]) -> Vec<CommandOutcome> {
        let (index, mut applied) = (self.table.index() + 1, ApplyOutput::default());
        let outcomes = self.table.apply(index, commands, &mut applied);
        let by = Attribution {
            origin: self.origin.clone(),
            time_ms: index * 1000,
        };
        let (limits, by) = (self.log.limits(), vec![Some(by); commands.len()]);
        self.log.append(&EntryChanges::new(
            limits,
            &self.table,
            commands,
            &by,
            &applied,
        ));
        outcomes
    }

    pub fn flush(&mut self) {
        for (first, len) in self.log.take_trimmed() {
            assert!(self.store.remove(&first).unwrap().len() <= len);
        }
        self.store.extend(self.log.take_writes());
    }

    pub fn restart(&mut self) {
        self.flush();
        self.table = Table::restore(self.table.records(), self.table.index()).unwrap();
        self.log = ChangeLog::new(self.limits);
        for (first, block) in &self.store {
            self.log.restore(*first, block).unwrap();
        }
    }

    pub fn read<T>(&self, query: impl FnOnce(&mut ChangeReader<'_>) -> T) -> T {
        let load = |first| Ok(self.store.get(&first).cloned());
        query(&mut ChangeReader::new(self.log.view(), &load))
    }

    pub fn difference_since(&self, id: u64) -> NetDifference {
        let filter = ChangeFilter {
            since: Some(RangeEnd::Id(id)),
            ..ChangeFilter::default()
        };
        self.read(|reader| reader.difference(&filter)).unwrap()
    }

    pub fn plan(&self, id: u64) -> Result<UndoPlan, Refusal> {
        let location = Some(QueueLocation::Shard(ShardId(1)));
        let planned = self.read(|reader| {
            let departures = reader.departures_since(id)?;
            reader.find_map(id..id + 1, |_, change| {
                Some(self.table.plan_undo(id, &change, &departures, |_| location))
            })
        });
        planned.unwrap().unwrap()
    }

    /// Undoes a change, and asserts that an undo that could be planned also succeeds.
    pub fn undo(&mut self, id: u64) -> Result<(), String> {
        let undo = self.plan(id).map_err(|refusal| refusal.text)?.undo;
        assert_eq!(
            self.run(&[Command::Undo(undo.into())]),
            [CommandOutcome::Done]
        );
        Ok(())
    }
}
