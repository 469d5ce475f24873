//! The requests for the node's preview of a backup's messages.

use std::collections::{BTreeMap, BTreeSet};

use warren_api_types::restore_preview::{RestorePreview, RestorePreviewRequest, SavedQueue};
use warren_backup::List;

use crate::client::{Method, Request, Typed};
use crate::commands::backup::restore::api::RestoreApi;
use crate::commands::backup::restore::definitions::{Document, RowsByVhost};
use crate::commands::backup::restore::object::Object;
use crate::commands::backup::restore::source::Source;
use crate::failure::Failure;

const PATH: &str = "/api/restores/preview";
/// The largest body that a node accepts.
const REQUEST_BYTES_MAX: usize = 32 << 20;

/// Queues and exchanges of one virtual host that are previewed together.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) vhost: String,
    pub(super) objects: BTreeSet<Object>,
    pub(super) follows_dead_letters: bool,
}

/// Returns the definitions of each batch, from one pass over the backup's.
pub(super) fn read_definitions(
    source: &Source,
    batches: &[Batch],
    settings: &RowsByVhost,
) -> Result<Vec<Document>, Failure> {
    let (mut documents, mut indexes) = (Vec::new(), BTreeMap::new());
    for (index, batch) in batches.iter().enumerate() {
        indexes.extend(batch.objects.iter().map(|object| (object, index)));
        documents.push(Document::default());
        documents[index].push_settings(&batch.vhost, settings);
    }
    source.read_definitions(&mut |list, row| {
        let is_binding = list == List::Bindings;
        let object = match is_binding {
            true => Some(Object::new(&row.vhost, "exchange", &row.source)),
            false => Object::of_row(list, &row),
        };
        if let Some(index) = object.and_then(|object| indexes.get(&object).copied())
            && (!is_binding || batches[index].follows_dead_letters)
            && documents[index].bytes <= REQUEST_BYTES_MAX
        {
            documents[index].push(list, &row);
        }
        Ok(())
    })?;
    Ok(documents)
}

impl Batch {
    pub(super) fn send(
        &self,
        api: &RestoreApi<'_>,
        document: &Document,
        queues: Vec<SavedQueue>,
    ) -> Result<RestorePreview, Failure> {
        let invalid = |error: serde_json::Error| Failure::Data(error.to_string());
        let check_size = |bytes: usize| match bytes <= REQUEST_BYTES_MAX {
            true => Ok(()),
            false => Err(Failure::Data(
                "too many queues and bindings for one preview".to_owned(),
            )),
        };
        check_size(document.bytes)?;
        let request = RestorePreviewRequest {
            vhost: self.vhost.clone(),
            definitions: serde_json::from_str(&document.to_json()).map_err(invalid)?,
            queues,
            follows_dead_letters: self.follows_dead_letters,
        };
        let body = serde_json::to_vec(&request).map_err(invalid)?;
        check_size(body.len())?;
        let response = api.send(
            Request::new(Method::Post, PATH),
            Some(("application/json", &body[..])),
        )?;
        Ok(Typed::<RestorePreview>::parse(response, PATH)?.body)
    }

    /// Adds the objects that dead letters reach, and returns whether any is new.
    pub(super) fn extend(&mut self, preview: &RestorePreview) -> bool {
        let before = self.objects.len();
        for (kind, names) in [
            ("exchange", &preview.reached_exchanges),
            ("queue", &preview.reached_queues),
        ] {
            self.objects.extend(
                names
                    .iter()
                    .map(|name| Object::new(&self.vhost, kind, name)),
            );
        }
        self.objects.len() > before
    }
}
