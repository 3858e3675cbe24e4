"""Label selectors in the syntax of Kubernetes."""

import pytest

from pyswarm import InvalidArgument
from pyswarm.model import Resource, ResourceSpec
from pyswarm.model.custom_objects.object_filter import ObjectFilter
from pyswarm.model.labels import label_matcher

LABELS = {"team": "shop", "size": "10", "dn": "cn=a,ou=b", "hosts": "a,b"}


@pytest.mark.parametrize(
    ("matching", "other"),
    [
        ("team==shop", "team==mail"),
        ("team = shop", "team = mail"),
        ("team!=mail", "team!=shop"),
        ("stage!=test", "stage==test"),
        ("team in (mail, shop)", "team in (mail)"),
        ("stage notin (a)", "team notin (mail,shop)"),
        ("!stage", "!team"),
        ("team in (shop,mail), size", "team=shop,stage"),
        ("size>9,size<11", "size>10"),
        ("dn=cn=a,ou=b", "dn=cn=a"),
        ("hosts=a,b", "hosts=a"),
    ],
)
def test_a_selector_selects_and_literal_values_still_match(matching, other):
    resource = Resource("id", ResourceSpec("Key/a", "Key", labels=LABELS))
    for text in matching, other:
        assert label_matcher(text)(LABELS) == (text == matching)
        assert ObjectFilter.of(text).matches(resource) == (text == matching)


@pytest.mark.parametrize("text", ["a in (b", "a in ()", "a not in (b)", "a in ['b']", "a>=1"])
def test_a_selector_with_a_mistake_is_refused(text):
    with pytest.raises(InvalidArgument, match="invalid condition"):
        ObjectFilter.of(text)


@pytest.mark.parametrize("label", ["", " ", ",", [""]])
def test_an_empty_selector_is_refused(label):
    with pytest.raises(InvalidArgument, match="selector is empty"):
        ObjectFilter.of(label)


@pytest.mark.parametrize("label", [{"matchLabels": {"team": "shop"}}, {"team": ["shop", "mail"]}])
def test_a_mapping_with_several_values_for_a_key_is_refused(label):
    for parse in ObjectFilter.of, label_matcher:
        with pytest.raises(InvalidArgument, match="single value"):
            parse(label)
