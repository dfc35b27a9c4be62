"""Runs the pod templates of the chart as Podman containers, with a name server for the headless Service."""

import os
import re
import shutil
import socket
import struct
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from stage import STAGE, attempt, run, wait_until

SUBNET = "10.77.0"
NAME_SERVER = "10.78.0.53"
SEARCH = ["default.svc.cluster.local", "svc.cluster.local", "cluster.local"]


class Network:
    """While `dns_is_down`, queries get no answer, so the resolver waits for its timeout."""

    def __init__(self) -> None:
        self.records: dict[str, str] = {}
        self.dns_is_down = False
        run("podman", "network", "create", "--disable-dns", f"--subnet={SUBNET}.0/24", "pods")
        run("ip", "address", "add", NAME_SERVER, "dev", "lo")
        self.server = socket.socket(type=socket.SOCK_DGRAM)
        self.server.bind((NAME_SERVER, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, client = self.server.recvfrom(512)
            if not self.dns_is_down:
                self.server.sendto(self.answer(query), client)

    def answer(self, query: bytes) -> bytes:
        labels, end = [], 12
        while length := query[end]:
            labels.append(query[end + 1 : end + 1 + length].decode())
            end += 1 + length
        address = self.records.get(".".join(labels))
        wants_ipv4 = query[end + 1 : end + 3] == b"\0\1"
        record = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address) if address and wants_ipv4 else b""
        no_error, no_such_name = 0x8580, 0x8583
        header = struct.pack("!5H", no_error if address else no_such_name, 1, bool(record), 0, 0)
        return query[:2] + header + query[12 : end + 5] + record


@dataclass
class Pod:
    name: str
    workload: Any
    """The spec of a StatefulSet or Deployment."""
    network: Network
    host: int
    """The last byte of the address."""

    def __post_init__(self) -> None:
        self.spec = self.workload["template"]["spec"]
        (self.container,) = self.spec["containers"]
        self.volumes = STAGE / "volumes" / self.name
        self.dns_name = f"{self.name}.{self.workload.get('serviceName')}.{SEARCH[0]}"

    @property
    def address(self) -> str:
        return f"{SUBNET}.{self.host}"

    def start(self) -> None:
        user, limits = self.spec["securityContext"], self.container["securityContext"]
        options = [
            *(f"--name={self.name}", f"--hostname={self.name}", "--network=pods", f"--ip={self.address}"),
            # A reused address keeps its MAC address, so that no ARP cache is stale.
            f"--mac-address=02:00:00:00:00:{self.host:02x}",
            *(f"--dns={NAME_SERVER}", "--dns-option=ndots:5", *(f"--dns-search={domain}" for domain in SEARCH)),
            *(f"--user={user['runAsUser']}:{user['runAsGroup']}", f"--group-add={user['fsGroup']}", "--passwd=false"),
            *(f"--read-only={limits['readOnlyRootFilesystem']}", "--read-only-tmpfs=false", "--no-healthcheck"),
            *(f"--cap-drop={name}" for name in limits["capabilities"]["drop"]),
            *([] if limits["allowPrivilegeEscalation"] else ["--security-opt=no-new-privileges"]),
            *(f"--env={name}={value}" for name, value in self.variables().items()),
        ]
        for mount in self.container["volumeMounts"]:
            mode = "ro" if mount.get("readOnly") else "rw"
            options.append(f"--volume={self.prepare_volume(mount['name'])}:{mount['mountPath']}:{mode}")
        run("podman", "run", "--detach", "--pull=never", *options, self.container["image"], *self.container["args"])
        if "serviceName" in self.workload:
            self.network.records[self.dns_name] = self.address

    def variables(self) -> dict[str, str]:
        values: dict[str, str] = {}
        for entry in self.container["env"]:
            if "value" in entry:
                values[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], entry["value"])
            else:
                values[entry["name"]] = self.resolve(entry["valueFrom"])
        return values

    def resolve(self, source: Any) -> str:
        match source:
            case {"fieldRef": {"fieldPath": path}}:
                return {"metadata.name": self.name, "metadata.labels['topology.kubernetes.io/zone']": ""}[path]
            case {"resourceFieldRef": {"resource": "requests.memory", "divisor": "1Mi"}}:
                return str(int(self.container["resources"]["requests"]["memory"].removesuffix("Gi")) * 1024)
            case {"secretKeyRef": {"name": name, "key": key}}:
                return str((STAGE / f"secret-{name}" / key).read_text())
        raise AssertionError(f"no stand-in for {source}")

    def prepare_volume(self, name: str) -> Path:
        """Applies fsGroup to every file at every start, as some storage drivers do."""
        path = self.volumes / name
        path.mkdir(parents=True, exist_ok=True)
        claims = [claim["metadata"] for claim in self.workload.get("volumeClaimTemplates", [])]
        (volume,) = [volume for volume in self.spec["volumes"] + claims if volume["name"] == name]
        if secret := volume.get("secret"):
            for item in secret["items"]:
                shutil.copy(STAGE / f"secret-{secret['secretName']}" / item["key"], path / item["path"])
                (path / item["path"]).chmod(secret["defaultMode"])
        elif name == "data":
            (path / "lost+found").mkdir(exist_ok=True)
        for file in [path, *path.rglob("*")]:
            if not file.is_symlink():
                os.chown(file, -1, self.spec["securityContext"]["fsGroup"])
                file.chmod(file.stat().st_mode | (0o440 if secret else 0o660) | (0o2110 if file.is_dir() else 0))
        return path

    def port(self, name: str) -> int:
        return next(int(port["containerPort"]) for port in self.container["ports"] if port["name"] == name)

    def passes(self, kind: str) -> bool:
        probe = self.container[f"{kind}Probe"]
        timeout = probe["timeoutSeconds"]
        if command := probe.get("exec"):
            return attempt("podman", "exec", self.name, *command["command"]).returncode == 0
        try:
            get = probe["httpGet"]
            urlopen(f"http://{self.address}:{self.port(get['port'])}{get['path']}", timeout=timeout).close()
        except OSError:
            return False
        return True

    def wait_until_ready(self) -> None:
        wait_until(f"{self.name} is ready", lambda: self.passes("readiness"))

    def wait_until_available(self) -> None:
        """Waits for exactly what a rolling update waits for on Kubernetes 1.34."""
        self.wait_until_ready()
        time.sleep(self.workload.get("minReadySeconds", 0))
        self.wait_until_ready()

    def stop(self) -> None:
        if lifecycle := self.container.get("lifecycle"):
            run("podman", "exec", self.name, *lifecycle["preStop"]["exec"]["command"])
        run("podman", "stop", f"--time={self.spec['terminationGracePeriodSeconds']}", self.name)
        code = run("podman", "inspect", "--format={{.State.ExitCode}}", self.name).strip()
        assert code == "0", f"{self.name} exited with {code}"
        self.remove()

    def remove(self) -> None:
        """Kills the container if it still runs. Only claimed volumes survive."""
        run("podman", "rm", "--force", "--time=0", self.name)
        self.network.records.pop(self.dns_name, None)
        for volume in self.spec["volumes"]:
            shutil.rmtree(self.volumes / volume["name"])
