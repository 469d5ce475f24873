//! Communication within the cluster: the directory of queue leaders, and the messages between nodes.

pub(crate) mod broadcast;
pub(crate) mod directory;
pub(crate) mod rpc;
pub(crate) mod wire;
