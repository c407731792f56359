"""Manages a policy with the Kubernetes client for Python, and expects the events and errors of the Kubernetes API.

`tests/it/interop/clients.rs` starts it, and checks with real packets that each change is enforced.
"""

import json
import sys
import tempfile

from kubernetes import client, config, dynamic, watch

NAME = "python"
POLICIES = {"group": "projectcalico.org", "version": "v3", "plural": "globalnetworkpolicies"}


def policy(name, port, action="Allow", **spec):
    rule = {"action": action, "protocol": "TCP", "destination": {"ports": [port]}}
    return {
        "apiVersion": "projectcalico.org/v3",
        "kind": "GlobalNetworkPolicy",
        "metadata": {"name": name, "labels": {"client": "python"}},
        "spec": {"selector": "ep == 'h1'", "ingress": [rule], **spec},
    }


def check_port(state, port):
    """Asks the test whether the port is open or closed. The test answers with a line, or ends the input."""
    print(state, port, flush=True)
    input()


def refused(code, reason, call, *args, **kwargs):
    """Expects a call to fail, and returns the causes."""
    try:
        result = call(*args, **kwargs)
    except client.ApiException as error:
        status = json.loads(error.body)
        assert (error.status, status["reason"]) == (code, reason), status
        return status.get("details", {}).get("causes", [])
    raise AssertionError(f"expected {reason}, got {result}")


def write(policies):
    """Creates, changes and deletes a policy with its own functions for each request."""
    created = policies.create_cluster_custom_object(**POLICIES, body=policy(NAME, 8055))
    check_port("open", 8055)
    refused(409, "AlreadyExists", policies.create_cluster_custom_object, **POLICIES, body=policy(NAME, 8055))
    refused(404, "NotFound", policies.get_cluster_custom_object, **POLICIES, name="missing")
    invalid = policy("invalid", 8055, action="Permit")
    causes = refused(422, "Invalid", policies.create_cluster_custom_object, **POLICIES, body=invalid)
    assert causes[0]["field"] == "spec.ingress[0].action", causes

    change = {"spec": {"ingress": policy(NAME, 8056)["spec"]["ingress"]}}
    patched = policies.patch_cluster_custom_object(**POLICIES, name=NAME, body=change)
    assert patched["metadata"]["generation"] == 2, patched
    check_port("closed", 8055)
    refused(409, "Conflict", policies.replace_cluster_custom_object, **POLICIES, name=NAME, body=created)
    patched["spec"]["order"] = 5
    policies.replace_cluster_custom_object(**POLICIES, name=NAME, body=patched)


def apply(api):
    """Changes the policy with server-side apply."""
    with tempfile.TemporaryDirectory() as cache:
        resources = dynamic.DynamicClient(api, cache_file=f"{cache}/discovery").resources
        policies = resources.get(api_version="projectcalico.org/v3", kind="GlobalNetworkPolicy")
    wanted = {"name": NAME, "body": policy(NAME, 8057, order=6), "field_manager": "appliance-test"}
    causes = refused(409, "Conflict", policies.server_side_apply, **wanted)
    assert ".spec.order" in {cause["field"] for cause in causes}, causes
    applied = policies.server_side_apply(**wanted, force_conflicts=True)
    assert applied.spec.order == 6, applied
    check_port("open", 8057)


def main(kubeconfig):
    api = config.new_client_from_config(kubeconfig)
    policies = client.CustomObjectsApi(api)
    before = policies.list_cluster_custom_object(**POLICIES)["metadata"]["resourceVersion"]
    write(policies)
    apply(api)
    listed = policies.list_cluster_custom_object(**POLICIES, label_selector="client=python")
    assert [item["metadata"]["name"] for item in listed["items"]] == [NAME], listed
    policies.delete_cluster_custom_object(**POLICIES, name=NAME)
    check_port("closed", 8057)
    refused(404, "NotFound", policies.delete_cluster_custom_object, **POLICIES, name=NAME)

    events = watch.Watch().stream(
        policies.list_cluster_custom_object,
        **POLICIES,
        field_selector=f"metadata.name={NAME}",
        resource_version=before,
        timeout_seconds=5,
    )
    types = [event["type"] for event in events]
    assert types == ["ADDED", "MODIFIED", "MODIFIED", "MODIFIED", "DELETED"], types


if __name__ == "__main__":
    main(sys.argv[1])
