//! The handling of a node whose data is older than it was, since somebody has put a copy of it
//! back. `warren_consensus::Editions` finds that out, and the node takes part in nothing.
//!
//! Its data is set aside, and it is given everything anew, once all groups go on without it: until
//! then the copy may be the best one that is left. Of two nodes, none ever goes on without the
//! other. But the other one has everything that was ever confirmed, so there the node takes part
//! with what it has.

use crate::node::inquiry::{Inquiry, Observed};
use crate::node::{Node, store_incarnation};
use crate::shards::Placement;
use crate::shards::quorum_critical::Spared;
use futures::future::join_all;
use std::sync::Weak;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_consensus::Standing;
use warren_model::Incarnation;

const LOOK_AFTER: Duration = Duration::from_millis(250);
const ANSWERS_DEADLINE: Duration = Duration::from_secs(2);
/// For so long the others must have needed this node: an election takes less.
const NEEDED_FOR: Duration = Duration::from_secs(5);

/// The action required of the program that runs a node with older data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Remedy {
    /// The others have everything: set the data aside, and start without any.
    SetAside,
    /// Start again with the same data.
    StartAgain,
}

/// Waits until a node's data turns out to be older than it was, and then until something can be
/// done about it.
pub(crate) async fn tend(node: Weak<Node>, mut standings: watch::Receiver<Standing>) {
    // The node may end before that.
    let older = standings.wait_for(|standing| matches!(standing, Standing::Older { .. }));
    let Ok(Standing::Older { late }) = older.await.map(|standing| *standing) else {
        return;
    };
    let Some(node) = node.upgrade() else { return };
    let prescribe = |remedy| {
        node.placer.remedy.get_or_init(|| remedy);
    };
    if late {
        tracing::error!("the others know of later data of this node than it has: it starts again");
        if let Err(error) = node.metadata().take_back_editions().await {
            tracing::error!(%error, "that cannot be written down");
        }
        return prescribe(Remedy::StartAgain);
    }
    tracing::error!(
        "this node's data is older than it was, as if a copy of it had been put back: it takes part in nothing, and is given everything anew once the others have all of it"
    );
    let mut needed_since = None;
    while !node.is_stopping() {
        match node.placement().need_of_older_data().await {
            Need::None => return prescribe(Remedy::SetAside),
            Need::Lasting => {
                let since = *needed_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= NEEDED_FOR && node.placement().accept_loss().await {
                    return prescribe(Remedy::StartAgain);
                }
            }
            Need::Passing => needed_since = None,
        }
        tokio::time::sleep(LOOK_AFTER).await;
    }
}

/// Whether other nodes need what this one has.
enum Need {
    /// No group does.
    None,
    /// They may not once more of them are there, or have caught up.
    Passing,
    /// They will for ever: there are two of them at most, with this one.
    Lasting,
}

impl Placement<'_> {
    async fn need_of_older_data(self) -> Need {
        let until = Instant::now() + ANSWERS_DEADLINE;
        let inquiry = &Inquiry::Without {
            node: self.node.id().0,
        };
        // Every linked node is asked: this node's table is as old as the rest.
        let answers = self.node.linked().into_iter().map(|node| async move {
            let spared: Option<Spared> = self.node.ask(node, inquiry, until).await;
            Some((node, spared?))
        });
        let observed = Observed {
            answers: join_all(answers).await.into_iter().flatten().collect(),
            silent: Vec::new(),
        };
        self.need_by(&observed)
    }

    fn need_by(self, observed: &Observed<Spared>) -> Need {
        let said = || observed.answers.iter().map(|(_, spared)| spared);
        if said().any(|spared| spared.routes) && self.in_need(observed).is_empty() {
            Need::None
        } else if said().next().is_some() && said().all(|spared| matches!(spared.voters, 1 | 2)) {
            Need::Lasting
        } else {
            Need::Passing
        }
    }

    /// Has this node take part with what it has from its next start on. False if that cannot be
    /// written down.
    async fn accept_loss(self) -> bool {
        tracing::error!(
            "the others cannot do without this node, and have all that was confirmed: it takes part again with the older data"
        );
        let accepted = async {
            let lost = self.node.metadata().accept_loss().await?;
            // Later than any that there was.
            let last = self.node.incarnation().max(lost.unwrap_or(Incarnation(0)));
            store_incarnation(self.node.storage(), last)
        };
        let accepted = accepted.await;
        if let Err(error) = &accepted {
            tracing::error!(%error, "that cannot be written down");
        }
        accepted.is_ok()
    }
}
