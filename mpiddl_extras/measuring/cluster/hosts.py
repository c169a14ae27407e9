"""Create the emulated hosts, links and switch inside private namespaces.

    host1 eth0 ---- port1 |
    host2 eth0 ---- port2 | switch
    ..

A token bucket limits each end of a link, so links are full duplex. Bursts pass without delay, so
the bucket holds only one packet, sized to take `PACKET_SECONDS` on the link. MPI launchers use the
script `AGENT` in place of ssh.

TCP uses Reno, which every Linux kernel has; BBR, the default on some, leaves a third of a shared
link's bandwidth unused. As with a real NIC, a connection queues at most `QUEUED_PACKETS`, so that
short messages do not wait behind long ones.
"""

import os
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

AGENT = Path("/run/agent")
AGENT_SCRIPT = """\
#!/bin/sh
# [OPTIONS] HOST COMMAND..: run it on a host of this cluster, as ssh would
while case $1 in -*) ;; *) false ;; esac; do shift; done
host=$1
shift
exec ip netns exec "$host" unshare --uts sh -c "hostname $host; $*"
"""
ADDRESS = "10.0.{}.{}"
PACKET_SECONDS = 250e-6
QUEUED_PACKETS = 4
MIN_PACKET_BYTES = 1600  # holds one Ethernet frame
MAX_PACKET_BYTES = 64000  # fits in one IP packet
UNITS = {"k": 1e3, "m": 1e6, "g": 1e9}


def hostnames(hosts: int) -> list[str]:
    """Return the hostnames of a cluster of `hosts` hosts."""
    return [f"host{number}" for number in range(1, hosts + 1)]


def build(hosts: int) -> None:
    """Create the switch, hosts, links and agent; raise CalledProcessError if not permitted."""
    for mount_point in ("/run", "/dev/shm"):  # private mounts, discarded with the cluster
        _call(f"mount -t tmpfs cluster {mount_point}")
    os.environ["TMPDIR"] = "/run"
    AGENT.write_text(AGENT_SCRIPT, "utf-8")
    AGENT.chmod(0o755)

    host_lines = [
        f"{ADDRESS.format(*divmod(i, 250))} {name}" for i, name in enumerate(hostnames(hosts), 1)
    ]
    Path("/run/hosts").write_text("\n".join(["127.0.0.1 localhost", *host_lines, ""]), "utf-8")
    _call("mount --bind /run/hosts /etc/hosts")

    _call("ip netns add switch")
    _call("ip -n switch link add bridge type bridge")
    _call("ip -n switch link set bridge up")
    for number in range(1, hosts + 1):
        for command in _host_commands(number):
            _call(command)


def _host_commands(number: int) -> Iterator[str]:
    """Yield the commands that create a host and connect it to the switch."""
    host = f"host{number}"
    port = f"port{number}"
    yield f"ip netns add {host}"
    yield f"ip link add eth0 netns {host} type veth peer name {port} netns switch"
    yield f"ip -n switch link set {port} master bridge up"
    yield f"ip -n {host} addr add {ADDRESS.format(*divmod(number, 250))}/16 dev eth0"
    yield f"ip -n {host} link set eth0 up"
    yield f"ip -n {host} link set lo up"
    yield _sysctl_command(host, "tcp_congestion_control", "reno")


def _sysctl_command(host: str, name: str, value: object) -> str:
    """Return the command that sets a TCP parameter on `host`."""
    return f"ip netns exec {host} sh -c 'echo {value} > /proc/sys/net/ipv4/{name}'"


def bit_rate(bandwidth: str) -> float:
    """Convert a `bandwidth` such as 100mbit to bits per second."""
    return float(bandwidth[:-4]) * UNITS[bandwidth[-4]]


def limit_bandwidth(hosts: int, bandwidth: str) -> None:
    """Limit both ends of every link to `bandwidth`, such as 100mbit."""
    target_bytes = bit_rate(bandwidth) / 8 * PACKET_SECONDS
    packet = round(min(max(target_bytes, MIN_PACKET_BYTES), MAX_PACKET_BYTES))
    bucket = f"tbf rate {bandwidth} burst {packet + MIN_PACKET_BYTES} latency 200ms"
    for number, host in enumerate(hostnames(hosts), 1):
        _call(_sysctl_command(host, "tcp_limit_output_bytes", QUEUED_PACKETS * packet))
        for namespace, device in ((host, "eth0"), ("switch", f"port{number}")):
            _call(f"ip -n {namespace} link set {device} gso_max_size {packet}")
            _call(f"tc -n {namespace} qdisc replace dev {device} root {bucket}")


def _call(line: str) -> None:
    subprocess.run(shlex.split(line), check=True, capture_output=True, text=True)
