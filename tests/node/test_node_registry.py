"""The service registry gives each id to one service, and calls the services in a fixed order."""

from types import SimpleNamespace

import pytest

from totemd.limits import SERVICE_ID_MAX
from totemd.node.registry import ServiceRegistry


def service(service_id, calls):
    return SimpleNamespace(
        service_id=service_id, name="test", message_kinds=1, retry_pending=lambda: calls.append(service_id)
    )


@pytest.mark.parametrize("service_id", [1, 33, SERVICE_ID_MAX + 1])
def test_a_used_or_too_large_id_is_rejected(service_id):
    registry = ServiceRegistry()
    registry.add(service(1, []))
    registry.add_internal(33, service(33, []))
    with pytest.raises(ValueError, match=f"invalid service id {service_id}"):
        registry.add(service(service_id, []))


def test_internal_services_retry_last_and_have_no_counters():
    registry, calls = ServiceRegistry(), []
    registry.add_internal(33, service(33, calls))
    assert not registry.traffic.entries()
    registry.add(service(1, calls))
    registry.retry_pending()
    assert calls == [1, 33]
    assert list(registry.published) == [1]
