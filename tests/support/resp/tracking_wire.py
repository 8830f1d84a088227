"""A Redis client that keeps pushes apart from replies."""

from tests.support.resp.wire import Wire
from zephyr.api.access import Role, TokenLine

ALL = "everything"
LINES = [TokenLine(f"app-{role}", role, f"the-secret-of-{role}") for role in (Role.MONITOR, Role.READ, Role.WRITE)]
MONITOR, READ, WRITE = [["AUTH", line.secret] for line in LINES]


class Tracked:
    def __init__(self, wire: Wire):
        self.wire, self.pushes, self.order = wire, [], []

    async def read(self):
        """Return the next reply."""
        while self._is_push(item := await self.wire.read()):
            pass
        self.order.append(item)
        return item

    def _is_push(self, item):
        if type(item) is not list or item[:1] not in ([b"invalidate"], [b"message"], [b"tracking-redir-broken"]):
            return False
        names = item[-1] if type(item[-1]) is list else ["broken" if type(item[-1]) is int else ALL]
        self.pushes += names
        self.order += [("push", name) for name in names]
        return True

    async def __call__(self, *commands):
        self.wire.send(*commands)
        replies = [await self.read() for _ in commands]
        return replies if len(commands) > 1 else replies[0]

    async def told(self):
        """Return the pushes since the last call. The second PING follows those that came behind the first."""
        await self("PING")
        await self("PING")
        del self.order[-2:]
        pushes, self.pushes = self.pushes, []
        return pushes

    async def wait_for(self, *names):
        while not set(names) <= set(self.pushes):
            assert self._is_push(await self.wire.read())


async def tracking(served, options="", **connection):
    client = Tracked(await served.connect(**connection))
    assert (await client("HELLO 3", f"CLIENT TRACKING ON {options}"))[1] == "+OK"
    return client


async def redirected(served, protocol, *logins):
    """Return a tracking client and the receiver of its invalidations."""
    client, receiver = Tracked(await served.connect()), Tracked(await served.connect())
    for one, login in zip((client, receiver), logins, strict=False):
        await one(login)
    number = (await receiver("HELLO 3"))[b"id"]
    assert (await client(f"HELLO {protocol}", f"CLIENT TRACKING ON REDIRECT {number}"))[1] == "+OK"
    return client, receiver
