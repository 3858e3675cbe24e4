"""The stored form of case-sensitive names."""

from itertools import product

from pyswarm.model.custom_objects.object_names import name_key, stored_name, unescaped


def test_keys_keep_the_identity_order_and_prefixes_of_names():
    characters = '\0 !"0?@AZ[az}~\x7fİß\U0010ffff'
    names = sorted([*characters, *map("".join, product(characters, repeat=2))])
    keys = [name_key(name, True) for name in names]
    assert keys == sorted(keys) and [*map(unescaped, keys)] == names
    for prefix, (name, key) in product(characters, zip(names, keys, strict=True)):
        assert key.startswith(name_key(prefix, True)) == name.startswith(prefix)


def test_the_stored_form_never_changes():
    assert stored_name("Key", "a/B@ é", True) == "Key/a/@B@@!20~0000e9"
