"""MongoDB replica set membership: which nodes are added and removed, and in which steps."""

from collections.abc import Mapping

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from accord.core.cluster.replica_set import (
    MAX_MEMBERS,
    MAX_VOTERS,
    AddMember,
    GiveVote,
    RemoveMember,
    RenameMember,
    ReplicaSetMember,
    ReplicaSetView,
    StepDown,
    apply_change,
    initial_members,
    next_change,
    removal_blocker,
    update_addresses,
    voters,
)


def address_for(name: str) -> str:
    return f"{name}.example:27017"


def nodes(names: str) -> Mapping[str, str]:
    return {name: address_for(name) for name in names}


def make_view(names: str, *, silent: str = "", **changes) -> ReplicaSetView:
    """Return a view with one member per letter, all registered, and healthy unless silent. The first is
    primary.
    """
    members = initial_members(nodes(names))
    view = ReplicaSetView(
        members=members,
        primary=address_for(names[0]),
        active_voters=len(voters(members)),
        healthy=frozenset(address_for(n) for n in names if n not in silent),
        registered=nodes(names),
    )
    return msgspec.structs.replace(view, **changes)


def addresses_for(names: str) -> frozenset[str]:
    return frozenset(address_for(name) for name in names)


def test_set_matching_the_registry_needs_no_change():
    assert next_change(make_view("abc")) is None


def test_a_node_that_registers_becomes_a_member_with_a_vote():
    change = next_change(make_view("a", registered=nodes("ab"), joining=addresses_for("b")))
    assert change == AddMember(member=ReplicaSetMember(id=1, name="b", address=address_for("b")))


def test_nodes_are_added_one_after_the_other():
    view = make_view("a", registered=nodes("abc"), joining=addresses_for("bc"))
    first = next_change(view)
    assert isinstance(first, AddMember)
    grown = msgspec.structs.replace(
        view,
        members=apply_change(view.members, first),
        healthy=addresses_for("ab"),
        joining=addresses_for("c"),
    )
    assert next_change(grown) is None, "b does not count yet"
    second = next_change(msgspec.structs.replace(grown, active_voters=2))
    assert isinstance(second, AddMember)
    assert second.member.name == "c"


def test_unresponsive_node_is_not_added():
    assert next_change(make_view("a", registered=nodes("ab"))) is None


def test_a_silent_member_stays():
    assert next_change(make_view("abc", silent="c", dead=addresses_for("c"))) is None


def test_unregistered_silent_member_is_removed():
    change = next_change(make_view("abc", silent="c", registered=nodes("ab")))
    assert isinstance(change, RemoveMember)
    assert change.member.name == "c"


def test_a_new_node_takes_the_place_of_one_dead_member_in_the_same_step():
    view = make_view(
        "abcde",
        silent="de",
        dead=addresses_for("de"),
        registered=nodes("abcdef"),
        joining=addresses_for("f"),
    )
    change = next_change(view)
    assert isinstance(change, AddMember)
    assert change.replaces
    assert change.replaces.name == "d"
    assert change.member.id not in {m.id for m in view.members}, "it would pass for the dead one"
    assert [m.name for m in apply_change(view.members, change)] == ["a", "b", "c", "e", "f"]


def test_a_member_that_is_silent_for_a_moment_keeps_its_place():
    view = make_view("abc", silent="c", registered=nodes("abcd"), joining=addresses_for("d"))
    change = next_change(view)
    assert isinstance(change, AddMember)
    assert change.replaces is None


def test_a_node_that_comes_back_at_another_address_is_another_member():
    moved = {**nodes("ab"), "c": "c.example:27018"}
    view = make_view("abc", silent="c", registered=moved, joining=frozenset({"c.example:27018"}))
    gone = next_change(view)
    assert isinstance(gone, RemoveMember)
    assert gone.member.address == address_for("c")
    rest = msgspec.structs.replace(view, members=apply_change(view.members, gone), active_voters=2)
    back = next_change(rest)
    assert isinstance(back, AddMember)
    assert back.member.address == "c.example:27018"


def test_a_leaving_primary_hands_over_first():
    assert next_change(make_view("abc", registered=nodes("bc"))) == StepDown()


def test_the_last_member_stays():
    assert next_change(make_view("a", registered={})) is None


def test_healthy_member_is_removed_only_if_a_majority_remains():
    assert next_change(make_view("abc", silent="c", registered=nodes("ac"))) is None
    change = next_change(make_view("abc", registered=nodes("ac")))
    assert isinstance(change, RemoveMember)


def test_only_silent_members_are_removed_while_a_new_member_syncs():
    assert next_change(make_view("abc", active_voters=2, registered=nodes("ac"))) is None
    change = next_change(make_view("abc", active_voters=2, silent="b", registered=nodes("ac")))
    assert isinstance(change, RemoveMember)


