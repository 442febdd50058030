"""A real container behind its router. The host's loopback stands in for the sites."""

import contextlib
import socket

import pytest

from accord.apps.workspaces.executor.shares import SharedPool, WorkspaceDescriptors
from accord.apps.workspaces.protocol import Control, Start
from accord.core.model.errors import SandboxError
from accord.core.model.network import ALL_ADDRESSES, HostRules, NetworkRules
from accord.sandbox.container.runtime import Runtime
from accord.sandbox.egress import RelayLimits
from accord.sandbox.launch import code_bundle
from accord.sandbox.router import Router
from tests.integration.apps.workspaces.test_containers import (  # noqa: F401 - fixtures
    CLOCK,
    Box,
    create,
    python,
    runtime,
    world,
)
from tests.integration.sandbox.test_egress import make_client_hello
from tests.support.waiting import poll_until

pytestmark = pytest.mark.offline

IFF_NOARP = 0x80
SITE_ADDRESS = "10.1.2.3"
REQUEST = b"GET / HTTP/1.1\r\nHost: other.test\r\n\r\n"
EXCHANGE = """
import socket
try:
    connection = socket.create_connection({address!r}, 30)
    connection.sendall({data!r})
    print(connection.recv(100), flush=True)
    connection.recv(100)
except OSError as error:
    print(type(error).__name__)
"""


class Network:
    """A container that may reach *.site.test and ``SITE_ADDRESS``, each on one port.

    All names under .test lead to ``site``, and the address leads to ``address_site``.
    """

    def __init__(self, box, monkeypatch, stack, reserve_connection=contextlib.nullcontext):
        self.box = box
        self.site = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.site.settimeout(30)
        self.port = self.site.getsockname()[1]
        self.address_site = stack.enter_context(socket.create_server(("127.0.0.3", 0)))
        self.address_site.settimeout(30)
        self.lookups: list[str] = []
        look_up = socket.getaddrinfo

        def look_up_test_name(host, *arguments, **options):
            if host[0].isdigit():
                return look_up("127.0.0.3" if host == SITE_ADDRESS else host, *arguments, **options)
            self.lookups.append(host)
            if host.startswith("absent."):
                raise socket.gaierror
            address = "127.0.0.2" if host.startswith("private.") else "127.0.0.1"
            return look_up(address, *arguments, **options)

        monkeypatch.setattr(socket, "getaddrinfo", look_up_test_name)
        self.address_port = self.address_site.getsockname()[1]
        addresses = [f"{SITE_ADDRESS}:{self.address_port}", f"127.0.0.3:{self.address_port}"]
        networks = [SITE_ADDRESS, "127.0.0.1", "127.0.0.3"]
        rules = HostRules([f"*.site.test:{self.port}", *addresses, *networks])
        self.router = Router(
            box.container.router_fds,
            rules,
            NetworkRules(),
            RelayLimits(
                box.container.group.network_throttle, reserve_connection=reserve_connection
            ),
            box.instance.record_refusal,
        )
        stack.callback(self.router.close)

    def send(self, host, data=REQUEST, port=None):
        """Start a program without any variables, as another user than root."""
        code = EXCHANGE.format(address=(host, port or self.port), data=data)
        return self.box.start(f"env -i {python(code)}", "1000")

    def read_output(self, process):
        """Return the program's line. Accord's notes follow it."""
        return self.box.wait(process)[0].splitlines()[0]

    def list_refusals(self):
        records = self.box.instance.make_update().commands
        return [record.outcome for record in records if record.text == "(the network)"]


@pytest.fixture
def network(create, monkeypatch):  # noqa: F811 - the fixture
    with contextlib.ExitStack() as stack:
        yield Network(create(has_network=True), monkeypatch, stack)


@pytest.mark.parametrize("data", [REQUEST, make_client_hello("a.site.test")], ids=["http", "tls"])
def test_a_program_without_proxy_variables_reaches_an_allowed_name(network, data):
    process = network.send("a.site.test", data)
    with network.site.accept()[0] as connection:
        received = connection.recv(4096)
        connection.sendall(b"hello")
    assert b"a.site.test" in received
    assert b"other.test" not in received
    assert network.read_output(process) == "b'hello'"
    assert network.list_refusals() == []


