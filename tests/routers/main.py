"""Takes one cluster with all routers through a table of events. Start it with tools/routers.

After each event, every router must serve again, no write may have reached a standby and no read a stale one, and
`tanist status` must agree. The hosts' own addresses, routes and DNS records must be intact.
"""

import argparse
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

import events
from clients import Clients
from installation import MEMBERS, Installation, run, wait_until

# Four that `tanist steer` updates, and two virtual IPs.
ROUTER_COUNT = 6


def status_agrees(site: Installation) -> bool:
    status = site.status()
    routers = status.get("routers", [])
    if len(routers) != ROUTER_COUNT or any(router["points_at"] != status["leader"] for router in routers):
        raise RuntimeError(f"status shows {routers}")
    return not any(problem["code"] in ("TAN0523", "TAN0833") for problem in status["problems"])


def harm_to_hosts(site: Installation) -> list[str]:
    found = []
    for name in MEMBERS:
        if f"{site.address[name]}/24" not in site.on(name, "ip", "address"):
            found.append(f"{name} has lost its address")
        route = site.on(name, "ip", "-6", "route", "show", "fd86::/64")
        if not route or "expires" in route:
            found.append(f"{name} has lost its permanent IPv6 route: '{route}'")
        record = run("dig", "+noall", "+answer", f"@{site.address['ns']}", f"{name}.shop.test", "ANY").split()
        if record[1:] != ["5", "IN", "A", site.address[name]]:
            found.append(f"the company's record of {name} was changed: {record}")
    return found


def take(site: Installation, clients: Clients, event: events.Event) -> list[str]:
    began = time.time()
    event(site, clients)
    wait_until(site.is_whole, "the cluster to settle")
    clients.wait_until_served()
    wait_until(lambda: status_agrees(site), "status to agree")
    print(f"{event.__name__}: longest waits: {clients.longest_waits(began)}", flush=True)
    return [f"{event.__name__}: {fault}" for fault in clients.faults(began) + harm_to_hosts(site)]


def main() -> None:
    by_name = {event.__name__: event for event in events.ALL}
    parser = argparse.ArgumentParser(prog="tools/routers", description=__doc__)
    parser.add_argument("--binary", type=lambda path: Path(path).resolve(), default="target/debug/tanist")
    parser.add_argument("--haproxy", default="haproxy", help="the HAProxy program")
    parser.add_argument("--all", action="store_true", help="the whole table, instead of its first events")
    parser.add_argument("--event", action="append", choices=by_name, help="only this event; may be repeated")
    args = parser.parse_args()
    chosen = [by_name[name] for name in args.event or []] or (events.ALL if args.all else events.BRIEF)
    run("ip", "link", "set", "lo", "up")
    for private in "/run/netns", "/dev/shm":
        run("mount", "--mkdir", "-t", "tmpfs", "routers", private)
    directory = tempfile.mkdtemp(prefix="tanist-routers.", dir="/var/tmp")
    os.chmod(directory, 0o755)
    os.chdir(directory)
    faults = []
    try:
        site = Installation(args.binary, args.haproxy)
        site.install()
        clients = Clients(site)
        clients.wait_until_served()
        for event in chosen:
            faults += take(site, clients, event)
    except RuntimeError as error:
        faults.append(str(error))
    if faults:
        sys.exit("\n".join([*faults, f"The logs are in {directory}"]))
    for member in site.members:
        site.power_off(member)
    shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
