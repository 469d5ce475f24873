//! Runtime parameters of virtual hosts: JSON values keyed by component and name.
//!
//! The table stores them for the management API and does not interpret them. They are deleted with
//! their virtual host. Global parameters are keyed by name alone and belong to no virtual host.

use crate::command::apply::ApplyOutput;
use crate::record;
use crate::table::Table;
use warren_model::Refusal;
use warren_model::command::ParameterKey;

impl Table {
    pub(crate) fn put_parameter(
        &mut self,
        parameter: &ParameterKey,
        value: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        self.vhost(&parameter.vhost)?;
        self.report_suspended_expiry(parameter, applied);
        let before = self.parameters.insert(parameter.clone(), value.to_owned());
        if before.as_deref() != Some(value) {
            let before = before.map(|before| record::global_value(&before));
            let after = Some(record::global_value(value));
            self.update_record(applied, record::parameter_key(parameter), before, after);
        }
        Ok(())
    }

    pub(crate) fn delete_parameter(
        &mut self,
        parameter: &ParameterKey,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        self.vhost(&parameter.vhost)?;
        let before = self.parameters.remove(parameter);
        self.report_suspended_expiry(parameter, applied);
        let before = before.map(|before| record::global_value(&before));
        self.update_record(applied, record::parameter_key(parameter), before, None);
        self.set_link_state(parameter, None, applied);
        self.erase_author(parameter, applied);
        Ok(())
    }

    /// Erases the parameters of a virtual host that is being deleted.
    pub(crate) fn erase_parameters(&mut self, vhost: &str, applied: &mut ApplyOutput) {
        let all: Vec<ParameterKey> = self.parameters(vhost).map(|(key, _)| key.clone()).collect();
        for parameter in all {
            self.set_link_state(&parameter, None, applied);
            if let Some(value) = self.parameters.remove(&parameter) {
                let key = record::parameter_key(&parameter);
                self.erase(applied, key, &record::global_value(&value));
            }
            self.erase_author(&parameter, applied);
        }
    }

    pub(crate) fn parameter_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let all = self.parameters.iter();
        all.map(|(parameter, value)| {
            let key = record::parameter_key(parameter);
            (key, record::global_value(value))
        })
    }

    /// Returns a virtual host's parameters and their JSON values, sorted by component and name.
    pub fn parameters(&self, vhost: &str) -> impl Iterator<Item = (&ParameterKey, &str)> {
        let first = ParameterKey {
            vhost: vhost.to_owned(),
            component: String::new(),
            name: String::new(),
        };
        let vhost = vhost.to_owned();
        self.parameters
            .range(first..)
            .take_while(move |(parameter, _)| parameter.vhost == vhost)
            .map(|(parameter, value)| (parameter, value.as_str()))
    }

    /// Returns a parameter's JSON value.
    pub fn parameter(&self, parameter: &ParameterKey) -> Option<&str> {
        self.parameters.get(parameter).map(String::as_str)
    }
}

/// Global parameters.
impl Table {
    pub(crate) fn put_global(
        &mut self,
        name: &str,
        value: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let event_vhost = self.event_vhost();
        let (key, new) = (record::global_key(name), record::global_value(value));
        let before = self.globals.insert(name.to_owned(), value.to_owned());
        self.forget_default_limits(name);
        if before.as_deref() != Some(value) {
            let before = before.as_deref().map(record::global_value);
            self.update_record(applied, key, before, Some(new));
        }
        self.move_event_exchange(event_vhost, applied)
    }

    pub(crate) fn delete_global(
        &mut self,
        name: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let event_vhost = self.event_vhost();
        let before = self.globals.remove(name);
        self.forget_default_limits(name);
        let before = before.as_deref().map(record::global_value);
        self.update_record(applied, record::global_key(name), before, None);
        self.move_event_exchange(event_vhost, applied)
    }

    pub(crate) fn global_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let all = self.globals.iter();
        all.map(|(name, value)| (record::global_key(name), record::global_value(value)))
    }

    /// Returns the JSON value of a global parameter.
    pub fn global_parameter(&self, name: &str) -> Option<&str> {
        self.globals.get(name).map(String::as_str)
    }

    /// Returns all global parameters and their JSON values, sorted by name.
    pub fn global_parameters(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.globals.iter();
        all.map(|(name, value)| (name.as_str(), value.as_str()))
    }
}
