//! Converts between a logged-in [`Principal`] and the stored [`Author`] of a link, whose rights
//! must be determined later, on any node, without that user's credentials.

use super::AccessControl;
use super::principal::{LinkRights, Principal};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use warren_auth::{Backend, BackendError, Credentials, ExternalBackend, Grants, Identity, Scopes};
use warren_links::{Authority, End};
use warren_model::author::{Author, ExternalAuthor, ExternalRights};

/// The user name of links in connection listings and logs.
pub const LINK_USER: &str = "(link)";

impl AccessControl {
    /// Returns the author to record for a definition that `user` sets from `address`.
    ///
    /// # Errors
    /// If the backend is unavailable and must be asked whether the user can be looked up later.
    pub async fn author_of(
        &self,
        user: &Principal,
        address: IpAddr,
    ) -> Result<Author, BackendError> {
        let (is_administrator, tags) = {
            let table = self.cluster.metadata().table().read();
            (user.is_administrator(&table), user.tags(&table).to_vec())
        };
        if is_administrator {
            return Ok(Author::Administrator);
        }
        if user.is_internal() {
            return Ok(Author::Internal(user.name().to_owned()));
        }
        let backend = self.permission_source(user.backend());
        let mut author = ExternalAuthor {
            name: user.name().to_owned(),
            backend: backend.to_owned(),
            address: address.to_string(),
            tags,
            rights: ExternalRights::Remote,
        };
        if let Some(scopes) = user.scopes() {
            author.rights = ExternalRights::LookedUp;
            // The login may come from the cache, so a comparison is only the last resort.
            if !user.can_be_looked_up && !self.lookup_agrees(&author, user).await? {
                let table = self.cluster.metadata().table();
                let vhosts: Vec<_> = table.read().vhosts().map(str::to_owned).collect();
                author.rights = ExternalRights::Scopes(scopes.permissions_for(&vhosts));
            }
        }
        Ok(Author::External(Box::new(author)))
    }

    /// Returns whether `author` is `user`. No user is recognized as [`Author::Administrator`].
    pub fn is_author(&self, user: &Principal, author: &Author) -> bool {
        match author {
            Author::Administrator => false,
            Author::Internal(name) => user.is_internal() && name == user.name(),
            Author::External(author) => {
                !user.is_internal()
                    && author.name == user.name()
                    && author.backend == self.permission_source(user.backend())
            }
        }
    }

    /// Returns whether a lookup of `author` finds the scopes of `user`. A directory may show less,
    /// or nothing, without the user's password.
    async fn lookup_agrees(
        &self,
        author: &ExternalAuthor,
        user: &Principal,
    ) -> Result<bool, BackendError> {
        match self.external_author(author).await {
            Ok(found) => Ok(found.has_same_scopes(user)),
            Err(BackendError::Refused(_) | BackendError::Rejected(_)) => Ok(false),
            Err(error @ BackendError::Unavailable(_)) => Err(error),
        }
    }

    /// Returns the principal of a link's session at one end.
    pub async fn link_principal(&self, authority: &Authority, end: End) -> Principal {
        let mut authors = Vec::new();
        for author in &authority.authors {
            let found = self.author_principal(author).await;
            authors.push(found.unwrap_or_else(|_| Principal::without_rights(LINK_USER)));
        }
        let rights = LinkRights {
            authors,
            end,
            has_unknown_author: authority.has_unknown_author,
            has_local_source: authority.has_local_source,
        };
        Principal::link(LINK_USER, rights)
    }

    /// Returns a principal with the author's current rights.
    pub(super) async fn author_principal(
        &self,
        author: &Author,
    ) -> Result<Principal, BackendError> {
        match author {
            Author::Administrator => Ok(Principal::administrator(LINK_USER)),
            Author::Internal(name) => Ok(Principal::internal(name)),
            Author::External(author) => self.external_author(author).await,
        }
    }

    async fn external_author(&self, author: &ExternalAuthor) -> Result<Principal, BackendError> {
        let unknown = || {
            let backend = &author.backend;
            BackendError::Refused(format!("auth.backends no longer has the backend {backend}"))
        };
        let backend = self.external_backend(&author.backend).ok_or_else(unknown)?;
        let address = author
            .address
            .parse()
            .unwrap_or(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let with_grants = |grants| Identity {
            name: author.name.clone(),
            tags: author.tags.clone(),
            grants,
            can_be_looked_up: false,
            expires_at_ms: None,
            notes: Vec::new(),
        };
        let identity = match &author.rights {
            ExternalRights::Remote => {
                let authorizer = backend.authorizer(&author.name, &author.tags, address);
                with_grants(Grants::Remote(authorizer.ok_or_else(unknown)?))
            }
            ExternalRights::LookedUp => {
                let user = Credentials::Verified(&author.name);
                backend.log_in(user, address).await?
            }
            ExternalRights::Scopes(stored) => {
                let mut scopes = Scopes::default();
                for scope in stored {
                    // A scope that does not parse grants nothing.
                    let _ = scopes.add(scope, &|_| None);
                }
                with_grants(Grants::Scopes(Arc::new(scopes)))
            }
        };
        let now_ms = self.cluster.clock.now_ms();
        Ok(Principal::external(backend.name(), identity, now_ms))
    }

    /// Returns the name of the external backend that supplies the permissions of the users whom
    /// `authenticator` accepts.
    fn permission_source(&self, authenticator: &'static str) -> &'static str {
        let entries = self.cluster.settings().auth.backends.iter();
        let mut sources = entries
            .filter(|entry| entry.backend.name() == authenticator)
            .map(|entry| entry.permissions_from.as_ref().unwrap_or(&entry.backend));
        let source = sources.find(|backend| matches!(backend, Backend::External(_)));
        source.map_or(authenticator, Backend::name)
    }

    fn external_backend(&self, name: &str) -> Option<&Arc<dyn ExternalBackend>> {
        let entries = self.cluster.settings().auth.backends.iter();
        let mut backends = entries
            .flat_map(|entry| std::iter::once(&entry.backend).chain(&entry.permissions_from));
        backends.find_map(|backend| match backend {
            Backend::External(external) if external.name() == name => Some(external),
            Backend::External(_) | Backend::Internal => None,
        })
    }
}
