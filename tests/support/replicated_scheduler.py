"""Two schedulers that get the same calls, like two members of a Raft group."""

from pyswarm.scheduler import Scheduler


class ReplicatedScheduler:
    """One member is loaded from a dump after every ``load_every`` calls. It must return exactly
    what the original returns."""

    def __init__(self, load_every, may_defer=False, **plugins):
        self.original, self._loaded = (Scheduler(may_defer=may_defer, **plugins) for _ in range(2))
        self._load_every, self._plugins, self._calls = load_every, plugins, 0

    def load(self):
        self._loaded = Scheduler.load(self._loaded.dump(), **self._plugins)

    def __getattr__(self, name):
        member = getattr(self.original, name)
        if not callable(member):
            assert getattr(self._loaded, name) == member, f"{name} differs after loading"
            return member

        def call(*arguments):
            self._calls += 1
            if self._calls % self._load_every == 0:
                self.load()
            result = member(*arguments)
            assert getattr(self._loaded, name)(*arguments) == result, (
                f"{name} differs after loading"
            )
            return result

        return call
