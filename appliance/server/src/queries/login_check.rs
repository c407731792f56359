//! Checks whether a change would lock the user out of SSH. `ctl` requests this before each write, as an Impact with `sshOnly`.

use std::io;
use std::time::Duration;

use appliance_agent::connections::login::LoginHost;
use appliance_agent::connections::login_access::Access;
use appliance_agent::own_network;
use appliance_analysis::effects::Change;
use appliance_analysis::evaluator::Changes;
use appliance_cluster::host;
use appliance_protocol::queries::QueryKind;
use appliance_protocol::queries::impact::{ImpactFlags, ImpactRequest};
use appliance_protocol::queries::login_check::LoginCheck;
use appliance_registry::error::ApiError;
use appliance_registry::expanded_change::{ExpandedChange, States};
use appliance_registry::policy_cache::prepared;
use appliance_resources::Status;
use tokio::time::timeout;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::queries::effects::Baseline;
use crate::queries::{self, ssh_access};

/// How long a write waits for the check, including the wait for a free thread.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The warnings that `ctl` prints before a write. The one about the operator comes first.
pub(super) async fn before_write(api: &Api, call: &Call<'_>, changes: Changes, flags: ImpactFlags) -> Answer {
    let expanded = api.registry.expand(changes)?;
    api.registry.check_preview(&expanded.changes).await?;
    let for_effects = flags.effects.then(|| Change::of_manifests(expanded.changes.clone()));

    let for_trial = flags.trial.then(|| expanded.clone());

    // A client without the flag `risk` would read an unknown result as a safe one. So for that client the check has no time limit, and a
    // failure is returned as an error.
    let check = check_logins(api, call, expanded);
    let mut status =
        if flags.risk { or_unknown(check).await } else { LoginCheck { risk: None, ..check.await? } };

    if let Some(change) = for_trial {
        let stored = api.registry.policy().await?;
        let required = ssh_access::required_trial(api, call, &change.changes)?;
        let risks = queries::calculate(move |may_continue| {
            let States { before, after } = change.states(&stored.policy);
            ssh_access::risks(&before, &after, may_continue)
        });
        status.needs_trial = Some(risks.await?.into_iter().chain(required).collect());
    }
    if let Some(change) = for_effects {
        let baseline =
            Baseline::read(&api.registry, Changes::new(), prepared::now(api.registry.reader())).await;
        status.warnings.extend(baseline.warnings(change).await);
    }
    queries::created(ImpactRequest::KIND, &status)
}

/// Runs a check with the time limit. A failure or a timeout becomes the result "unknown".
pub(crate) async fn or_unknown(check: impl Future<Output = Result<LoginCheck, ApiError>>) -> LoginCheck {
    match timeout(TIME_LIMIT, check).await {
        Ok(Ok(check)) => check,
        Ok(Err(error)) => LoginCheck::unknown(error.status().text()),
        Err(_) => LoginCheck::unknown(format!("the check has taken more than {} s", TIME_LIMIT.as_secs())),
    }
}

/// How the caller has logged in.
pub(crate) fn access_of(call: &Call<'_>) -> Access {
    let caller = if call.caller.is_local { None } else { call.caller.address.parse().ok() };

    Access { sessions: call.ssh_connections(), ssh_ports: call.ssh_ports(), caller, ..Access::default() }
}

/// Whether the change cuts off the caller.
pub(crate) async fn check_logins(
    api: &Api,
    call: &Call<'_>,
    change: ExpandedChange,
) -> Result<LoginCheck, ApiError> {
    let mut access = access_of(call);
    if access.sessions.is_empty() && access.ssh_ports.is_empty() {
        return Ok(LoginCheck::safe());
    }

    let stored = api.registry.policy().await?;
    let reader = api.registry.reader().clone();
    let name = api.cluster().node_name.clone();
    let report = api.options.report.borrow().clone();
    let dns = api.options.dns.clone();

    // The kernel tells the addresses of connections, which a viewer must not see.
    let asks_kernel = call.caller.is_local && queries::may_change_policy(call);
    let tun_ports = call.tun_ports();

    let check = queries::calculate(move |may_continue| {
        let interfaces = host::interfaces().ok_or_else(|| io::Error::other("the interfaces are unknown"))?;
        let network = own_network::read(&reader, &name)?;
        if asks_kernel {
            access.ask_kernel(&tun_ports, &stored.policy.with_own_nat(&name, &network))?;
        }

        let host = LoginHost { name, interfaces, network, report, dns };
        Ok(host.check(&stored.policy, change, &access, may_continue))
    });
    let unreadable =
        |error: io::Error| Status::internal(format!("cannot read the network of this host: {error}"));
    Ok(check.await?.map_err(unreadable)?)
}

#[cfg(test)]
mod tests {
    use appliance_protocol::queries::login_check::Risk;

    use std::future::{pending, ready};

    use appliance_registry::error::unavailable;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn check_that_is_refused_or_too_slow_is_unknown() {
        let refused = or_unknown(ready(Err(unavailable("busy").into()))).await;
        let too_slow = or_unknown(pending()).await;

        for check in [refused, too_slow] {
            assert_eq!(check.risk, Some(Risk::Unknown));
            assert_eq!(check.warnings.len(), 1);
        }
    }
}
