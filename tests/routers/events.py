"""The events of the table. Each ends with the fault repaired."""

import contextlib
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from clients import STALE_SECONDS_MAX, Clients
from installation import MEMBERS, SPARE, Installation, wait_until

# Long enough for a standby to count as stale.
FAULT_SECONDS = STALE_SECONDS_MAX + 4
THREE_CHECKS_SECONDS = 1


@contextlib.contextmanager
def partition(site: Installation, host: str, others: list[str]) -> Iterator[None]:
    addresses = ", ".join(site.address[other] for other in others)
    chains = (f"chain i {{ type filter hook input priority 0; ip saddr {{ {addresses} }} drop; }}; "
              f"chain o {{ type filter hook postrouting priority 0; ip daddr {{ {addresses} }} drop; }};")
    site.on(host, "nft", f"table ip cut {{ {chains} }}")
    yield
    site.on(host, "nft", "delete table ip cut")


def wait_for_problem(site: Installation, text: str) -> None:
    wait_until(lambda: any(text in problem["what"] for problem in site.status()["problems"]), f"the problem '{text}'")


def switchover(site: Installation, _: Clients) -> None:
    site.switch_over(site.standby())


def crash(site: Installation, clients: Clients) -> None:
    term = site.status()["term"]
    pid = Path(site.primary(), "data/pgdata/postmaster.pid").read_text().split()[0]
    with contextlib.suppress(RuntimeError):
        site.sql(site.primary(), f"copy (select) to program 'kill -9 {pid}'")
    clients.unchecked_until = time.time() + THREE_CHECKS_SECONDS
    wait_until(lambda: site.status()["term"] > term, "a failover")


def power_loss(site: Installation, clients: Clients) -> None:
    lost = site.primary()
    site.power_off(lost)
    clients.wait_until_served()
    site.power_on(lost)


def reload_and_power_loss(site: Installation, clients: Clients) -> None:
    for name, how in ("haproxy", signal.SIGUSR2), ("steered", signal.SIGUSR2), ("pgbouncer", signal.SIGHUP):
        site.processes[name].send_signal(how)
    wait_until(lambda: "Loading success" in Path("steered.log").read_text().partition("Reloading")[2], "the reload")
    clients.wait_until_served()
    power_loss(site, clients)


def primary_cut_from_members(site: Installation, clients: Clients) -> None:
    primary = site.primary()
    others = [name for name in MEMBERS if name != primary]
    with partition(site, primary, others):
        wait_until(lambda: site.sql(others[0], "show in_hot_standby") == "off"
                   or site.sql(others[1], "show in_hot_standby") == "off", "a failover")
        clients.wait_until_served()


def standby_cut_from_members(site: Installation, _: Clients) -> None:
    standby = site.standby()
    with partition(site, standby, [name for name in MEMBERS if name != standby]):
        time.sleep(FAULT_SECONDS)


def standby_stops_replay(site: Installation, _: Clients) -> None:
    standby = site.standby()
    site.sql(standby, "select pg_wal_replay_pause()")
    time.sleep(FAULT_SECONDS)
    site.sql(standby, "select pg_wal_replay_resume()")


def routers_cut_from_members(site: Installation, _: Clients) -> None:
    with partition(site, "lb", list(MEMBERS)):
        wait_for_problem(site, "PgBouncer on lb")
        site.switch_over(site.standby())


def clients_cut(site: Installation, _: Clients) -> None:
    # PostgreSQL itself has no limit for unacknowledged data, and dns-update connects to it directly.
    open_transactions = ("select count(*) from pg_stat_activity where usename = 'shop' and xact_start is not null"
                         " and application_name <> 'dns-update'")
    primary = site.primary()
    site.network.cut("app")
    wait_until(lambda: site.sql(primary, open_transactions) == "0", "the end of the lost clients' transactions")
    site.network.heal("app")


