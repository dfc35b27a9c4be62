"""A Kubernetes namespace with the Secret and the storage that a release needs."""

import json
import os
import secrets
import shutil
from pathlib import Path
from typing import Any

from stage import STAGE, attempt, run, wait_until

VOLUMES = Path("/var/lib/volumes")
# A volume is not reused after its claim is deleted.
VOLUME_COUNT = 16
LABEL = "tanist-test"
LOG_LINES = 60
STORAGE_CLASS = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": "kubernetes.io/no-provisioner",
    "volumeBindingMode": "WaitForFirstConsumer",
    "allowVolumeExpansion": True,
}


class Namespace:
    def __init__(self) -> None:
        self.name = f"test-{secrets.token_hex(3)}"
        self.secrets = {key: secrets.token_hex(32) for key in ["member-secret", "proxy-secret", "app-password"]}
        namespace = manifest("Namespace", self.name)
        namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] = "restricted"
        shared = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.apply(
            namespace,
            STORAGE_CLASS,
            manifest("Secret", "shop", stringData=self.secrets),
            *(create_volume(f"{self.name}-{number}", "ReadWriteOnce") for number in range(VOLUME_COUNT)),
            create_volume(f"{self.name}-backups", "ReadWriteMany"),
            manifest("PersistentVolumeClaim", "backups", spec=shared),
        )

    def kubectl(self, *arguments: str) -> str:
        return str(run("kubectl", "--namespace", self.name, *arguments))

    def get(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("get", "--output=json", *arguments))

    def apply(self, *manifests: Any) -> None:
        (STAGE / "manifests.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests}))
        self.kubectl("apply", "--server-side", "--filename=manifests.json")

    def volume_of(self, member: str) -> Path:
        return VOLUMES / str(self.get("pvc", f"data-{member}")["spec"]["volumeName"])

    def create_repository(self, name: str) -> str:
        """Returns the path that the members see."""
        directory = VOLUMES / f"{self.name}-backups" / name
        directory.mkdir()
        os.chown(directory, 999, 999)
        return f"/backups/{name}"

    def describe(self) -> str:
        report = self.kubectl("get", "pods,pvc", "--output=wide") + self.kubectl("events", "--types=Warning")
        for pod in self.kubectl("get", "pods", "--output=name").split():
            log = attempt("kubectl", "--namespace", self.name, "logs", "--all-containers", f"--tail={LOG_LINES}", pod)
            report += f"==> {pod} <==\n{log.stdout}{log.stderr}"
        return report


def delete_namespaces() -> None:
    """Deletes what any run has left, without waiting for clean shutdowns."""
    for name in run("kubectl", "get", "namespaces", "-l", LABEL, "--output=jsonpath={.items[*].metadata.name}").split():
        kubectl = ["kubectl", "--namespace", name]
        run(*kubectl, "delete", "statefulsets,deployments,replicasets,jobs", "--all", "--cascade=orphan")
        run(*kubectl, "delete", "pods", "--all", "--now", "--wait=false")
        wait_until("the pods are gone", lambda: not run(*kubectl, "get", "pods", "--output=name"))  # noqa: B023
    run("kubectl", "delete", "namespaces,pv", "-l", LABEL, "--wait=false")
    run("kubectl", "uncordon", "node1")
    if VOLUMES.exists():
        shutil.rmtree(VOLUMES)


def manifest(kind: str, name: str, **fields: Any) -> Any:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "labels": {LABEL: ""}}, **fields}


def create_volume(name: str, access_mode: str) -> Any:
    (VOLUMES / name / "lost+found").mkdir(parents=True)
    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "storageClassName": "local",
        "capacity": {"storage": "10Gi"},
        "accessModes": [access_mode],
        "local": {"path": str(VOLUMES / name)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
    }
    return manifest("PersistentVolume", name, spec=spec)
