"""The form in which a service's grants are stored while managers of 1.0 may read them."""

import pytest

from pyswarm._base.machine import Reason
from pyswarm._core.node.access import for_older_managers
from pyswarm._core.store import Store
from pyswarm.model import Extension, ExtensionSpec, Grants, Resource, ResourceSpec


@pytest.mark.parametrize(("format", "stored"), [(7, "Old:eu-*"), (8, "Old:EU-*")])
def test_only_names_of_kinds_that_ignore_case_are_lowered(format, stored):
    tx = Store().begin(1, 0.0)
    tx.format = format
    tx.create(Extension("kind", ExtensionSpec("Old")), Reason("test"))
    tx.create(Resource("object", ResourceSpec("Old/a", "Old")), Reason("test"))
    usable = for_older_managers(tx, Grants(read=["New:A*", "Old"], write=["Old:EU-*"]))
    assert usable == Grants(read=["New:A*", "Old"], write=[stored])
