//! The `x-federation-upstream` exchange type, which a federation link declares on its upstream. It
//! routes like fanout, except for messages that must not cross the link.

use super::fanout::Fanout;
use super::{BadProperties, ExchangeType, MatchContext, Scratch};
use crate::arguments::as_text;
use warren_amqp091::{OwnedTable, Table, Value};
use warren_model::Refusal;

/// The type name of these exchanges.
pub const FEDERATION_UPSTREAM: &str = "x-federation-upstream";
/// The header with one table for each link that a message has crossed, the latest first.
pub const RECEIVED_FROM: &str = "x-received-from";

/// Decides which messages may cross a federation link.
#[derive(Clone, Debug)]
pub struct HopFilter {
    /// The number of links that a message may cross.
    pub max_hops: i64,
    /// The site that receives the messages.
    pub downstream: Site,
}

impl HopFilter {
    /// Returns why a message with this [`RECEIVED_FROM`] header may not cross, or `None` if it may.
    #[must_use]
    pub fn refusal(&self, received_from: Option<&Value<'_>>) -> Option<&'static str> {
        let Some(Value::Array(hops)) = received_from else {
            return None;
        };
        if i64::try_from(hops.iter().count()).is_ok_and(|count| count >= self.max_hops) {
            return Some("the message has reached the hop limit");
        }
        let mut hops = hops.iter();
        hops.any(|hop| self.downstream.is_named_by(&hop))
            .then_some("the message has already been at the downstream")
    }
}

/// A virtual host of a cluster, as loop detection identifies it.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// The name that the cluster announces.
    pub cluster: Box<[u8]>,
    /// The id that distinguishes clusters with the same name. Empty if the broker announces none.
    pub cluster_id: Box<[u8]>,
    /// The virtual host.
    pub vhost: Box<[u8]>,
}

impl Site {
    /// Returns whether an entry of `x-received-from` or `x-bound-from` names this site. Ids are
    /// compared only if both are known.
    #[must_use]
    pub fn is_named_by(&self, entry: &Value<'_>) -> bool {
        let Value::Table(entry) = entry else {
            return false;
        };
        let text = |key| entry.get(key).and_then(|value| as_text(&value));
        let (name, id) = (text("cluster-name"), text("cluster-id"));
        let has_id = id == Some(&self.cluster_id[..]);
        (name == Some(&self.cluster[..]) || (has_id && name == Some(self.displayed_name())))
            && text("vhost") == Some(&self.vhost[..])
            && (self.cluster_id.is_empty() || id.is_none() || has_id)
    }

    /// Returns the name that the cluster's HTTP API shows. A cluster with the default name announces
    /// it with its id appended.
    fn displayed_name(&self) -> &[u8] {
        let name = self.cluster.strip_suffix(&self.cluster_id[..]);
        let name = name.filter(|_| !self.cluster_id.is_empty());
        name.and_then(|name| name.strip_suffix(b"-"))
            .unwrap_or(&self.cluster)
    }

    /// Adds the keys that name this site to an entry of `x-received-from`, which consumers read.
    pub fn describe_origin(&self, entry: &mut OwnedTable) {
        self.describe_as(self.displayed_name(), entry);
    }

    /// Adds the keys that name this site to an entry of `x-bound-from`, which RabbitMQ compares with
    /// the announced name.
    pub fn describe_binder(&self, entry: &mut OwnedTable) {
        self.describe_as(&self.cluster, entry);
    }

    fn describe_as(&self, name: &[u8], entry: &mut OwnedTable) {
        entry.put("cluster-name", name);
        entry.put("vhost", &self.vhost[..]);
        if !self.cluster_id.is_empty() {
            entry.put("cluster-id", &self.cluster_id[..]);
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct FederationUpstream(Box<HopFilter>);

impl FederationUpstream {
    fn refusal(
        &self,
        lookup: &MatchContext<'_, '_>,
    ) -> Result<Option<&'static str>, BadProperties> {
        let header = lookup.message.parsed()?.header(RECEIVED_FROM.as_bytes());
        Ok(self.0.refusal(header))
    }
}

impl ExchangeType for FederationUpstream {
    fn new(arguments: Table<'_>, _: &str) -> Result<Self, Refusal> {
        let invalid = |why| Refusal::precondition_failed(format!("Argument x-max-hops {why}"));
        let max_hops = arguments
            .get("x-max-hops")
            .ok_or_else(|| invalid("missing"))?;
        let Value::I64(max_hops) = max_hops else {
            return Err(invalid("must be of type long"));
        };
        let text = |key| arguments.get(key).and_then(|value| as_text(&value));
        Ok(Self(Box::new(HopFilter {
            max_hops,
            downstream: Site {
                cluster: text("x-downstream-name").unwrap_or_default().into(),
                cluster_id: text("x-downstream-id").unwrap_or_default().into(),
                vhost: text("x-downstream-vhost").unwrap_or_default().into(),
            },
        })))
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        scratch: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        match self.refusal(lookup)? {
            Some(_) => Ok(()),
            None => Fanout.route(lookup, scratch, hits),
        }
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        _: u32,
    ) -> Result<(bool, String), BadProperties> {
        let refusal = self.refusal(lookup)?;
        let reason = refusal.unwrap_or("the message may cross the federation link");
        Ok((refusal.is_none(), reason.to_owned()))
    }

    fn reads_message(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(cluster: &str, id: &str) -> Site {
        Site {
            cluster: cluster.as_bytes().into(),
            cluster_id: id.as_bytes().into(),
            vhost: b"/"[..].into(),
        }
    }

    #[test]
    fn origin_has_the_displayed_name_and_names_only_its_own_cluster() {
        let mut entry = OwnedTable::new();
        site("warren-01", "01").describe_origin(&mut entry);
        let bytes = entry.to_bytes();
        let table = Table::parse(&bytes).unwrap();
        let name = table.get("cluster-name").unwrap();
        assert_eq!(as_text(&name), Some(&b"warren"[..]));
        let is_named = |site: Site| site.is_named_by(&Value::Table(table));
        assert!(is_named(site("warren-01", "01")));
        assert!(!is_named(site("warren-02", "02")));
        assert!(!is_named(site("restored", "01")));
    }
}
