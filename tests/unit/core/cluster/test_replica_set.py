"""Who becomes a member of the cluster's MongoDB, who stops to be one, and in which steps."""

from collections.abc import Mapping

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from accord.core.cluster.replica_set import (
    MOST_MEMBERS,
    MOST_VOTERS,
    Add,
    GiveVote,
    Remove,
    Rename,
    SetMember,
    SetView,
    StepDown,
    apply,
    first_members,
    moved_to,
    next_change,
    voters,
    why_it_must_stay,
)


def at(name: str) -> str:
    return f"{name}.example:27017"


def nodes(names: str) -> Mapping[str, str]:
    return {name: at(name) for name in names}


def a_view(names: str, *, silent: str = "", **changes) -> SetView:
    """Members of these names, all registered and healthy but for the silent; the first is primary."""
    members = first_members(nodes(names))
    view = SetView(
        members=members,
        primary=at(names[0]),
        voting=len(voters(members)),
        healthy=frozenset(at(n) for n in names if n not in silent),
        registered=nodes(names),
    )
    return msgspec.structs.replace(view, **changes)


def joining(names: str) -> frozenset[str]:
    return frozenset(at(name) for name in names)


def test_a_set_that_is_as_registered_is_left_alone():
    assert next_change(a_view("abc")) is None


def test_a_node_that_registers_becomes_a_member_with_a_vote():
    change = next_change(a_view("a", registered=nodes("ab"), joining=joining("b")))
    assert change == Add(member=SetMember(id=1, name="b", address=at("b")))


def test_nodes_are_added_one_after_the_other():
    view = a_view("a", registered=nodes("abc"), joining=joining("bc"))
    first = next_change(view)
    assert isinstance(first, Add)
    grown = msgspec.structs.replace(
        view, members=apply(view.members, first), healthy=joining("ab"), joining=joining("c")
    )
    assert next_change(grown) is None, "b does not count yet"
    second = next_change(msgspec.structs.replace(grown, voting=2))
    assert isinstance(second, Add)
    assert second.member.name == "c"


def test_a_node_that_does_not_answer_is_not_added():
    assert next_change(a_view("a", registered=nodes("ab"))) is None


def test_a_silent_member_stays():
    assert next_change(a_view("abc", silent="c", dead=joining("c"))) is None


def test_a_silent_member_goes_where_that_is_asked_for():
    change = next_change(a_view("abc", silent="c", registered=nodes("ab")))
    assert isinstance(change, Remove)
    assert change.member.name == "c"


def test_a_new_node_takes_the_place_of_one_dead_member_in_the_same_step():
    view = a_view(
        "abcde",
        silent="de",
        dead=joining("de"),
        registered=nodes("abcdef"),
        joining=joining("f"),
    )
    change = next_change(view)
    assert isinstance(change, Add)
    assert change.instead_of
    assert change.instead_of.name == "d"
    assert change.member.id not in {m.id for m in view.members}, "it would pass for the dead one"
    assert [m.name for m in apply(view.members, change)] == ["a", "b", "c", "e", "f"]


def test_a_member_that_is_silent_for_a_moment_keeps_its_place():
    view = a_view("abc", silent="c", registered=nodes("abcd"), joining=joining("d"))
    change = next_change(view)
    assert isinstance(change, Add)
    assert change.instead_of is None


def test_a_node_that_comes_back_at_another_address_is_another_member():
    moved = {**nodes("ab"), "c": "c.example:27018"}
    view = a_view("abc", silent="c", registered=moved, joining=frozenset({"c.example:27018"}))
    gone = next_change(view)
    assert isinstance(gone, Remove)
    assert gone.member.address == at("c")
    rest = msgspec.structs.replace(view, members=apply(view.members, gone), voting=2)
    back = next_change(rest)
    assert isinstance(back, Add)
    assert back.member.address == "c.example:27018"


def test_a_leaving_primary_hands_over_first():
    assert next_change(a_view("abc", registered=nodes("bc"))) == StepDown()


def test_the_last_member_stays():
    assert next_change(a_view("a", registered={})) is None


def test_a_healthy_member_goes_only_where_the_others_can_decide_without_it():
    assert next_change(a_view("abc", silent="c", registered=nodes("ac"))) is None
    change = next_change(a_view("abc", registered=nodes("ac")))
    assert isinstance(change, Remove)


def test_only_what_is_silent_is_removed_while_a_new_member_does_not_count():
    assert next_change(a_view("abc", voting=2, registered=nodes("ac"))) is None
    change = next_change(a_view("abc", voting=2, silent="b", registered=nodes("ac")))
    assert isinstance(change, Remove)