@pytest.mark.parametrize(
    ("host", "port", "error", "reason"),
    [
        ("secret.other.test", None, "gaierror", "secret.other.test is not allowed"),
        ("absent.site.test", None, "gaierror", "cannot be resolved"),
        ("private.site.test", None, "ConnectionResetError", "a private address"),
        ("a.site.test", 22, "ConnectionResetError", "a.site.test:22 is not allowed"),
        ("93.184.215.14", 443, "ConnectionResetError", "93.184.215.14:443 is not allowed"),
        ("198.18.0.1", None, "ConnectionResetError", "is not allowed"),
    ],
)
def test_anything_else_fails_at_once_and_the_owner_sees_why(network, host, port, error, reason):
    for _ in range(2):
        text, end = network.box.wait(network.send(host, b"", port))
        assert text.startswith(f"{error}\nAccord: a connection was refused.")
        assert reason in text
        hosts = [refused.partition(":")[0] for refused in end.refused_hosts]
        assert hosts == ([] if host == "absent.site.test" else [host])
    assert network.box.run("true") == ""
    (refusal,) = network.list_refusals()
    assert reason in refusal
    assert all(name.endswith(".site.test") for name in network.lookups)


@pytest.mark.parametrize("address", ["10.255.255.1", "169.254.169.254", "192.0.2.1", SITE_ADDRESS])
def test_a_private_address_that_is_not_allowed_is_silent_and_reported(network, address):
    code = f"""
import select, socket, sys
connection = socket.socket()
connection.setblocking(False)
connection.connect_ex(({address!r}, 80))
sys.stdin.read()
print(select.select([], [connection], [], 0.1)[1] or "silent")
"""
    start = Start(argv=("sh", "-c", python(code)), cwd="/", has_stdin=True)
    network.box.instance.perform("own", start)
    poll_until(lambda: network.box.instance._processes["own"]._refused_hosts)
    network.box.instance.perform("", Control(process="own", closes_stdin=True))

    text, end = network.box.wait("own")
    assert text.startswith(f"silent\nAccord: a connection was refused. {address}:80 is not allowed")
    assert end.refused_hosts == (f"{address}:80",)


def test_an_allowed_address_is_connected_once_and_carries_any_protocol(network):
    process = network.send(SITE_ADDRESS, b"ping", network.address_port)
    with network.address_site.accept()[0] as connection:
        assert connection.recv(4096) == b"ping"
        connection.sendall(b"pong")
    assert network.read_output(process) == "b'pong'"


def test_an_address_is_reached_from_an_executor_without_spare_descriptors(create, monkeypatch):  # noqa: F811 - the fixture
    descriptors = WorkspaceDescriptors(SharedPool("file descriptors", 0, 1.0), "ann")
    with contextlib.ExitStack() as stack:
        network = Network(
            create(has_network=True), monkeypatch, stack, descriptors.reserve_connection
        )

        network.send(SITE_ADDRESS, b"ping", network.address_port)

        with network.address_site.accept()[0] as connection:
            assert connection.recv(4096) == b"ping"


def test_an_allowed_address_with_a_closed_port_refuses_the_connection(network):
    network.address_site.shutdown(socket.SHUT_RDWR)
    process = network.send(SITE_ADDRESS, port=network.address_port)
    assert network.read_output(process) == "ConnectionRefusedError"


def test_an_allowed_address_that_does_not_respond_is_silent(network, monkeypatch):
    monkeypatch.setattr("accord.sandbox.egress.SETUP_TIMEOUT_SECONDS", 0.1)
    network.address_site.listen(0)
    with socket.create_connection(network.address_site.getsockname()):  # it fills the site's queue
        process = network.send(SITE_ADDRESS, b"ping", network.address_port)
        assert "does not respond" in poll_until(network.list_refusals)[0]
        monkeypatch.setattr("accord.sandbox.egress.SETUP_TIMEOUT_SECONDS", 30.0)
        network.address_site.accept()[0].close()

    # The program has noticed nothing, and its repeated SYN now gets through.
    with network.address_site.accept()[0] as connection:
        assert connection.recv(4096) == b"ping"
    assert network.read_output(process) == "b''"


