//! Topic permissions: the routing keys that a user may publish and bind with.

use super::Access;
use super::patterns::TopicForm;
use crate::auth::decisions::Verdict;
use crate::auth::principal::{Principal, Rights};
use warren_auth::Question;
use warren_model::Refusal;
use warren_model::command::Binding;
use warren_routing::Table;

impl Principal {
    /// Authorizes (403) a publish. It requires write on the exchange and topic write permission for
    /// each routing key.
    pub fn check_publish(
        &self,
        table: &Table,
        vhost: &str,
        exchange: &str,
        keys: &[&[u8]],
    ) -> Result<(), Refusal> {
        self.check(table, vhost, Access::Write, "exchange", exchange)?;
        let may = |key: &&[u8]| self.check_topic(table, vhost, Access::Write, exchange, key);
        // Check every key, so that an authorization backend gets all questions at once.
        let mut result = Ok(());
        for key in keys {
            result = result.and(may(key));
            if result.is_err() && !self.has_open_questions() {
                break;
            }
        }
        result
    }

    /// Authorizes (403) the use of a routing key with a topic exchange. Other exchange types accept
    /// any key.
    pub fn check_topic(
        &self,
        table: &Table,
        vhost: &str,
        access: Access,
        exchange: &str,
        key: &[u8],
    ) -> Result<(), Refusal> {
        let is_topic = || {
            table
                .exchange(vhost, exchange)
                .is_some_and(|x| x.kind == "topic")
        };
        self.check_topic_if(&is_topic, table, vhost, access, exchange, key)
    }

    /// Authorizes (403) the key of a binding to a topic exchange that is not in the table yet.
    pub fn check_new_topic_binding(&self, table: &Table, binding: &Binding) -> Result<(), Refusal> {
        let Binding {
            vhost, source, key, ..
        } = binding;
        self.check_topic_if(&|| true, table, vhost, Access::Read, source, key)
    }

    pub(super) fn check_topic_if(
        &self,
        is_topic: &dyn Fn() -> bool,
        table: &Table,
        vhost: &str,
        access: Access,
        exchange: &str,
        key: &[u8],
    ) -> Result<(), Refusal> {
        let (key_bytes, key) = (key, || String::from_utf8_lossy(key));
        let verdict = match &self.rights {
            Rights::Link(link) => {
                let mut authors = link.restricting(table);
                return authors.try_for_each(|a| {
                    a.check_topic_if(is_topic, table, vhost, access, exchange, key_bytes)
                });
            }
            Rights::Internal(patterns) => {
                let (user, writes) = (self.name(), access == Access::Write);
                let permission = table.topic_permission(user, vhost, exchange);
                let text = permission.map(|p| if writes { &p.write } else { &p.read });
                Verdict::from(text.filter(|_| is_topic()).is_none_or(|text| {
                    patterns.topic_matches(
                        exchange,
                        (writes, TopicForm::Key),
                        text,
                        [user, vhost],
                        &key(),
                    )
                }))
            }
            Rights::Scopes(scopes) if is_topic() => {
                scopes.allows_topic(vhost, access, exchange, &key()).into()
            }
            Rights::Remote(decisions) if decisions.restricts_topics() && is_topic() => decisions
                .verdict(Question::Topic {
                    vhost: vhost.to_owned(),
                    exchange: exchange.to_owned(),
                    key: key().into_owned(),
                    access,
                    client_id: self.client_id.as_deref().map(str::to_owned),
                }),
            Rights::Scopes(_) | Rights::Remote(_) => Verdict::Allowed,
        };
        self.require(verdict, || {
            format!(
                "topic '{}' in exchange '{exchange}' in vhost '{vhost}'",
                key()
            )
        })
    }
}
