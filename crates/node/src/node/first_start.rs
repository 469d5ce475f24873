//! The node's persistent identity and incarnation, and the commands that create a new cluster's
//! first user and virtual host.

use super::NodeError;
use rand::Rng;
use rand::rngs::StdRng;
use warren_consensus::DataGenerations;
use warren_model::command::{PasswordHashing, Permission, User};
use warren_model::{Command, Incarnation, NodeId, mutant};
use warren_node_core::config::FirstUser;
use warren_node_core::local::store_incarnation;
use warren_passwords::{UNCHOSEN_SALT, generate_salt, hash_password};
use warren_routing::Table;
use warren_storage::{Space, StorageError, StorageLocation, Write};

/// Loads the node's id, generating it on the first start, and persists a new incarnation for this
/// start. Fails if the Raft logs prove that the id was lost.
pub(super) fn load_identity(
    generations: &DataGenerations,
    random: &mut StdRng,
) -> Result<(NodeId, Incarnation), NodeError> {
    let storage = generations.storage();
    let (state, mut logged) = (storage.state(), generations.logged_incarnation()?);
    let number = |key: &'static str| -> Result<Option<u64>, NodeError> {
        match state.get(Space::Node, key.as_bytes())? {
            None => Ok(None),
            Some(bytes) => bytes
                .as_ref()
                .try_into()
                .map(|b| Some(u64::from_be_bytes(b)))
                .map_err(|_| NodeError::Identity { key }),
        }
    };
    if mutant!(StoredStateTrusted) {
        logged = None;
    }
    let id = match number("identity")? {
        Some(id) => NodeId(id),
        // The id is synced before anything is logged. A new one must not inherit the old one's
        // votes.
        None if logged.is_some() => {
            return Err(NodeError::Storage(StorageError::Corrupt {
                detail: "the node's identity is missing, although its Raft logs have entries"
                    .into(),
                location: StorageLocation::State { space: Space::Node },
            }));
        }
        None => {
            let id = random.next_u64().max(1);
            state.write(
                Space::Node,
                vec![Write::Put(
                    "identity".into(),
                    id.to_be_bytes().to_vec().into(),
                )],
            )?;
            NodeId(id)
        }
    };
    let stored = Incarnation(number("incarnation")?.unwrap_or(0));
    // Peers would take the proposals and publishes of a reused incarnation for duplicates.
    let logged = logged.filter(|logged| *logged > stored);
    if logged.is_some() {
        tracing::warn!(
            "state store is older than the Raft logs; replaying them if they are complete"
        );
    }
    let incarnation = Incarnation(logged.unwrap_or(stored).0 + 1);
    store_incarnation(&*storage, incarnation)?;
    Ok((id, incarnation))
}

/// Returns the commands that replace the virtual host `/`, which every new routing table has, and
/// that place the event exchange. The `default_limits` apply to these virtual hosts too.
pub(super) fn first_vhost_commands(
    vhost: &str,
    event_vhost: Option<&str>,
    default_limits: Option<&str>,
) -> Vec<Command> {
    let event_vhost = event_vhost.unwrap_or(vhost);
    let names = [vhost, event_vhost];
    let mut commands = Vec::from_iter(default_limits.map(|value| Command::PutGlobalParameter {
        name: warren_model::global_parameter::DEFAULT_VHOST_LIMITS.to_owned(),
        value: value.to_owned(),
    }));
    let put = |name: &str| Command::PutVhost { name: name.into() };
    commands.extend(names.into_iter().filter(|name| *name != "/").map(put));
    let has_root = names.contains(&"/");
    if !has_root || default_limits.is_some() {
        commands.push(Command::DeleteVhost { name: "/".into() });
        // Only a new virtual host gets the default limits.
        commands.extend(has_root.then(|| put("/")));
    }
    if event_vhost != "/" {
        commands.push(Table::event_vhost_command(event_vhost));
    }
    commands
}

pub(super) fn first_user_commands(
    user: &FirstUser,
    vhost: &str,
    hashing: PasswordHashing,
    random: &mut StdRng,
) -> Vec<Command> {
    // The user `guest` needs no mark, because `loopback_users` restricts it by name.
    let salt = match user.password.is_none() && user.name != FirstUser::GUEST {
        true => UNCHOSEN_SALT,
        false => generate_salt(hashing, random),
    };
    let password = user.password.as_deref().unwrap_or(FirstUser::GUEST);
    let password_hash = hash_password(hashing, salt, password.as_bytes());
    vec![
        Command::PutUser(User {
            name: user.name.clone(),
            password_hash,
            hashing,
            tags: user.tags.clone(),
        }),
        Command::SetPermission(Permission {
            user: user.name.clone(),
            vhost: vhost.to_owned(),
            configure: user.configure.clone(),
            write: user.write.clone(),
            read: user.read.clone(),
        }),
    ]
}

#[cfg(test)]
mod tests {
    use crate::Node;
    use crate::testing::{self, TEST_TIMEOUT};
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::time::{sleep, timeout};
    use warren_consensus::has_stored_cluster;
    use warren_model::command::PasswordHashing;
    use warren_storage::Storage;
    use warren_storage::memory::Disk;
    use warren_transport::TokioNetwork;

    async fn start(disk: &Disk, seed: u64) -> Arc<Node> {
        let mut config = testing::config();
        // With a seed, storage work takes simulated time, so the test controls where a start ends.
        config.seed = Some(seed);
        config.settings.password_hashing = PasswordHashing::Argon2id;
        let (storage, network) = (Arc::new(disk.open()), Arc::new(TokioNetwork::default()));
        let node = Node::start(config, storage, network, crate::Runtimes::current(1));
        node.await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn first_user_is_created_after_an_interrupted_first_start() {
        let has_cluster = |node: &Node| node.metadata().table().read().cluster().is_some();
        for millis in 0.. {
            let disk = Disk::new();
            let first = start(&disk, 1).await;
            sleep(Duration::from_millis(millis)).await;
            let was_complete = has_cluster(&first);
            first.shutdown().await;

            let second = start(&disk, 2).await;
            let bootstrap = async {
                while !has_cluster(&second) {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            timeout(TEST_TIMEOUT, bootstrap).await.unwrap();
            second.shutdown().await;
            assert!(has_stored_cluster(&*disk.open().state()).unwrap());
            let table = second.metadata().table().read();
            assert!(
                table.permission("guest", "/").is_some(),
                "no user after a stop at {millis} ms"
            );
            if was_complete {
                break;
            }
        }
    }
}
