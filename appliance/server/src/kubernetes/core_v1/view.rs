//! Presents one kind of Kubernetes' core group, such as Node, as a list and as watch events. The objects are derived from the store.

use std::sync::Arc;

use appliance_registry::error::{ApiError, expired};
use appliance_registry::registry::Registry;
use appliance_registry::selection::Selection;
use appliance_resources::{Kind, Status};
use appliance_storage::{Event, Key, Reader, Record, Revision, WatchClosed};
use serde_json::Value;

use super::objects::{DEFAULT_NAMESPACE, NamespaceTemplate, UsedNamespaces, namespace_of, node};
use crate::request::Scope;
use crate::request::core_kind::CoreKind;
use crate::response::representation::{EventType, Renderer, Unreadable};
use crate::verbs::page;
use crate::verbs::watch::View;

/// Shows the selected objects of a core kind.
pub(crate) struct CoreView {
    pub(crate) kind: CoreKind,
    pub(crate) selection: Selection,
    pub(crate) renderer: Renderer,
    pub(crate) template: NamespaceTemplate,
    /// The namespaces in use after the last event. Other kinds do not need them.
    pub(crate) used: UsedNamespaces,
}

impl CoreView {
    /// The selected objects, and the revision of the list.
    pub(crate) async fn objects(&mut self, reader: &Reader) -> Result<(Revision, Vec<Value>), ApiError> {
        let (revision, mut objects) = match self.kind {
            CoreKind::Node => {
                let (revision, records) = reader.list(&self.prefix())?;
                (revision, records.iter().filter_map(|record| node(record, record.mod_revision)).collect())
            }
            CoreKind::Namespace => {
                let revision = reader.revision();
                self.load_namespaces(reader, revision).await?;
                let all = self.used.all().into_iter();
                (revision, all.map(|(name, since)| self.template.object(name, since)).collect())
            }
            _ => (reader.revision(), Vec::new()),
        };
        objects.retain(|object| self.selects(object));
        Ok((revision, objects))
    }

    async fn load_namespaces(&mut self, reader: &Reader, revision: Revision) -> Result<(), ApiError> {
        self.used = UsedNamespaces::at(reader, revision).await.map_err(|error| match error {
            WatchClosed::Compacted { compacted, .. } => expired(revision.0, compacted.0),
            error => Status::internal(error),
        })?;
        Ok(())
    }

    fn selects(&self, object: &Value) -> bool {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        self.selection.is_everything() || self.selection.matches(None, name, object.to_string().as_bytes())
    }

    /// The change that a client sees.
    fn change(&mut self, event: &Event) -> Option<(EventType, Value)> {
        match self.kind {
            CoreKind::Node => {
                let shown = |record: &Option<Record>| {
                    let object = node(record.as_ref()?, event.revision)?;
                    self.selects(&object).then_some(object)
                };
                EventType::of(shown(&event.before), shown(&event.after))
            }
            CoreKind::Namespace => {
                let name = namespace_of(&event.key)?;
                let change = match (&event.before, &event.after) {
                    (None, Some(_)) if self.used.add(name.clone(), event.revision) => EventType::Added,
                    (Some(_), None) if self.used.remove(&name) => EventType::Deleted,
                    _ => return None,
                };
                let object = self.template.object(&name, event.revision);
                (name != DEFAULT_NAMESPACE && self.selects(&object)).then_some((change, object))
            }
            _ => None,
        }
    }
}

impl View for CoreView {
    fn prefix(&self) -> Key {
        match self.kind {
            CoreKind::Node => {
                page::prefix(&Scope { kind: Kind::Node, namespace: None, name: None }, &self.selection)
            }
            // Several kinds have namespaces.
            CoreKind::Namespace => Key::all(),
            // No record has this prefix, so the watch has only bookmarks.
            _ => Key::from("/api/v1/none/"),
        }
    }

    async fn state(&mut self, registry: &Registry) -> Result<(Revision, Vec<u8>), ApiError> {
        let (revision, objects) = self.objects(registry.reader()).await?;
        let mut lines = Vec::new();
        for object in objects {
            lines.extend(self.renderer.value_event(EventType::Added, self.kind, object));
        }
        Ok((revision, lines))
    }

    async fn resume(&mut self, registry: &Registry, revision: Revision) -> Result<(), ApiError> {
        match self.kind {
            CoreKind::Namespace => self.load_namespaces(registry.reader(), revision).await,
            _ => Ok(()),
        }
    }

    fn lines(&mut self, events: &[Arc<Event>]) -> Result<Vec<u8>, Unreadable> {
        let mut lines = Vec::new();
        for event in events {
            if let Some((change, object)) = self.change(event) {
                lines.extend(self.renderer.value_event(change, self.kind, object));
            }
        }
        Ok(lines)
    }

    fn bookmark(&self, revision: Revision, initial_events_end: bool) -> Vec<u8> {
        self.renderer.bookmark(self.kind, revision, initial_events_end)
    }
}
