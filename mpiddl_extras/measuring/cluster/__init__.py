"""Run a benchmark on a cluster emulated on one machine.

    make cluster BANDWIDTH=100mbit HOSTS=4
    python -m mpiddl_extras.measuring.cluster --bandwidth 100mbit --hosts 2 speed

Each host is a network namespace with its own hostname and one link to a switch, rate-limited at
both ends. mpirun starts processes through an agent that replaces ssh. Only bandwidth is emulated:
latency is the kernel's, and all hosts share this machine's cores.

Processes, hosts, links and temporary files live in namespaces owned by one process and disappear
when it exits, for any reason. No cleanup is needed, and clusters are isolated from each other.
Root is not required if the user may create user namespaces.

Reading order: __main__.py, namespaces.py, hosts.py, launch.py.
"""
