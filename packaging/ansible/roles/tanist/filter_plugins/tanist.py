"""Filters that write Tanist's TOML files and interpret `tanist status --json`."""

import json
import re
from collections.abc import Mapping
from typing import Any

Document = Mapping[str, Any]


def toml_pairs(table: Document) -> list[str]:
    """Sorts the keys, so that reordering variables restarts nothing. TOML has no null, so such keys are omitted."""
    return [
        f"{key if re.fullmatch('[A-Za-z0-9_-]+', key) else toml_value(key)} = {toml_value(value)}"
        for key, value in sorted(table.items())
        if value is not None
    ]


def toml_value(value: object) -> str:
    if isinstance(value, Mapping):
        return "{ " + ", ".join(toml_pairs(value)) + " }"
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(map(toml_value, value)) + "]"
    # str() also decrypts a value from Ansible Vault.
    return json.dumps(value if isinstance(value, (int, float)) else str(value), ensure_ascii=False)


def toml(document: Document) -> str:
    sections = {key: value for key, value in document.items() if isinstance(value, Mapping)}
    lines = toml_pairs({key: value for key, value in document.items() if key not in sections})
    for name, section in sorted(sections.items()):
        lines += ["", f"[{name}]", *toml_pairs(section)]
    return "\n".join(lines)


def databases_file(roles: Document, databases: Document) -> str:
    """The file for `tanist databases apply`. A name without a value declares an object with the defaults."""
    sections = {"roles": roles, "databases": databases}
    return toml({key: {name: table or {} for name, table in tables.items()} for key, tables in sections.items()})


def fixed_keys(declaration: str) -> dict[str, str]:
    """The keys that identify a member and its data, from a file that `toml` wrote."""
    top_level = declaration.split("\n[")[0]
    pairs = re.findall(r'^(address|cluster|data_dir|kind|name) = (".*")$', top_level, re.MULTILINE)
    return {key: json.loads(value) for key, value in pairs}


def initial_settings(config: Document, wanted: Document) -> dict[str, Any]:
    """The cluster settings that a declaration implies. A settings file that omitted them would reset them."""
    keys = {**config, **config.get("first_start", {})}
    names = ("durability", "failure_detection_ms", "hba", "memory_mb", "parameters", "trusted_proxies", "wal_volume_mb")
    settings = {key: keys[key] for key in names if key in keys}
    if keys.get("wal_segment_mb") == 64:
        settings["parameters"] = {"min_wal_size": "128MB", **settings.get("parameters", {})}
    # A file without this section leaves the proxy settings as they are.
    if "proxy" in wanted:
        settings["proxy"] = {"log_connections": True, "pool": {"resolve_autocommit": True}}
    if "backup" in wanted:
        settings["backup"] = keys.get("backup", {})
    return settings


def creation_keys(declaration: str) -> dict[str, str]:
    """The keys that only a new cluster uses, with their values in TOML, from a file that `toml` wrote."""
    keys, prefix = {}, ""
    for line in declaration.splitlines():
        key, _, value = line.partition(" = ")
        if line.startswith("["):
            prefix = line.strip("[]") + "."
        elif value and (prefix in ("first_start.", "restore.") or prefix + key == "durability"):
            keys[prefix + key] = value
    return keys


def ignored_edits(new: str, old: str, config: Document, wanted: Document) -> list[str]:
    """The added or changed keys that neither an existing cluster nor the role's settings would apply."""
    applied = initial_settings(config, wanted) if wanted else {}
    edited = creation_keys(new).items() - creation_keys(old).items()
    return sorted(key for key, _ in edited if key.removeprefix("first_start.") not in applied)


def seed_host(seed: str) -> str:
    """A seed without its port and brackets."""
    return seed.partition(":")[0] if seed.count(":") == 1 else seed.lstrip("[").partition("]")[0]


def healthy_members(status: Document) -> set[str]:
    return {m["name"] for m in status["members"] if m["standing"] == "voter" and m["state"] in ("running", "streaming")}


def is_ready(result: Document, name: str) -> bool:
    """Whether the cluster is writable and the member is healthy. `result` is that of the status command."""
    if result.get("rc") != 0:
        return False
    status = json.loads(result["stdout"])
    return bool(status["writable"]) and name in healthy_members(status)


def can_stop(result: Document, name: str) -> bool:
    """Whether the cluster tolerates the loss of any member, or this member is the only one that is down."""
    if result.get("rc") != 0:
        return False
    status = json.loads(result["stdout"])
    down = {member["name"] for member in status["members"]} - healthy_members(status)
    is_busy = status["restarts"] or status["switchover"]
    return not is_busy and (status["outlook"]["may_fail"] > 0 or down == {name})


def update_rank(result: Document, name: str) -> int:
    """Unhealthy members go first, because the change may repair them. The primary goes last, to move only once."""
    if not is_ready(result, name):
        return 0
    return 2 if json.loads(result["stdout"])["leader"] == name else 1


class FilterModule:
    def filters(self) -> dict[str, object]:
        of_files = (toml, databases_file, fixed_keys, initial_settings, ignored_edits, seed_host)
        filters = (*of_files, is_ready, can_stop, update_rank)
        return {f"tanist_{function.__name__}": function for function in filters}
