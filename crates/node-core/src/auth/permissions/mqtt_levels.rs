//! Applies topic permissions to the levels of an MQTT topic or filter, in which a dot is an ordinary
//! character. Otherwise the user `site` would own the topics of `site.north`, and the reverse.
//!
//! This check follows that of the routing key, which other protocols see, and only narrows it. An
//! authorization backend and a link's authors decide by the key alone.

use super::Access;
use super::patterns::TopicForm;
use crate::auth::principal::{Principal, Rights};
use warren_auth::level_key;
use warren_model::Refusal;
use warren_model::mqtt::topic;
use warren_routing::{Publish, Table};

impl Principal {
    /// Authorizes (403) the topic of a publish, if it is from MQTT.
    ///
    /// # Errors
    /// If the topic permission does not cover the topic's levels.
    pub fn check_published_levels(
        &self,
        table: &Table,
        publish: &Publish<'_>,
    ) -> Result<(), Refusal> {
        let (Some(stated), [key, ..]) = (publish.mqtt_topic, publish.routing_keys) else {
            return Ok(());
        };
        let name = match stated {
            [] => topic::filter_of_binding(key, &[]),
            _ => stated.into(),
        };
        let exchange = String::from_utf8_lossy(publish.exchange);
        self.check_levels(table, publish.vhost, Access::Write, &exchange, &name)
    }

    /// Authorizes (403) the levels of a topic or filter.
    pub fn check_levels(
        &self,
        table: &Table,
        vhost: &str,
        access: Access,
        exchange: &str,
        name: &[u8],
    ) -> Result<(), Refusal> {
        let name = String::from_utf8_lossy(name);
        let is_allowed = match &self.rights {
            Rights::Internal(patterns) => {
                let (user, writes) = (self.name(), access == Access::Write);
                let permission = table.topic_permission(user, vhost, exchange);
                let text = permission.map(|p| if writes { &p.write } else { &p.read });
                text.is_none_or(|text| {
                    let (key, form) = (level_key(&name, text), TopicForm::Levels);
                    patterns.topic_matches(exchange, (writes, form), text, [user, vhost], &key)
                })
            }
            Rights::Scopes(scopes) => scopes.allows_levels(vhost, access, exchange, &name),
            Rights::Remote(_) | Rights::Link(_) => true,
        };
        let is_topic = || {
            table
                .exchange(vhost, exchange)
                .is_some_and(|x| x.kind == "topic")
        };
        self.require((is_allowed || !is_topic()).into(), || {
            format!("MQTT topic '{name}' in exchange '{exchange}' in vhost '{vhost}'")
        })
    }
}
