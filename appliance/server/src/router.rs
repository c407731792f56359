//! Sends each request to its handler, after authentication and authorisation.

use std::pin::pin;
use std::time::Instant;

use appliance_cluster::VERSION;
use appliance_cluster::access::caller::{Caller, Identity};
use appliance_protocol::header::{NODE_HEADER, SILENT_HOSTS_HEADER, VERSION_HEADER};
use appliance_protocol::version;
use appliance_registry::error::ApiError;
use appliance_registry::write::admission;
use appliance_resources::message::Flag;
use appliance_resources::{Kind, Message, Status};
use bytes::Bytes;
use http::header::HeaderValue;
use time::OffsetDateTime;

use crate::api::{Answer, Api};
use crate::auth::authenticate;
use crate::call::Call;
use crate::kubernetes::{core_v1, discovery, openapi, reviews};
use crate::queries::{self, exposure, impact, rule_usage, test_run, trace, traffic};
use crate::request::cluster_route::ClusterTarget;
use crate::request::path::RouteError;
use crate::request::{self, Scope, Target, Verb};
use crate::response::body::{self, ApiBody, RequestBody};
use crate::response::{add_warning_parts, compression, error_response, warn};
use crate::verbs::{
    create, delete, delete_collection, get, list, patch, replace, revisions, transaction, watch,
};
use crate::{admin, commands, enforcement, health, leader_proxy};

impl Api {
    /// Answers one request. Calls `authenticated` as soon as the client has proved who it is.
    pub async fn respond<B: RequestBody>(
        &self,
        caller: Caller,
        request: http::Request<B>,
        authenticated: impl FnOnce(),
    ) -> http::Response<ApiBody> {
        let started = Instant::now();
        let _in_progress = self.options.load.request();
        let (head, body) = request.into_parts();
        let target = request::parse(&head.method, head.uri.path(), head.uri.query().unwrap_or_default());

        // A probe needs no credentials, so it must not wait for the leader because of invalid ones.
        let catch_up = if matches!(target, Ok(Target::Probe(_))) { None } else { Some(&self.catch_up) };
        let now = OffsetDateTime::now_utc();
        let caller = authenticate::authenticate(self.cluster(), catch_up, caller, &head.headers, now).await;
        let is_anonymous = caller.identity == Identity::Anonymous;
        if !is_anonymous {
            authenticated();
        }

        let call = Call::new(&caller, &head);
        let mut body = pin!(body);
        let mut response = match self.route(&call, target.as_ref(), body.as_mut()).await {
            Ok(response) => compression::compress(&head.headers, warn(response, call.warnings.take())).await,
            Err(error) => {
                body::discard(body, call.drain_limit()).await;
                error_response(&self.with_advice(&caller, error))
            }
        };

        if call.ctl_version().is_some() {
            add_warning_parts(&mut response);
        }
        if !is_anonymous && let Ok(name) = HeaderValue::try_from(&self.options.node_name) {
            response.headers_mut().insert(NODE_HEADER, name);
            response.headers_mut().insert(VERSION_HEADER, HeaderValue::from_static(VERSION));
        }
        if !is_anonymous && call.ctl_version().is_some() {
            let value = if enforcement::knows_problem(self) { "true" } else { "false" };
            response.headers_mut().insert(SILENT_HOSTS_HEADER, HeaderValue::from_static(value));
        }

        let (verb, resource) = labels(target.as_ref());
        self.options.metrics.request(verb, resource, response.status().as_u16(), started.elapsed());
        response
    }

    /// Explains a 403 to root at the socket of a restricted host, who does not expect a refusal there.
    fn with_advice(&self, caller: &Caller, error: ApiError) -> ApiError {
        let is_restricted_root = self.cluster().restricted && caller.is_at_socket();
        if !is_restricted_root || error.status().code != 403 {
            return error;
        }

        let advice = Message::from(
            ". This host is restricted, so root can only read here. Run the command on an unrestricted host",
        )
        .hint(Flag::Local, ". For this host alone, allow, deny and block take --local --for 2h", "");
        error.into_status().then(advice).into()
    }

