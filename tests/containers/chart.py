"""Checks the rendered chart without running it. Start it with tools/chart."""

import base64
import shutil
import tomllib
from typing import Any

import yaml
from stage import CHECKOUT, STAGE, attempt, run, step

CHART = "packaging/helm/tanist"
RELEASES = ["7a4e9bcd", "86064053", "6c4d8359"]
EVERY_OPTION = """
enabled: true
nameOverride: db
commonLabels: {team: a}
serviceAccount: {create: true, annotations: {a: b}}
tls: {secretName: a, clientCaSecret: b, clientCrl: true}
settings: {parameters: {jit: false}}
roles: {a: {passwordSecret: {name: a}}}
databases: {a: {owner: a}}
backup: {repository: /a, existingSecret: a, keySecret: b}
restore: {repository: /b, to: latest, existingSecret: c, keySecret: d}
hooks: {podLabels: {a: b}, podAnnotations: {a: b}}
secretName: other
imagePullSecrets: [{name: registry}]
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
firstStart: {user: "", parameters: {jit: false}, hba: [host all all all reject], sql: select 1}
service: {type: LoadBalancer, writePort: 5432, loadBalancerSourceRanges: [10.0.0.0/8], annotations: {a: b}}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
proxies: &pod
  replicas: 5
  antiAffinity: required
  zoneSpread: required
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: rack, whenUnsatisfiable: ScheduleAnyway}]
  nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {}}]}
  priorityClassName: high
  podLabels: {a: b}
  initContainers: [{name: first, image: a}]
  extraContainers: [{name: second, image: a}]
  nodeSelector: {a: b}
  tolerations: [{operator: Exists}]
  podAnnotations: {a: b}
  extraEnv: [{name: TANIST_ZONE, value: a}]
  extraVolumes: [{name: extra, emptyDir: {}}]
  extraVolumeMounts: [{name: extra, mountPath: /extra}]
members: {<<: *pod, antiAffinity: preferred, storageClassName: fast, updateStrategy: OnDelete}
"""
APPLICATION = """
apiVersion: v1
kind: Pod
metadata: {name: application}
spec:
  containers: [{name: application, image: a}]
  initContainers: [{{ include "tanist.sidecar" .Subcharts.tanist }}]
  volumes: [{{ include "tanist.sidecarVolumes" .Subcharts.tanist }}]
"""


def check_chart() -> None:
    assert "ServiceMonitor" not in validate("")
    assert "ServiceMonitor" in validate(EVERY_OPTION)
    for release, values, named in [
        ("shop", "image=", "image"),
        ("shop", "image=a,members.replicas=2", "replicas"),
        ("shop", "image=a,members.replica=3", "replica"),
        ("my.shop", "image=a", "release name"),
        ("shop", "image=a,fullnameOverride=My", "fullnameOverride"),
        ("shop", "image=a,firstStart.sql=a,firstStart.sqlSecret=b", "firstStart.sqlSecret"),
        ("shop", "image=a,backup.repository=/a,settings.backup.repository=/b", "settings.backup.repository"),
        ("shop", "image=a,serviceAccount.annotations.a=b", "serviceAccount.create"),
        ("shop", "image=a,tls.clientCrl=true", "tls.clientCaSecret"),
        ("shop", "image=a,settings.proxy.threads=2", "settings.proxy.threads"),
        ("shop", "image=a,members.readinessLag=64Mi", "readinessLag"),
        ("shop", "image=a,roles.a.password=b", "'password'"),
        ("shop", "image=a,roles.a.passwordSecret.key=b", "'name'"),
        ("shop", "image=a,databases.a.extensions=b", "extensions"),
    ]:
        result = attempt("helm", "template", release, CHART, "--set", values)
        assert result.returncode != 0 and named in result.stderr, result
    check_settings()
    check_databases()
    check_readiness_lag()
    for commit in RELEASES:
        check_released_chart_upgrades(commit)
    check_as_dependency()


def render(values: str, chart: str = CHART) -> dict[str, Any]:
    """Returns the manifests by KIND/NAME."""
    (STAGE / "values.yaml").write_text(f"image: tanist\n{values}")
    manifests = yaml.safe_load_all(run("helm", "template", "shop", chart, "--values", "values.yaml"))
    return {f"{m['kind']}/{m['metadata']['name']}": m for m in manifests}


def check_schemas(manifests: list[Any]) -> None:
    (STAGE / "built-in.yaml").write_text(yaml.safe_dump_all(m for m in manifests if m["kind"] != "ServiceMonitor"))
    run("kubernetes-validate", "--strict", "built-in.yaml")


def validate(values: str) -> set[str]:
    """Returns the kinds that these values render."""
    manifests = list(render(values).values())
    run("helm", "lint", "--strict", CHART, "--values", "values.yaml")
    check_schemas(manifests)

    pods = [m["spec"]["template"] for m in manifests if "template" in m.get("spec", {})]
    for pod in pods:
        assert pod["spec"]["automountServiceAccountToken"] is False
        names = [variable["name"] for variable in pod["spec"]["containers"][0]["env"]]
        assert len(names) == len(set(names)), names
    for manifest in (m for m in manifests if "selector" in m.get("spec", {})):
        spec = manifest["spec"]
        selector = spec["selector"].get("matchLabels", spec["selector"])
        (pod,) = [pod["spec"] for pod in pods if selector.items() <= pod["metadata"]["labels"].items()]
        selector.pop("tanist/checksum", None)
        assert selector.items() <= manifest["metadata"]["labels"].items(), manifest
        targets = [p["targetPort"] for p in spec.get("ports", [])] + [e["port"] for e in spec.get("endpoints", [])]
        assert set(targets) <= {port["name"] for port in pod["containers"][0]["ports"]}, manifest
    return {manifest["kind"] for manifest in manifests}


