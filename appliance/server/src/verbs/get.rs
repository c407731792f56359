//! GET of one object: the latest state, or with `resourceVersion=0` the state of this node, which needs no quorum.

use appliance_resources::Status;
use http::StatusCode;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::request::Scope;
use crate::request::options::get_options;
use crate::response::answer;
use crate::response::representation::Stored;

pub(crate) async fn get(api: &Api, call: &Call<'_>, scope: &Scope) -> Answer {
    let freshness = get_options(call.query)?;
    let renderer = call.renderer()?;
    let key = scope.key();
    let record = api.registry_of(key.kind)?.get(&key, freshness).await?;
    let record = record.ok_or_else(|| Status::not_found(key.kind, &key.name))?;
    let body = renderer.object(Stored::of(key.kind, &record))?;
    api.warn_of_trial(&key.path(), answer(StatusCode::OK, renderer.representation.format, body))
}
