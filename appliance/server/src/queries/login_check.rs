//! The check that `ctl` requests before each write.

use appliance_agent::connections::login::{Access, LoginHost};
use appliance_agent::connections::tunnel;
use appliance_agent::own_network;
use appliance_analysis::effects::Change;
use appliance_analysis::evaluator::Changes;
use appliance_cluster::host;
use appliance_protocol::queries::login_check::LoginCheck;
use appliance_registry::error::ApiError;
use appliance_registry::policy_cache::prepared;
use appliance_resources::network::HostNetwork;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries::effects::Baseline;
use crate::queries::{self, EmptySpec};

/// The warnings that `ctl` prints before a write. The one about the operator comes first.
pub(super) async fn before_write(api: &Api, call: &Call<'_>, mut changes: Changes) -> Answer {
    api.registry.add_following_endpoints(&mut changes);
    api.registry.check_preview(&changes).await?;

    // An older node refuses unknown fields of the spec, so this is a parameter. A command gets these warnings with its response.
    let wants_effects = call.query.split('&').any(|parameter| parameter == "effects=true");
    let change = wants_effects.then(|| Change::of_manifests(changes.clone()));

    let mut status = check_logins(api, call, changes).await?;
    if let Some(change) = change {
        let baseline =
            Baseline::read(&api.registry, Changes::new(), prepared::now(api.registry.reader())).await;
        status.warnings.extend(baseline.warnings(change).await);
    }
    queries::created("Impact", &EmptySpec {}, &status)
}

/// Whether the change cuts off the caller.
async fn check_logins(api: &Api, call: &Call<'_>, changes: Changes) -> Result<LoginCheck, ApiError> {
    let mut access =
        Access { sessions: call.ssh_connections(), ssh_ports: call.ssh_ports(), tunnels: Vec::new() };
    if access.sessions.is_empty() && access.ssh_ports.is_empty() {
        return Ok(LoginCheck::default());
    }

    let stored = api.registry.policy().await?;
    let reader = api.registry.reader().clone();
    let mut host = LoginHost {
        name: api.cluster().node_name.clone(),
        interfaces: host::interfaces().unwrap_or_default(),
        network: HostNetwork::default(),
        report: api.options.report.borrow().clone(),
        dns: api.options.dns.clone(),
        local_rules: api.registry.local_rules().changes(),
    };
    // The peers of a tunnel are addresses of connections, which a viewer must not see.
    let checks_tunnels = call.caller.is_local && queries::may_change_policy(call);
    let tun_ports = call.tun_ports();

    let check = queries::calculate(move |_| {
        host.network = own_network::read(&reader, &host.name).unwrap_or_default();
        if checks_tunnels {
            access.tunnels = tunnel::openings(&access.sessions, &tun_ports, &host.network);
        }
        host.check(&stored.tracer, changes, &access)
    });
    check.await
}