def test_a_new_member_that_died_while_it_copied_makes_room_for_another():
    view = a_view("abc", silent="c", voting=2, registered=nodes("abcd"), joining=joining("d"))
    assert next_change(view) is None, "it may come back"
    change = next_change(msgspec.structs.replace(view, dead=joining("c")))
    assert isinstance(change, Remove)
    assert change.member.name == "c"


def test_the_eighth_member_has_no_vote_until_there_is_room():
    names = "abcdefg"
    change = next_change(a_view(names, registered=nodes(names + "h"), joining=joining("h")))
    assert isinstance(change, Add)
    assert not change.member.votes
    eight = a_view(names + "h")
    assert next_change(eight) is None
    seven = msgspec.structs.replace(
        eight, members=eight.members[1:], primary=at("b"), voting=6, registered=nodes("bcdefgh")
    )
    change = next_change(seven)
    assert isinstance(change, GiveVote)
    assert change.member.name == "h"
    assert len(voters(apply(seven.members, change))) == MOST_VOTERS


def test_there_are_never_more_members_than_mongodb_allows():
    names = {f"n{i}": f"n{i}:1" for i in range(MOST_MEMBERS + 1)}
    members = first_members(names)
    assert len(members) == MOST_MEMBERS
    left = (set(names.values()) - {m.address for m in members}).pop()
    view = SetView(
        members=members,
        primary="n0:1",
        voting=MOST_VOTERS,
        healthy=frozenset(m.address for m in members),
        registered=names,
        joining=frozenset({left}),
    )
    assert next_change(view) is None


def test_why_a_member_must_stay_names_who_is_missing():
    members = first_members(nodes("abc"))
    assert why_it_must_stay(members, joining("abc"), at("a")) is None
    assert "b cannot be reached" in (why_it_must_stay(members, joining("ac"), at("a")) or "")
    assert "only one" in (why_it_must_stay(members[:1], joining("a"), at("a")) or "")
    assert why_it_must_stay(members, joining("a"), at("d")) is None, "it is none"


NAMES = "abcdefghijkl"
SOME = st.sets(st.sampled_from(NAMES))


@given(st.sets(st.sampled_from(NAMES), min_size=1), SOME, SOME, SOME)
def test_whatever_is_registered_comes_about_in_steps_that_are_safe(began, wanted, silent, late):
    members = first_members(nodes("".join(began)))
    primary = next((m.address for m in members if m.votes and m.name not in silent), None)
    healthy = joining("".join(set(NAMES) - silent))
    if primary is None or sum(m.address in healthy for m in voters(members)) * 2 <= len(
        voters(members)
    ):
        return  # there is no primary, so nobody asks
    view = SetView(
        members=members,
        primary=primary,
        voting=len(voters(members)),
        healthy=healthy,
        dead=joining("".join(silent - late)),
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
        after = apply(view.members, change)
        before_votes, after_votes = set(voters(view.members)), set(voters(after))
        assert len(before_votes - after_votes) <= 1
        assert len(after_votes - before_votes) <= 1
        assert len(after_votes) <= MOST_VOTERS
        assert view.primary in {m.address for m in after}
        assert len({m.id for m in after}) == len(after)
        assert sum(m.address in healthy for m in after_votes) * 2 > len(after_votes)
        view = msgspec.structs.replace(view, members=after, voting=len(after_votes))
    else:
        raise AssertionError("it never ends")
    present = {m.address for m in view.members}
    assert set(view.registered.values()) & healthy <= present, "who registers and answers is in"


def test_a_node_that_has_the_address_of_a_dead_one_is_called_by_its_own_name():
    view = a_view("abc", silent="b", registered={"a": at("a"), "b": at("c")})
    first = next_change(view)
    assert first == Rename(member=view.members[2], name="b")
    renamed = msgspec.structs.replace(view, members=apply(view.members, first))
    assert next_change(renamed) == Remove(member=view.members[1])


def test_members_that_have_all_moved_are_the_same_members_elsewhere():
    members = first_members(nodes("abc"))
    moved = moved_to(members, {"a": at("b"), "b": at("x"), "c": at("y")})
    assert [(m.name, m.address) for m in moved] == [("a", at("b")), ("b", at("x")), ("c", at("y"))]
    assert [m.id for m in moved] == [1, 0, 2], "MongoDB knows an address by its id"
    assert [m.name for m in moved_to(members, {"a": at("c"), "b": at("x")})] == ["a", "b"]