def routers_restart(site: Installation, _: Clients) -> None:
    routers = ("steer", "haproxy", "steered", "pgbouncer")
    for name in routers:
        site.stop(name)
    wait_for_problem(site, "'tanist steer' has stopped")
    site.tanist("router", "forget", "lb")
    wait_until(lambda: not any(router["name"] == "lb" for router in site.status()["routers"]), "lb to be forgotten")
    site.switch_over(site.standby())
    wait_until(site.is_whole, "the former primary to return")
    for name in routers[1:]:
        site.start(name)
    wait_until(lambda: "exec_on_query" in Path("pgbouncer.log").read_text(), "PgBouncer to refuse the standby")
    site.start("steer")


def name_server_away(site: Installation, _: Clients) -> None:
    site.stop("named")
    returns = time.monotonic() + 60
    site.switch_over(site.standby())
    wait_for_problem(site, "DNS updates from lb")
    site.stop("haproxy")
    site.start("haproxy")
    time.sleep(max(0, returns - time.monotonic()))
    site.start("named")


def interface_down_and_up(site: Installation, clients: Clients) -> None:
    """The primary's network is restarted. It must keep its own addresses and routes when the virtual IPs leave."""
    primary = site.primary()
    site.on(primary, "sh", "-c", "ip link set eth0 down; ip -4 address flush eth0; sleep 1.5; ip link set eth0 up;"
            f" ip address add {site.address[primary]}/24 dev eth0")
    clients.wait_until_served()
    wait_until(site.is_whole, "the cluster to settle")
    for target in primary, next(name for name in MEMBERS if name != primary):
        site.switch_over(target)
        clients.wait_until_served()


def change_address(site: Installation, member: str, last_byte: int) -> None:
    old, new = site.address[member], site.network.host.replace(".254", f".{last_byte}")
    site.on(member, "sh", "-c", f"ip address del {old}/24 dev eth0; ip address add {new}/24 dev eth0")
    site.address[member] = new
    config = Path(member, "etc/tanist.toml")
    config.write_text(config.read_text().replace(f'"{old}"', f'"{new}"').replace(f'"{old}:', f'"{new}:'))


def name_gets_another_address(site: Installation, _: Clients) -> None:
    member = site.standby()
    site.power_off(member)
    change_address(site, member, 50)
    site.write_hosts()
    update = f"server {site.address['ns']}\ndel {member}.shop.test A\nadd {member}.shop.test 5 A {site.address[member]}\nsend\n"
    site.on("ns", "nsupdate", "-k", "key", text=update)
    site.power_on(member)
    site.switch_over(member)


def member_added_moved_and_removed(site: Installation, clients: Clients) -> None:
    """Without `tanist steer`, HAProxy needs a new export to find a new member."""
    site.install_member(SPARE, site.address[SPARE])
    site.switch_over(SPARE)
    clients.wait_until_served(but="haproxy")
    site.switch_over("db1")
    site.power_off(SPARE)
    change_address(site, SPARE, 51)
    site.network.heal(SPARE)
    site.on(SPARE, site.binary, "join", "--renew", "--dir", site.dir / SPARE / "etc", "--token", site.join_token(SPARE))
    site.power_on(SPARE)
    site.switch_over(SPARE)
    clients.wait_until_served(but="haproxy")
    wait_until(lambda: site.company_record(SPARE) == site.address[SPARE], "the member's record")
    site.switch_over("db1")
    site.tanist("member", "remove", SPARE, "--yes")
    site.members.remove(SPARE)
    wait_until(lambda: not site.company_record(SPARE), "the removal of the member's record")
    site.power_off(SPARE)


Event = Callable[[Installation, Clients], None]
BRIEF: list[Event] = [switchover, power_loss, standby_stops_replay]
ALL: list[Event] = [
    *BRIEF,
    crash,
    reload_and_power_loss,
    primary_cut_from_members,
    standby_cut_from_members,
    routers_cut_from_members,
    clients_cut,
    routers_restart,
    name_server_away,
    interface_down_and_up,
    name_gets_another_address,
    member_added_moved_and_removed,
]