    /// Calls the handler of `target`. The caller is checked first, because an unauthenticated client must not learn which paths exist.
    ///
    /// Large handlers are boxed. Otherwise the future of each request has the size of the largest one, and hyper copies it.
    async fn route<B: RequestBody>(
        &self,
        call: &Call<'_>,
        target: Result<&Target, &RouteError>,
        body: B,
    ) -> Answer {
        // Probes need no authentication.
        if let Ok(Target::Probe(probe)) = target {
            return health::probe(self, *probe, call).await;
        }

        if let Some(version) = call.ctl_version() {
            version::check("this `appliance` command", version).map_err(Status::bad_request)?;
        }

        // A node that joins has no identity yet. Its request contains a token.
        let is_join = matches!(target, Ok(Target::Cluster(ClusterTarget::Join | ClusterTarget::JoinPreview)));
        if call.caller.identity == Identity::Anonymous && !is_join {
            let is_status = matches!(target, Ok(Target::Cluster(ClusterTarget::Status)));
            let refusal = if is_status { admin::status::refuse_returning_host(self, call)? } else { None };
            return Err(refusal.unwrap_or_else(|| Status::unauthorized().into()));
        }
        call.refuse_impersonation()?;

        match target.map_err(|error| ApiError::from(*error))? {
            Target::Probe(probe) => health::probe(self, *probe, call).await,
            Target::Metrics => Box::pin(health::metrics(self, call)).await,
            Target::Version => discovery::version(self.options.commit),
            Target::CoreVersions => discovery::core_versions(call),
            Target::CoreResources => discovery::core_resources(),
            Target::Core(target) => Box::pin(core_v1::respond(self, call, target)).await,
            Target::Groups => discovery::groups(call),
            Target::Group(group) => discovery::group(group),
            Target::GroupVersion(group) => discovery::resources(group),
            Target::OpenApiV2 => openapi::v2(call),
            Target::OpenApiV3 => openapi::v3_index(),
            Target::OpenApiV3Group(group) => openapi::v3(call, group),
            Target::Review(review) => reviews::review(call, *review, &body::read(body).await?),
            Target::Transaction => {
                transaction::authorise(call)?;
                let body = body::read_up_to(body, transaction::BODY_BYTES_MAX).await?;
                Box::pin(transaction::transact(self, call, &body)).await
            }
            Target::Command => {
                queries::authorise(call)?;
                let body = body::read_up_to(body, commands::body_bytes_max(call)).await?;
                Box::pin(commands::run(self, call, body)).await
            }
            Target::Trace => {
                queries::authorise(call)?;
                Box::pin(trace::trace(self, call, &body::read(body).await?)).await
            }
            Target::TestRun => {
                queries::authorise(call)?;
                test_run::run(self, call, &body::read(body).await?).await
            }
            Target::Impact => {
                queries::authorise(call)?;
                // A preview has the objects of a command, so it can be as large as one.
                let body = body::read_up_to(body, commands::body_bytes_max(call)).await?;
                Box::pin(impact::impact(self, call, &body)).await
            }
            Target::Exposure => {
                queries::authorise(call)?;
                let body = body::read_up_to(body, commands::body_bytes_max(call)).await?;
                Box::pin(exposure::exposure(self, call, &body)).await
            }
            Target::Traffic => {
                traffic::authorise(self, call)?;
                Box::pin(traffic::flows(self, call, &body::read(body).await?)).await
            }
            Target::Suggestion => {
                traffic::authorise(self, call)?;
                Box::pin(traffic::suggestion(self, call, &body::read(body).await?)).await
            }
            Target::RuleUsage => {
                queries::authorise(call)?;
                Box::pin(rule_usage::rule_usage(self, call, &body::read(body).await?)).await
            }
            Target::Sever => {
                queries::authorise_operator(call, "end connections")?;
                Box::pin(impact::sever(self, call, &body::read(body).await?)).await
            }
            Target::Cluster(target) => Box::pin(admin::respond(self, call, target, body)).await,
            Target::Resource(verb, scope) => {
                call.authorise(*verb, scope)?;
                self.resource(call, *verb, scope, body).await
            }
            Target::ObjectStatus(verb, scope) => {
                call.authorise(*verb, scope)?;
                match verb {
                    Verb::Patch => {
                        Box::pin(patch::patch_status(self, call, scope, &body::read(body).await?)).await
                    }
                    Verb::Update => {
                        let body = body::read(body).await?;
                        Box::pin(replace::replace(self, call, scope, &body, admission::update_status)).await
                    }
                    _ => get::get(self, call, scope).await,
                }
            }
        }
    }

    async fn resource<B: RequestBody>(&self, call: &Call<'_>, verb: Verb, scope: &Scope, body: B) -> Answer {
        if scope.kind == Kind::NodeReport {
            if !verb.reads() {
                return Err(admission::node_reports_are_read_only(scope.name.as_deref()));
            }
            let status = self.registry.raft().status();
            if !status.is_leader() && status.leader.is_some() {
                return Box::pin(leader_proxy::forward(self, call)).await;
            }
        }
        if scope.kind == Kind::Revision {
            return revisions::respond(self, call, verb, scope).await;
        }
        let body = if verb.reads() { Bytes::new() } else { body::read(body).await? };
        match verb {
            Verb::Get => get::get(self, call, scope).await,
            Verb::List => list::list(self, call, scope).await,
            Verb::Watch => watch::watch(self, call, scope).await,
            Verb::Create => Box::pin(create::create(self, call, scope, &body)).await,
            Verb::Update => Box::pin(replace::replace(self, call, scope, &body, admission::update)).await,
            Verb::Patch => Box::pin(patch::patch(self, call, scope, &body)).await,
            Verb::Delete => Box::pin(delete::delete(self, call, scope, &body)).await,
            Verb::DeleteCollection => {
                Box::pin(delete_collection::delete_collection(self, call, scope, &body)).await
            }
        }
    }
}

/// The verb and resource of a request in the metrics.
fn labels(target: Result<&Target, &RouteError>) -> (&'static str, &'static str) {
    match target {
        Ok(Target::Resource(verb, scope) | Target::ObjectStatus(verb, scope)) => {
            (verb.name(), scope.kind.plural())
        }
        Ok(Target::Probe(_)) => ("get", "health"),
        Ok(Target::Metrics) => ("get", "metrics"),
        Ok(Target::Review(_)) => ("create", "reviews"),
        Ok(Target::Transaction) => ("create", "transactions"),
        Ok(Target::Command) => ("create", "commands"),
        Ok(Target::Trace) => ("create", "traces"),
        Ok(Target::TestRun) => ("create", "testruns"),
        Ok(Target::Impact) => ("create", "impacts"),
        Ok(Target::Exposure) => ("create", "exposures"),
        Ok(Target::Traffic) => ("create", "traffics"),
        Ok(Target::Suggestion) => ("create", "suggestions"),
        Ok(Target::RuleUsage) => ("create", "ruleusages"),
        Ok(Target::Sever) => ("create", "severs"),
        Ok(Target::Core(target)) => (target.action.verb(), target.kind.plural()),
        Ok(Target::Cluster(target)) => (target.verb(), "cluster"),
        Ok(_) => ("get", "discovery"),
        Err(_) => ("unknown", ""),
    }
}
