"""Spellings that Docker 29 changes or refuses."""

from pyswarm import service_spec
from pyswarm._core.docker_api.client.calls import is_same_service
from pyswarm._core.docker_api.convert.networks import show_attached_network, show_network
from pyswarm.model import DNSConfig, IPAMConfig, IPAMOptions, Network, NetworkSpec


def test_a_name_server_in_another_spelling_is_no_change():
    wanted = service_spec("web", dns=DNSConfig(["FD00:0::1"]))
    assert is_same_service(wanted, service_spec("web", dns=DNSConfig(["fd00::1"])))
    assert not is_same_service(wanted, service_spec("web", dns=DNSConfig(["fd00::2"])))


def test_a_prefix_length_is_shown_without_leading_zeros():
    spec = NetworkSpec("net", ipam=IPAMOptions(configs=(IPAMConfig(subnet="10.32.0.0/024"),)))
    network = Network("id", spec, ipam=(IPAMConfig(subnet="10.32.0.0/24"),))
    shown = str([show_network(network, (1, 52)), show_attached_network(network)])
    assert "10.32.0.0/24" in shown and "/024" not in shown
