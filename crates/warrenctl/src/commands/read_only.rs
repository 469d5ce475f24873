//! Decides which commands `--watch` may repeat. The matches are exhaustive, so a new command does
//! not compile until it is classified.

use super::clients::{channel, connection, consumer};
use super::cluster::{log, node, ring};
use super::links::{federation, shovel};
use super::topology::{binding, exchange, limit, parameter, policy, queue, stream, vhost};
use super::users::{auth, permission, topic_permission, user};
use super::{cluster, message, migrate, routing};
use crate::cli::Noun;

/// Returns whether a command only reports on the cluster. One that writes a file or contacts no
/// node does not count.
pub(super) fn is_read_only(noun: &Noun) -> bool {
    match noun {
        Noun::Doctor(_) | Noun::Top(_) | Noun::Check(_) => true,
        Noun::Trace(_)
        | Noun::Definitions(_)
        | Noun::Backup(_)
        | Noun::Password(_)
        | Noun::Cert(_)
        | Noun::Config(_)
        | Noun::Manual(_)
        | Noun::Completions(_) => false,
        Noun::Alias(command) => command.is_read_only(),
        Noun::Cluster(verb) => {
            use cluster::Verb::*;
            match verb {
                Status | Health | AwaitReady(_) => true,
                New(_) | PrepareJoin(_) | Join(_) | Drain(_) | Revive(_) | Forget(_)
                | PrepareStop(_) => false,
            }
        }
        Noun::Ring(verb) => {
            use ring::Verb::*;
            match verb {
                Show | Plan => true,
                Rebalance(_)
                | Pin { .. }
                | Unpin { .. }
                | Recover(_)
                | Retire { .. }
                | Set { .. } => false,
            }
        }
        Noun::Node(verb) => {
            use node::Verb::*;
            match verb {
                List | Show(_) => true,
            }
        }
        Noun::Log(verb) => {
            use log::Verb::*;
            match verb {
                Tail(_) => true,
                Level(options) => !options.sets_level(),
            }
        }
        Noun::Routing(verb) => {
            use routing::Verb::*;
            match verb {
                Digest(_) | Diff(_) | Explain(_) | Test(_) | History(_) | Record(_) => true,
                Undo(_) => false,
            }
        }
        Noun::Exchange(verb) => {
            use exchange::Verb::*;
            match verb {
                List(_) | Show(_) => true,
                Declare(_) | Update(_) | Delete(_) | Watch(_) => false,
            }
        }
        Noun::Queue(verb) => {
            use queue::Verb::*;
            match verb {
                List(_) | Show(_) | QuorumStatus(_) | Groups(_) | Unacked(_) | AwaitSettled(_) => {
                    true
                }
                Declare(_) | Update(_) | Delete(_) | TransferLeader(_) | Grow(_) | Shrink(_)
                | Purge(_) | Pause(_) | Resume(_) => false,
                Parked(options) => !options.has_action(),
                Delayed(options) => !options.has_action(),
            }
        }
        Noun::Stream(verb) => {
            use stream::Verb::*;
            match verb {
                List(_) | Show(_) | Peek(_) | Lag(_) | Offsets(_) | Publishers(_)
                | Consumers(_) => true,
                // It has `--follow` instead, and handles the signal that would end `--watch`.
                Tail(_) => false,
                Declare(_) | Delete(_) | SetOffset(_) | DeleteOffset(_) | Truncate(_) => false,
            }
        }
        Noun::SuperStream(verb) => {
            use stream::SuperVerb::*;
            match verb {
                List(_) => true,
                Declare(_) | Delete(_) => false,
            }
        }
        Noun::Binding(verb) => {
            use binding::Verb::*;
            match verb {
                List(_) => true,
                Declare(_) | Delete(_) => false,
            }
        }
        Noun::Vhost(verb) => {
            use vhost::Verb::*;
            match verb {
                List | Show(_) => true,
                Declare(_) | Delete(_) => false,
            }
        }
        Noun::Policy(verb) | Noun::OperatorPolicy(verb) => {
            use policy::Verb::*;
            match verb {
                List(_) | Show(_) => true,
                Declare(_) | Delete(_) => false,
            }
        }
        Noun::Limit(verb) => {
            use limit::Verb::*;
            match verb {
                List(_) => true,
                Set(_) | Clear(_) => false,
            }
        }
        Noun::Parameter(verb) => {
            use parameter::Verb::*;
            match verb {
                List(_) | Show(_) => true,
                Set(_) | Clear(_) => false,
            }
        }
        Noun::User(verb) => {
            use user::Verb::*;
            match verb {
                List | Show(_) => true,
                Declare(_) | ChangePassword(_) | SetTags(_) | Delete(_) => false,
            }
        }
        Noun::Auth(verb) => {
            use auth::Verb::*;
            match verb {
                Explain(_) => true,
            }
        }
        Noun::Permission(verb) => {
            use permission::Verb::*;
            match verb {
                List(_) => true,
                Set(_) | Clear(_) => false,
            }
        }
        Noun::TopicPermission(verb) => {
            use topic_permission::Verb::*;
            match verb {
                List(_) => true,
                Set(_) | Clear(_) => false,
            }
        }
        Noun::Shovel(verb) => {
            use shovel::Verb::*;
            match verb {
                List(_) => true,
                Declare(_) | Delete(_) | Pause(_) | Resume(_) | Restart(_) => false,
            }
        }
        Noun::Federation(verb) => {
            use federation::Verb::*;
            match verb {
                List(_) | Upstreams(_) => true,
                Pause(_) | Resume(_) | Restart(_) => false,
            }
        }
        Noun::Connection(verb) => {
            use connection::Verb::*;
            match verb {
                List(_) | Show(_) | Links(_) => true,
                Close(_) | CloseAll(_) => false,
            }
        }
        Noun::Channel(verb) => {
            use channel::Verb::*;
            match verb {
                List(_) | Show(_) => true,
            }
        }
        Noun::Consumer(verb) => {
            use consumer::Verb::*;
            match verb {
                List(_) => true,
            }
        }
        Noun::Message(verb) => {
            use message::Verb::*;
            match verb {
                Peek(_) => true,
                Publish(_) | Consume(_) | Get(_) | Move(_) | Return(_) | Delete(_) | Import(_)
                | Purge(_) => false,
            }
        }
        Noun::Retained(verb) => {
            use message::retained::Verb::*;
            match verb {
                List(_) | Show { .. } => true,
                Delete { .. } => false,
            }
        }
        Noun::Migrate(verb) => {
            use migrate::Verb::*;
            match verb {
                Status { .. } => true,
                Start(_) | Drain(_) | Finish(_) | Unlink { .. } => false,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{self, Arguments};

    #[test]
    fn only_commands_that_change_nothing_are_read_only() -> Result<(), clap::Error> {
        for (line, expected) in [
            ("message peek q", true),
            ("check_running", true),
            ("queue parked q", true),
            ("log level", true),
            ("message get q", false),
            ("queue parked q --delete", false),
            ("queue parked q --return", false),
            ("queue parked q --move-to r", false),
            ("log level debug", false),
            ("purge_queue q", false),
        ] {
            let words = ["warrenctl"].into_iter().chain(line.split(' '));
            let arguments = Arguments::from_matches(&cli::command().try_get_matches_from(words)?)?;
            assert_eq!(is_read_only(&arguments.noun), expected, "{line}");
        }
        Ok(())
    }
}
