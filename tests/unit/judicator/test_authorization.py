"""Which calls of a judicator each node may make."""

from accord.core.cluster import node_identity
from accord.core.cluster.node_identity import Peer
from accord.core.model.errors import Forbidden
from accord.judicator.authorization import authorize_call
from tests.support.wire import METHODS

NODES = {role: Peer(role=role, name="n1") for role in node_identity.ROLES}


def allowed(peer: Peer | None) -> set[str]:
    methods = set()
    for method in METHODS:
        try:
            authorize_call(peer, METHODS[method].call)
        except Forbidden:
            continue
        methods.add(method)
    return methods


def test_a_judicator_may_make_every_call():
    assert allowed(NODES["judicator"]) == set(METHODS)


def test_an_executor_may_make_no_call_but_those_of_its_work():
    assert allowed(NODES["executor"]) == {
        *("ping", "registered_judicators", "authority", "issue_certificate", "authenticate"),
        *("report", "read_input", "read_blob", "blob_size", "write_blob", "commit_blob"),
        *("read_blobs", "put_blobs"),
    }


def test_volunteer_executor_learns_nothing_about_the_cluster():
    peer = Peer(role="executor", name="ada-pi", owner="ada")
    assert allowed(NODES["executor"]) - allowed(peer) == {"ping", "authenticate"}


def test_a_gateway_reports_nothing_and_makes_no_tokens():
    assert set(METHODS) - allowed(NODES["gateway"]) == {
        "report",
        "read_input",
        "charge_usage",
        "record_transfers",
        "put_token",
        "tokens",
    }


def test_peer_without_a_certificate_may_only_request_one():
    assert allowed(None) == {"authority", "issue_certificate"}