def test_member_that_died_during_initial_sync_is_removed():
    view = make_view(
        "abc", silent="c", active_voters=2, registered=nodes("abcd"), joining=addresses_for("d")
    )
    assert next_change(view) is None, "it may come back"
    change = next_change(msgspec.structs.replace(view, dead=addresses_for("c")))
    assert isinstance(change, RemoveMember)
    assert change.member.name == "c"


def test_eighth_member_has_no_vote_until_one_is_free():
    names = "abcdefg"
    change = next_change(
        make_view(names, registered=nodes(names + "h"), joining=addresses_for("h"))
    )
    assert isinstance(change, AddMember)
    assert not change.member.votes
    eight = make_view(names + "h")
    assert next_change(eight) is None
    seven = msgspec.structs.replace(
        eight,
        members=eight.members[1:],
        primary=address_for("b"),
        active_voters=6,
        registered=nodes("bcdefgh"),
    )
    change = next_change(seven)
    assert isinstance(change, GiveVote)
    assert change.member.name == "h"
    assert len(voters(apply_change(seven.members, change))) == MAX_VOTERS


def test_there_are_never_more_members_than_mongodb_allows():
    names = {f"n{i}": f"n{i}:1" for i in range(MAX_MEMBERS + 1)}
    members = initial_members(names)
    assert len(members) == MAX_MEMBERS
    left = (set(names.values()) - {m.address for m in members}).pop()
    view = ReplicaSetView(
        members=members,
        primary="n0:1",
        active_voters=MAX_VOTERS,
        healthy=frozenset(m.address for m in members),
        registered=names,
        joining=frozenset({left}),
    )
    assert next_change(view) is None


def test_why_a_member_must_stay_names_who_is_missing():
    members = initial_members(nodes("abc"))
    assert removal_blocker(members, addresses_for("abc"), address_for("a")) is None
    assert "b cannot be reached" in (
        removal_blocker(members, addresses_for("ac"), address_for("a")) or ""
    )
    assert "only one" in (removal_blocker(members[:1], addresses_for("a"), address_for("a")) or "")
    assert removal_blocker(members, addresses_for("a"), address_for("d")) is None, "it is none"


NAMES = "abcdefghijkl"
SOME = st.sets(st.sampled_from(NAMES))


@given(st.sets(st.sampled_from(NAMES), min_size=1), SOME, SOME, SOME)
def test_membership_converges_to_the_registry_in_safe_steps(began, wanted, silent, late):
    members = initial_members(nodes("".join(began)))
    primary = next((m.address for m in members if m.votes and m.name not in silent), None)
    healthy = addresses_for("".join(set(NAMES) - silent))
    if primary is None or sum(m.address in healthy for m in voters(members)) * 2 <= len(
        voters(members)
    ):
        return  # there is no primary, so nobody asks

    view = ReplicaSetView(
        members=members,
        primary=primary,
        active_voters=len(voters(members)),
        healthy=healthy,
        dead=addresses_for("".join(silent - late)),
        registered=nodes("".join(sorted(wanted))),
        joining=frozenset(),
    )

    for _ in range(100):
        present = {m.address for m in view.members}
        view = msgspec.structs.replace(
            view, joining=(set(view.registered.values()) & healthy) - present
        )
        change = next_change(view)
        if change is None:
            break
        if isinstance(change, StepDown):
            others = [m for m in voters(view.members) if m.address in healthy - {view.primary}]
            view = msgspec.structs.replace(view, primary=others[0].address)
            continue

        after = apply_change(view.members, change)
        before_votes, after_votes = set(voters(view.members)), set(voters(after))
        assert len(before_votes - after_votes) <= 1
        assert len(after_votes - before_votes) <= 1
        assert len(after_votes) <= MAX_VOTERS
        assert view.primary in {m.address for m in after}
        assert len({m.id for m in after}) == len(after)
        assert sum(m.address in healthy for m in after_votes) * 2 > len(after_votes)

        view = msgspec.structs.replace(view, members=after, active_voters=len(after_votes))
    else:
        raise AssertionError("membership does not converge")

    present = {m.address for m in view.members}
    assert set(view.registered.values()) & healthy <= present, "a healthy node is missing"


def test_node_reusing_a_member_address_renames_that_member():
    view = make_view("abc", silent="b", registered={"a": address_for("a"), "b": address_for("c")})
    first = next_change(view)
    assert first == RenameMember(member=view.members[2], name="b")
    renamed = msgspec.structs.replace(view, members=apply_change(view.members, first))
    assert next_change(renamed) == RemoveMember(member=view.members[1])


def test_members_keep_their_names_when_all_addresses_change():
    members = initial_members(nodes("abc"))
    moved = update_addresses(
        members, {"a": address_for("b"), "b": address_for("x"), "c": address_for("y")}
    )
    assert [(m.name, m.address) for m in moved] == [
        ("a", address_for("b")),
        ("b", address_for("x")),
        ("c", address_for("y")),
    ]
    assert [m.id for m in moved] == [1, 0, 2], "MongoDB knows an address by its id"
    assert [
        m.name for m in update_addresses(members, {"a": address_for("c"), "b": address_for("x")})
    ] == ["a", "b"]