@pytest.mark.parametrize(
    ("host", "error"), [("other.test", "gaierror"), ("10.255.255.1", "ConnectionResetError")]
)
def test_a_workspace_whose_owner_has_switched_the_network_off_gets_no_note(network, host, error):
    network.router.restrict(NetworkRules(deny=(ALL_ADDRESSES,)))
    text, end = network.box.wait(network.send(host, b""))
    assert (text, end.refused_hosts) == (f"{error}\n", ())


@pytest.mark.parametrize(
    "start",
    [
        Start(argv=("write", '["/tmp/file"]'), cwd="/", has_stdin=True, is_helper=True),
        Start(argv=("cat",), cwd="/", has_stdin=True, is_internal=True),
    ],
    ids=["helper", "code context"],
)
def test_output_that_a_gateway_parses_gets_no_note(network, start):
    network.box.instance.perform("own", start)
    network.read_output(network.send("other.test"))
    network.box.instance.perform("", Control(process="own", closes_stdin=True))
    assert "refused" not in network.box.wait("own")[0]


def test_tls_for_another_name_does_not_reach_the_site(network):
    network.read_output(network.send("a.site.test", make_client_hello("other.test")))
    with network.site.accept()[0] as connection:
        assert connection.recv(100) == b""
    assert "another server name" in network.list_refusals()[0]


def test_narrower_rules_cut_connections_and_stop_lookups(network):
    process = network.send("a.site.test")
    with network.site.accept()[0] as connection:
        connection.recv(4096)
        network.router.restrict(NetworkRules(allow=("1.1.1.1",), deny=(ALL_ADDRESSES,)))
        assert network.read_output(process) == "b''"
    assert network.read_output(network.send("secret.site.test")) == "gaierror"
    assert "secret.site.test" not in network.lookups


def test_the_container_keeps_its_ports_and_other_protocols_lead_nowhere(network):
    code = """
import socket
server = socket.create_server(("", 80))
socket.create_connection(("127.0.0.1", 80))
for address, data in (("8.8.8.8", b"query"), ("198.19.255.1", b"junk")):
    client = socket.socket(type=socket.SOCK_DGRAM)
    client.connect((address, 53))
    client.send(data)
    try:
        address == "8.8.8.8" and client.recv(1)
    except ConnectionRefusedError:
        print("refused")
print(socket.gethostbyname("a.site.test"))
"""
    assert network.box.run(python(code)).split() == ["refused", "198.18.0.1"]


def test_the_interface_has_no_neighbors_to_look_for(network):
    script = "cat /sys/class/net/eth0/flags; ! grep eth0 /proc/net/if_inet6"
    assert int(network.box.run(script), 16) & IFF_NOARP


def test_monitoring_tools_find_what_they_expect(network):
    """These are what vmstat and psutil read. The page cache's statistics stay hidden."""
    code = """
import fcntl, socket
request = fcntl.ioctl(socket.socket(), 0x8919, b"eth0".ljust(40, bytes(1)))  # SIOCGIFBRDADDR
print(socket.inet_ntoa(request[20:24]))
"""
    output = network.box.run(f"ls /sys/class/power_supply; cat /proc/vmstat; {python(code)}")
    assert output == "pswpin 0\npswpout 0\n198.19.255.3\n"


def test_a_missing_kernel_module_fails_only_a_container_that_needs_its_network(
    runtime,  # noqa: F811 - the fixture
    world,  # noqa: F811 - the fixture
    tmp_path,
    monkeypatch,
):
    collect = code_bundle.collect_sources

    def ask_for_absent_module(*arguments):
        return {
            name: text.replace('b"veth', 'b"none') for name, text in collect(*arguments).items()
        }

    monkeypatch.setattr(code_bundle, "collect_sources", ask_for_absent_module)
    broken = Runtime(runtime.host, runtime.ids, tmp_path / "broken", CLOCK)
    with contextlib.closing(broken), contextlib.ExitStack() as cleanup:
        with pytest.raises(SandboxError, match="nft_tproxy"):
            Box(broken, world, cleanup, has_network=True)
        box = Box(broken, world, cleanup, has_network=True, is_network_optional=True)
        assert not box.container.router_fds
        assert "unreachable" in box.run("! : < /dev/tcp/192.0.2.1/80")
        assert "refused" in box.run("! : < /dev/tcp/127.0.0.1/80")
