"""A JupyterHub spawner that runs each user's server as a service.

Put this file on the hub's import path, and add these lines to ``jupyterhub_config.py``:

    c.JupyterHub.spawner_class = "jupyterhub_spawner.PyswarmSpawner"
    c.PyswarmSpawner.url = "pyswarm://swarm.example.com"
    c.PyswarmSpawner.secret = os.environ["PYSWARM_SECRET"]
    c.PyswarmSpawner.service_options = {"image": "quay.io/jupyter/base-notebook"}

Without an image, the servers are processes of the node's user, and can read each other's files.
The spawner keeps no state, so a restarted hub finds its servers again.

Each server works in its own volume, which is never removed; files elsewhere are not kept, so leave
``notebook_dir`` unset. A volume is local to its node, so a node label brings the server back there.
While that node is down, the server cannot start. Remove the node to start with an empty volume.
"""

from asyncio import Lock
from contextlib import suppress
from hashlib import sha256

from jupyterhub.spawner import Spawner
from traitlets import Dict, Instance, Unicode

from pyswarm import Cluster, NotFound

TOKEN_VARIABLES = ("JUPYTERHUB_API_TOKEN", "JPY_API_TOKEN")
# The node chooses the port and the volume's path, so a shell has to pass them on.
URL = "http://0.0.0.0:$PYSWARM_PORT_8888_TCP$JUPYTERHUB_SERVICE_PREFIX"
LAUNCH = ["sh", "-c", f'cd "$PYSWARM_MOUNT_1" && JUPYTERHUB_SERVICE_URL="{URL}" exec "$@"', "sh"]


class PyswarmSpawner(Spawner):
    url = Unicode(help="The swarm's pyswarm:// or unix:// URL.").tag(config=True)
    secret = Unicode(None, allow_none=True, help="The secret for pyswarm://.").tag(config=True)
    service_options = Dict(help="Further keywords of services.create.").tag(config=True)
    starting = Instance(Lock, args=())

    @property
    def service_name(self) -> str:
        """The name of the service, secret, volume and node label. A user's name may be invalid."""
        return "jupyter-" + sha256(f"{self.user.name}/{self.name}".encode()).hexdigest()[:16]

    async def start(self) -> tuple[str, int]:
        env = {key: value for key, value in self.get_env().items() if key not in TOKEN_VARIABLES}
        sizes = {"limit_memory": self.mem_limit, "reserve_memory": self.mem_guarantee}
        sizes |= {"limit_cpu": self.cpu_limit, "reserve_cpu": self.cpu_guarantee}
        options = {key: size for key, size in sizes.items() if size} | self.service_options
        async with self.starting, Cluster.connect(self.url, secret=self.secret) as cluster:
            await self.stop()  # a hub that was killed during a start may have left the secret
            homes = await cluster.nodes.list(node_label=self.service_name)
            at_home = [f"node.id=={node.id}" for node in homes]
            token = await cluster.secrets.create(self.service_name, self.api_token)
            service = await cluster.services.create(
                self.service_name,
                command=[*LAUNCH, *self.cmd, *self.get_args()],
                # Variables are templates, so braces in them must be escaped.
                env={key: str(value).replace("{{", '{{"{{"}}') for key, value in env.items()},
                env_secrets=dict.fromkeys(TOKEN_VARIABLES, token),
                labels={"jupyterhub.user": self.user.name},
                mounts=[f"{self.service_name}:/home/jovyan/work", *options.pop("mounts", ())],
                constraints=[*at_home, *options.pop("constraints", ())],
                ports=["8888@host"],
                ready="tcp:8888",
                restart_condition="none",  # a replacement would have another address
                **options,
            )
            outcome = await service.wait_converged()
            node = await cluster.nodes.get(outcome.tasks[0].node_id)
            await node.update(label_add={self.service_name: "volume"})
            return await cluster.address(outcome.tasks[0], 8888)

    async def poll(self) -> int | None:
        if self.starting.locked():
            return None
        async with Cluster.connect(self.url, secret=self.secret) as cluster:
            service = await cluster.services.get(self.service_name, default=None)
            if service and await service.running():
                return None
        await self.stop()  # the hub does not stop a server that has ended, or has lost its node
        return 0

    async def stop(self, now: bool = False) -> None:
        async with Cluster.connect(self.url, secret=self.secret) as cluster:
            with suppress(NotFound):
                await (await cluster.services.get(self.service_name)).remove(wait=True)
            with suppress(NotFound):
                await (await cluster.secrets.get(self.service_name)).remove()
