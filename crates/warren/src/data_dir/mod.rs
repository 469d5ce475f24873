//! The data directory, apart from the storage inside it: file permissions, the node's identity, the
//! markers of a copied or lost directory, the quarantine for unusable data, and the space to start.

pub(crate) mod copy_marker;
pub(crate) mod failed_start;
pub(crate) mod loss_marker;
pub(crate) mod member_file;
pub(crate) mod name_file;
pub(crate) mod ownership;
pub(crate) mod permissions;
pub(crate) mod quarantine;
pub(crate) mod space;
