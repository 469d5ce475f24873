//! The node's persistent identity and incarnation, and the commands that create a new cluster's
//! first user and virtual host.

use super::NodeError;
use crate::local::store_incarnation;
use rand::RngCore;
use rand::rngs::StdRng;
use warren_consensus::DataGenerations;
use warren_model::command::{PasswordHashing, Permission, User};
use warren_model::{Command, Incarnation, NodeId, mutant};
use warren_passwords::{generate_salt, hash_password};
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

/// Returns the commands that replace the virtual host `/`, which every new routing table has.
pub(super) fn first_vhost_commands(vhost: &str) -> Vec<Command> {
    if vhost == "/" {
        return Vec::new();
    }
    vec![
        Command::PutVhost { name: vhost.into() },
        Command::DeleteVhost { name: "/".into() },
    ]
}

pub(super) fn first_user_commands(
    name: &str,
    password: &str,
    vhost: &str,
    hashing: PasswordHashing,
    random: &mut StdRng,
) -> Vec<Command> {
    let salt = generate_salt(hashing, random);
    let password_hash = hash_password(hashing, salt, password.as_bytes());
    let all = || ".*".to_owned();
    vec![
        Command::PutUser(User {
            name: name.to_owned(),
            password_hash,
            hashing,
            tags: vec!["administrator".into()],
        }),
        Command::SetPermission(Permission {
            user: name.to_owned(),
            vhost: vhost.to_owned(),
            configure: all(),
            write: all(),
            read: all(),
        }),
    ]
}
