"""Checks the rendered chart without running it."""

import yaml
from stage import STAGE, attempt, run

CHART = "packaging/helm/tanist"
EVERY_OPTION = """
secretName: other
imagePullSecrets: [{name: registry}]
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
firstStart: {user: "", parameters: {jit: false}, hba: [host all all all reject]}
service: {type: LoadBalancer, writePort: 5432, annotations: {a: b}}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
proxies: &pod
  replicas: 5
  antiAffinity: required
  nodeSelector: {a: b}
  tolerations: [{operator: Exists}]
  podAnnotations: {a: b}
  extraEnv: [{name: TANIST_ZONE, value: a}]
  extraVolumes: [{name: extra, emptyDir: {}}]
  extraVolumeMounts: [{name: extra, mountPath: /extra}]
members: {<<: *pod, antiAffinity: preferred, storageClassName: fast}
"""


def check_chart() -> None:
    assert "ServiceMonitor" not in validate("")
    assert "ServiceMonitor" in validate(EVERY_OPTION)
    for release, values, named in [
        ("shop", "image=", "image"),
        ("shop", "image=a,members.replicas=2", "replicas"),
        ("shop", "image=a,members.replica=3", "replica"),
        ("my.shop", "image=a", "release name"),
    ]:
        result = attempt("helm", "template", release, CHART, "--set", values)
        assert result.returncode != 0 and named in result.stderr, result


def validate(values: str) -> set[str]:
    """Returns the kinds that these values render."""
    (STAGE / "values.yaml").write_text(f"image: tanist\n{values}")
    run("helm", "lint", "--strict", CHART, "--values", "values.yaml")
    manifests = list(yaml.safe_load_all(run("helm", "template", "shop", CHART, "--values", "values.yaml")))
    (STAGE / "built-in.yaml").write_text(yaml.safe_dump_all(m for m in manifests if m["kind"] != "ServiceMonitor"))
    run("kubernetes-validate", "--strict", "built-in.yaml")

    pods = [m["spec"]["template"] for m in manifests if "template" in m["spec"]]
    for manifest in manifests:
        spec = manifest["spec"]
        selector = spec["selector"].get("matchLabels", spec["selector"])
        assert selector.items() <= manifest["metadata"]["labels"].items(), manifest
        (pod,) = [pod["spec"] for pod in pods if pod["metadata"]["labels"] == selector]
        assert pod["automountServiceAccountToken"] is False
        targets = [p["targetPort"] for p in spec.get("ports", [])] + [e["port"] for e in spec.get("endpoints", [])]
        assert set(targets) <= {port["name"] for port in pod["containers"][0]["ports"]}, manifest
    return {manifest["kind"] for manifest in manifests}