def check_settings() -> None:
    """Settings keep their types, and neither they nor the number or size of the volumes replace a pod."""
    parameters = {"a.b": '<"é\\$(A)', "jit": False, "random_page_cost": 1.1, "temp_file_limit": 20_000_000}
    settings = {"parameters": parameters, "acks": 1, "hba": ["a", "b"], "proxy": {"hba": [{"type": "host"}]}}
    changed = render(yaml.safe_dump({"settings": settings, "members": {"replicas": 5, "storageSize": "1.5Ti"}}))
    declared = {key: base64.b64decode(value).decode() for key, value in changed["Secret/shop-tanist-declared"]["data"].items()}
    assert repr(tomllib.loads(declared["settings.toml"])) == repr(settings), declared
    assert declared["volume-mb"] == "1572864"
    for name in ["StatefulSet/shop", "Deployment/shop-proxies"]:
        assert changed[name]["spec"]["template"] == render("")[name]["spec"]["template"]


def check_databases() -> None:
    """Names stay text, each role gets its own password file, and no pod is replaced."""
    odd = 'a."b\\$(A)/é'
    roles = {
        "app": {"passwordSecret": {"name": "shop", "key": "app-password"}, "memberOf": [odd]},
        "group": {},
        odd: {"passwordSecret": {"name": "other"}, "login": False, "memberOf": []},
    }
    databases = {odd: {"owner": odd, "extensions": ["citext"], "connect": []}, "plain": {}}
    plain, changed = render(""), render(yaml.safe_dump({"roles": roles, "databases": databases}))
    job = changed["Job/shop-databases"]
    (volume,) = [v["projected"] for v in job["spec"]["template"]["spec"]["volumes"] if v["name"] == "passwords"]
    secrets = [source["secret"] for source in volume["sources"]]
    files = {(s["name"], item["key"]): f"/passwords/{item['path']}" for s in secrets for item in s["items"]}
    assert len(set(files.values())) == 2
    declared = base64.b64decode(changed["Secret/shop-tanist-declared"]["data"]["databases.toml"]).decode()
    assert tomllib.loads(declared) == {
        "roles": {
            "app": {"password_file": files["shop", "app-password"], "member_of": [odd]},
            "group": {},
            odd: {"password_file": files["other", "password"], "login": False, "member_of": []},
        },
        "databases": databases,
    }, declared

    assert "Job/shop-databases" not in plain
    assert "post-install" in job["metadata"]["annotations"]["helm.sh/hook"]
    order = ["Job/shop-apply", "Secret/shop-applied-settings", "Job/shop-databases"]
    hooks = [changed[name]["metadata"] for name in order]
    assert hooks == sorted(hooks, key=lambda hook: (int(hook["annotations"]["helm.sh/hook-weight"]), hook["name"]))
    for manifests, user in [(plain, "app"), (changed, "")]:
        (check,) = manifests["Job/shop-check"]["spec"]["template"]["spec"]["containers"]
        assert {"name": "APP_USER", "value": user} in check["env"]
    for name in ["StatefulSet/shop", "Deployment/shop-proxies"]:
        assert changed[name]["spec"]["template"] == plain[name]["spec"]["template"]


def check_readiness_lag() -> None:
    for values, query in [("", "founding=ok"), ("members: {readinessLag: 64MB}", "founding=ok&lag=64MB")]:
        (member,) = render(values)["StatefulSet/shop"]["spec"]["template"]["spec"]["containers"]
        assert member["readinessProbe"]["httpGet"]["path"] == f"/readiness?{query}"


def check_released_chart_upgrades(commit: str) -> None:
    run("git", "-C", CHECKOUT, "archive", f"--prefix={commit}/", "-o", STAGE / "released.tar", f"{commit}:{CHART}")
    run("tar", "-xf", "released.tar")
    old, new = render("", commit), render("commonLabels: {a: b}")
    for name, manifest in old.items():
        # These Services are named after a checksum, so an upgrade replaces them.
        if name.startswith(("Service/shop-updated-", "Service/shop-proposed-")):
            continue
        for field in ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates", "clusterIP"]:
            assert manifest.get("spec", {}).get(field) == new[name].get("spec", {}).get(field), (commit, name, field)
    # `helm upgrade --reuse-values` renders the new templates with the old defaults.
    shutil.copytree(STAGE / CHART, STAGE / "reused", dirs_exist_ok=True)
    shutil.copy(STAGE / commit / "values.yaml", STAGE / "reused")
    assert render("", "reused") == render("")


def check_as_dependency() -> None:
    parent = STAGE / "parent"
    shutil.copytree(STAGE / CHART, parent / "charts/tanist")
    dependency = "{name: tanist, version: '*', condition: tanist.enabled}"
    (parent / "Chart.yaml").write_text(f"{{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{dependency}]}}")
    (parent / "templates").mkdir()
    (parent / "templates/application.yaml").write_text(APPLICATION)
    manifests = render("tanist: {enabled: true, image: a, nameOverride: db, tls: {clientCaSecret: a}}", "parent")
    assert "Service/shop-db" in manifests and "Service/shop" not in manifests
    check_schemas([manifests["Pod/application"]])
    pod = manifests["Pod/application"]["spec"]
    assert [m["name"] for m in pod["initContainers"][0]["volumeMounts"]] == [v["name"] for v in pod["volumes"]]
    assert "member-secret" not in str(pod)


if __name__ == "__main__":
    with step("chart"):
        check_chart()
