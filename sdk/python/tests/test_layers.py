import random
from collections.abc import Mapping

from quorate import Change, KeyValue, Tree
from quorate._layers import _Layers, with_changes


def change_of(key: str, revision: int, *, deletes: bool = False) -> Change:
    return Change(key, None if deletes else KeyValue(key, b"", 1, revision, 1, 0))


def test_each_state_stays_equal_to_a_copied_dict() -> None:
    draw, names = random.Random(1), [f"/{number}" for number in range(60)]
    states: list[tuple[Mapping[str, KeyValue], dict[str, KeyValue]]] = [({}, {})]
    for revision in range(300):
        changes = [change_of(key, revision, deletes=draw.random() < 0.3) for key in draw.choices(names, k=3)]
        keys, model = states[-1]
        changed = model | {change.key: change.kv for change in changes}
        states.append((with_changes(keys, changes), {key: kv for key, kv in changed.items() if kv}))
    for keys, model in states:
        tree = Tree(keys, 1, 0)
        assert (len(tree), list(tree.items())) == (len(model), sorted(model.items()))
        assert [tree.get(name) for name in names] == [model.get(name) for name in names]


def test_few_changes_of_a_large_cache_copy_its_keys() -> None:
    keys = with_changes({}, (change_of(f"/{number}", 1) for number in range(10_000)))
    copies = 0
    for number in range(1000):
        keys = with_changes(keys, [change_of(f"/{number}", 2)])
        copies += not isinstance(keys, _Layers)
    assert 0 < copies <= 10
