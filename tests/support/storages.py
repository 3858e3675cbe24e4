"""A custom storage in memory."""


class DictStorage:
    """Records its ``calls``. From the call ``fails_at`` on, it raises ``error``; if ``is_applied``,
    only after making the changes."""

    def __init__(self, data=()):
        self.data, self.calls = dict(data), []
        self.error, self.fails_at, self.is_applied = None, 0, False

    def load(self):
        return dict(self.data)

    def write(self, changes):
        fails = self.error and len(self.calls) >= self.fails_at
        self.calls.append(dict(changes))
        if self.is_applied or not fails:
            self.data.update(changes)
            for key in [key for key, value in changes.items() if value is None]:
                del self.data[key]
        if fails:
            raise self.error
