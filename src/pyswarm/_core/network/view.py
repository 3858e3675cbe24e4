"""A node's view of the services with published ports and of their tasks, as the leader sent it."""

from collections.abc import Sequence

from pyswarm.model.session import Backend, Frontend, Traffic


class TrafficView:
    """The services and tasks behind published ports, from a full set and the differences since."""

    def __init__(self) -> None:
        self.frontends: dict[str, Frontend] = {}
        self._backends: dict[str, Backend] = {}
        self._of_service: dict[str, dict[str, Backend]] = {}

    def backends(self, service_id: str) -> Sequence[Backend]:
        """Return the tasks of a service that take connections, in order of arrival."""
        return tuple(self._of_service.get(service_id, {}).values())

    def learn(self, news: Traffic) -> tuple[str, ...]:
        """Apply the leader's update; return the ids of the services that changed."""
        touched: dict[str, None] = {}
        if news.full:
            touched.update(dict.fromkeys([*self.frontends, *self._of_service]))
            self.frontends.clear()
            self._backends.clear()
            self._of_service.clear()
        for frontend in news.frontends:
            self.frontends[frontend.service_id] = frontend
            touched[frontend.service_id] = None
        for id in news.removed_frontends:
            if self.frontends.pop(id, None) is not None:
                touched[id] = None
        for backend in news.backends:
            self._drop(backend.task_id, touched)
            self._backends[backend.task_id] = backend
            self._of_service.setdefault(backend.service_id, {})[backend.task_id] = backend
            touched[backend.service_id] = None
        for id in news.removed_backends:
            self._drop(id, touched)
        return tuple(touched)

    def _drop(self, task_id: str, touched: dict[str, None]) -> None:
        old = self._backends.pop(task_id, None)
        if old is not None:
            tasks = self._of_service[old.service_id]
            del tasks[task_id]
            if not tasks:
                del self._of_service[old.service_id]
            touched[old.service_id] = None
