"""Network namespaces on a bridge, laid out like those of `tanist playground up --isolate`."""

import subprocess
from collections.abc import Sequence

NETWORKS_MAX = 250


def run(command: str, check: bool = True) -> bool:
    return subprocess.run(command.split(), check=check, capture_output=True, timeout=60).returncode == 0


class Network:
    """Addresses of the nodes. They share the loopback interface until `isolate` is called."""

    def __init__(self, nodes: Sequence[str]) -> None:
        self.bridge = ""
        self.host = "127.0.0.1"
        self.address = dict.fromkeys(nodes, self.host)

    def isolate(self) -> None:
        """Gives each node a namespace. Requires root."""
        for number in range(1, NETWORKS_MAX):
            if run(f"ip link add tbench{number} type bridge", check=False):
                break
        else:
            raise RuntimeError("could not create a network bridge")
        self.bridge, self.host = f"tbench{number}", f"10.86.{number}.254"
        run(f"ip addr add {self.host}/24 dev {self.bridge}")
        run(f"ip link set {self.bridge} up")
        for index, node in enumerate(self.address, 1):
            name = f"{self.bridge}-{node}"
            self.address[node] = f"10.86.{number}.{index}"
            run(f"ip netns add {name}")
            run(f"ip link add {name} type veth peer name eth0 netns {name}")
            run(f"ip link set {name} master {self.bridge} up")
            run(f"ip -n {name} addr add {self.address[node]}/24 dev eth0")
            run(f"ip -n {name} link set eth0 up")
            run(f"ip -n {name} link set lo up")

    def inside(self, node: str) -> list[str]:
        """The prefix that runs a command on this node; empty for any other name."""
        isolated = self.bridge and node in self.address
        return ["nsenter", f"--net=/run/netns/{self.bridge}-{node}", "--"] if isolated else []

    def cut(self, node: str) -> None:
        """Drops the node's packets in both directions, without notifying either end."""
        run(f"bridge link set dev {self.bridge}-{node} state 0")

    def heal(self, node: str) -> None:
        run(f"bridge link set dev {self.bridge}-{node} state 3")

    def close(self) -> None:
        if self.bridge:
            for node in self.address:
                run(f"ip link delete {self.bridge}-{node}", check=False)
                run(f"ip netns delete {self.bridge}-{node}", check=False)
            run(f"ip link delete {self.bridge}", check=False)
