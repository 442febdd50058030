"""Gives a sandbox a network interface whose traffic all ends at three sockets of the executor.

The interface is one end of a veth pair. The other end is in a network namespace without processes or other
interfaces, the *router*. It treats every address as its own, and an nftables ``tproxy`` rule hands every TCP
connection to one listener. No packet is ever forwarded. ``sandbox.router`` serves the sockets.

The kernel would accept each connection at once. So the listener ignores a SYN for a real address, and a raw
socket passes it to the executor. That sends it again, through the loopback interface, to let it in.

This needs no privileges on the host. It speaks netlink itself, because the host may lack ``ip`` and ``nft``.
The numbers are from linux/rtnetlink.h, linux/if_link.h and linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import _socket
import contextlib
import os
import struct

from accord.sandbox.guest.image_init import CharPointer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

MISSING_NETWORK_MESSAGE = (
    "A sandbox's network cannot be created ({reason}). An administrator can load the kernel modules "
    "veth, nf_tables and nft_tproxy and restart the executor, or clear sandbox.allowed_hosts"
)
ROUTER_ADDRESS = "198.19.255.1"
_CONTAINER_ADDRESS = "198.19.255.2"
"""These addresses are reserved for benchmarks (RFC 2544), so no real host has them."""
_BROADCAST_ADDRESS = "198.19.255.3"
_OWN_NETWORK = 0xC612_0000
_OWN_NETMASK = 0xFFFE_0000
"""198.18.0.0/15, which has the router's address and the aliases of names."""
_PREFIX_BITS = 30
_LISTENER_PORT = 1
_DNS_PORT = 53
_BACKLOG = 128
_LOOPBACK_INDEX = 1
_ROUTER_INDEX = 100
_CONTAINER_INDEX = 101
"""The numbers of the interfaces. They are above those of the tunnels that a namespace may start with."""
_HARDWARE_ADDRESS = bytes.fromhex("020000000001")
"""Both ends have this address, and so need no ARP, whose table of 1,024 entries all namespaces share."""
_IP_TRANSPARENT = 19

_SO_ATTACH_FILTER = 26
_BPF_LOAD_WORD = 0x20
_BPF_LOAD_HEADER_LENGTH = 0xB1
_BPF_LOAD_BYTE_AFTER_HEADER = 0x50
_BPF_AND = 0x54
_BPF_JUMP_IF_EQUAL = 0x15
_BPF_RETURN = 0x06
_SKF_AD_IFINDEX = -0x1000 + 8
_SKF_NET_OFF = -0x10_0000
_IP_DESTINATION_OFFSET = 16
_TCP_FLAGS_OFFSET = 13
_TCP_SYN = 0x02
_TCP_ACK = 0x10
_WHOLE_PACKET = -1

_NETLINK_ROUTE = 0
_NETLINK_NETFILTER = 12
_NLM_F_REQUEST = 1
_NLM_F_ACK = 4
_NLM_F_CREATE = 0x400
_NLA_F_NESTED = 0x8000
_HEADER = struct.Struct("IHHII")

_RTM_NEWLINK = 16
_RTM_NEWADDR = 20
_RTM_NEWROUTE = 24
_IFF_UP = 1
_IFF_NOARP = 0x80
_IFLA_ADDRESS = 1
_IFLA_IFNAME = 3
_IFLA_LINKINFO = 18
_IFLA_NET_NS_PID = 19
_IFLA_INFO_KIND = 1
_IFLA_INFO_DATA = 2
_VETH_INFO_PEER = 1
_IFA_LOCAL = 2
_IFA_BROADCAST = 4
_RTA_OIF = 4
_RTA_GATEWAY = 5
_RT_TABLE_MAIN = 254
_RTPROT_STATIC = 4
_RT_SCOPE_UNIVERSE = 0
_RT_SCOPE_HOST = 254
_RTN_UNICAST = 1
_RTN_LOCAL = 2

_NFNL_MSG_BATCH_BEGIN = 16
_NFNL_MSG_BATCH_END = 17
_NFNL_SUBSYS_NFTABLES = 10
_NFT_MSG_NEWTABLE = 0xA00
_NFT_MSG_NEWCHAIN = 0xA03
_NFT_MSG_NEWRULE = 0xA06
_NF_INET_PRE_ROUTING = 0
_NFT_REG_1 = 1
_NFT_NAME = b"accord\0"


class RouterNamespace:
    """Makes the caller's new network namespace the router. Raises OSError.

    ``proc_dir`` is a writable /proc.
    """

    def __init__(self, proc_dir: str) -> None:
        self._proc_dir = proc_dir
        self._netlink = _open_netlink(_NETLINK_ROUTE)
        _bring_up(self._netlink, _LOOPBACK_INDEX)
        loopback = _attribute(_RTA_OIF, struct.pack("I", _LOOPBACK_INDEX))
        _add_default_route(self._netlink, _RTN_LOCAL, _RT_SCOPE_HOST, loopback)
        _redirect_connections()
        # Otherwise ping would report that every host is reachable.
        self._switch_on("ipv4/icmp_echo_ignore_all")
        self._disable_ipv6()
        self._listener = _socket.socket()
        self._listener.setsockopt(_socket.SOL_IP, _IP_TRANSPARENT, 1)
        self._listener.bind((b"", _LISTENER_PORT))
        self._listener.listen(_BACKLOG)
        self._resolver = _socket.socket(type=_socket.SOCK_DGRAM)

        self._syn_socket = _socket.socket(type=_socket.SOCK_RAW, proto=_socket.IPPROTO_TCP)
        self._syn_socket.setsockopt(_socket.SOL_IP, _socket.IP_HDRINCL, 1)
        _filter_syns(self._syn_socket, held_bytes=_WHOLE_PACKET, other_bytes=0)
        _filter_syns(self._listener, held_bytes=0, other_bytes=_WHOLE_PACKET)

    def connect(self) -> list[int]:
        """Link the caller's present network namespace to the router. Raises OSError.

        Return the TCP listener, the DNS socket and the raw socket, which keep the router alive.
        """
        self._disable_ipv6()
        peer = _describe_end(_CONTAINER_INDEX) + _attribute(_IFLA_IFNAME, b"eth0\0")
        peer += _attribute(_IFLA_NET_NS_PID, struct.pack("I", os.getpid()))
        veth = _nest(
            _IFLA_LINKINFO,
            _attribute(_IFLA_INFO_KIND, b"veth\0"),
            _nest(_IFLA_INFO_DATA, _attribute(_VETH_INFO_PEER, peer)),
        )
        with contextlib.closing(self._netlink) as netlink:
            _request(netlink, _RTM_NEWLINK, _describe_end(_ROUTER_INDEX) + veth)
            _configure_interface(netlink, _ROUTER_INDEX, ROUTER_ADDRESS)
        with contextlib.closing(_open_netlink(_NETLINK_ROUTE)) as netlink:
            _configure_interface(netlink, _CONTAINER_INDEX, _CONTAINER_ADDRESS)
            gateway = _attribute(_RTA_GATEWAY, _socket.inet_aton(ROUTER_ADDRESS))
            _add_default_route(netlink, _RTN_UNICAST, _RT_SCOPE_UNIVERSE, gateway)
        self._resolver.bind((ROUTER_ADDRESS.encode(), _DNS_PORT))
        return [self._listener.detach(), self._resolver.detach(), self._syn_socket.detach()]

    def _disable_ipv6(self) -> None:
        """Keep IPv6 off new interfaces. Programs could fill the host's table of neighbors through it."""
        with contextlib.suppress(FileNotFoundError):  # the kernel has no IPv6
            self._switch_on("ipv6/conf/default/disable_ipv6")

    def _switch_on(self, setting: str) -> None:
        with open(f"{self._proc_dir}/sys/net/{setting}", "wb") as file:
            file.write(b"1")


def _filter_syns(sock: _socket.socket, *, held_bytes: int, other_bytes: int) -> None:
    """Set how much a socket receives of the sandbox's SYNs for real addresses, and of other packets.

    The filter is classic BPF (linux/filter.h). A jump counts the instructions that it skips if its
    condition is true, and if it is false.
    """
    instructions = [
        (_BPF_LOAD_WORD, 0, 0, _SKF_AD_IFINDEX),
        (_BPF_JUMP_IF_EQUAL, 8, 0, _LOOPBACK_INDEX),
        (_BPF_LOAD_WORD, 0, 0, _SKF_NET_OFF + _IP_DESTINATION_OFFSET),
        (_BPF_AND, 0, 0, _OWN_NETMASK),
        (_BPF_JUMP_IF_EQUAL, 5, 0, _OWN_NETWORK),
        (_BPF_LOAD_HEADER_LENGTH, 0, 0, _SKF_NET_OFF),
        (_BPF_LOAD_BYTE_AFTER_HEADER, 0, 0, _SKF_NET_OFF + _TCP_FLAGS_OFFSET),
        (_BPF_AND, 0, 0, _TCP_SYN | _TCP_ACK),
        (_BPF_JUMP_IF_EQUAL, 0, 1, _TCP_SYN),
        (_BPF_RETURN, 0, 0, held_bytes),
        (_BPF_RETURN, 0, 0, other_bytes),
    ]
    code = b"".join(
        struct.pack("HBBI", *fields, operand & 0xFFFF_FFFF) for *fields, operand in instructions
    )
    program = struct.pack("H0P", len(instructions)) + bytes(CharPointer(code))  # struct sock_fprog
    sock.setsockopt(_socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)


def _describe_link(index: int, flags: int) -> bytes:
    return struct.pack("4xiII", index, flags, flags)


def _describe_end(index: int) -> bytes:
    return _describe_link(index, _IFF_NOARP) + _attribute(_IFLA_ADDRESS, _HARDWARE_ADDRESS)


def _bring_up(netlink: _socket.socket, index: int) -> None:
    _request(netlink, _RTM_NEWLINK, _describe_link(index, _IFF_UP))


def _configure_interface(netlink: _socket.socket, index: int, address: str) -> None:
    header = struct.pack("BB2xI", _socket.AF_INET, _PREFIX_BITS, index)
    local = _attribute(_IFA_LOCAL, _socket.inet_aton(address))
    broadcast = _attribute(_IFA_BROADCAST, _socket.inet_aton(_BROADCAST_ADDRESS))
    _request(netlink, _RTM_NEWADDR, header + local + broadcast)
    _bring_up(netlink, index)


def _add_default_route(netlink: _socket.socket, kind: int, scope: int, target: bytes) -> None:
    header = struct.pack("B3x4B4x", _socket.AF_INET, _RT_TABLE_MAIN, _RTPROT_STATIC, scope, kind)
    _request(netlink, _RTM_NEWROUTE, header + target)


def _redirect_connections() -> None:
    """Add a prerouting chain with the one rule ``tproxy to :PORT``. No UDP socket has that port."""
    register = struct.pack("!I", _NFT_REG_1)
    port = _attribute(1, struct.pack("!H", _LISTENER_PORT))  # NFTA_DATA_VALUE
    load_port = _describe_expression(
        b"immediate",
        _attribute(1, register),  # NFTA_IMMEDIATE_DREG
        _nest(2, port),  # NFTA_IMMEDIATE_DATA
    )
    tproxy = _describe_expression(
        b"tproxy",
        _attribute(1, struct.pack("!I", _socket.AF_INET)),  # NFTA_TPROXY_FAMILY
        _attribute(3, register),  # NFTA_TPROXY_REG_PORT
    )

    hook = _nest(
        4,  # NFTA_CHAIN_HOOK
        _attribute(1, struct.pack("!I", _NF_INET_PRE_ROUTING)),  # NFTA_HOOK_HOOKNUM
        _attribute(2, struct.pack("!i", 0)),  # NFTA_HOOK_PRIORITY
    )

    # Each message starts with the family and the table's name.
    table = struct.pack("B3x", _socket.AF_INET) + _attribute(1, _NFT_NAME)
    chain = table + _attribute(3, _NFT_NAME) + hook  # NFTA_CHAIN_NAME
    rule = table + _attribute(2, _NFT_NAME) + _nest(4, load_port, tproxy)  # CHAIN, EXPRESSIONS
    changes = [
        _encode_message(_NFT_MSG_NEWTABLE, table),
        _encode_message(_NFT_MSG_NEWCHAIN, chain),
        _encode_message(_NFT_MSG_NEWRULE, rule),
    ]

    subsystem = struct.pack("!2xH", _NFNL_SUBSYS_NFTABLES)
    begin = _encode_message(_NFNL_MSG_BATCH_BEGIN, subsystem, flags=0)
    end = _encode_message(_NFNL_MSG_BATCH_END, subsystem, flags=0)
    with contextlib.closing(_open_netlink(_NETLINK_NETFILTER)) as netlink:
        _exchange(netlink, [begin, *changes, end], len(changes))


def _describe_expression(name: bytes, *attributes: bytes) -> bytes:
    """Return an NFTA_LIST_ELEM with NFTA_EXPR_NAME and NFTA_EXPR_DATA."""
    return _nest(1, _attribute(1, name + b"\0"), _nest(2, *attributes))


# -- netlink(7) ------------------------------------------------------------------------------


def _open_netlink(protocol: int) -> _socket.socket:
    return _socket.socket(_socket.AF_NETLINK, _socket.SOCK_RAW, protocol)


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def _nest(kind: int, *attributes: bytes) -> bytes:
    return _attribute(kind | _NLA_F_NESTED, b"".join(attributes))


def _encode_message(kind: int, body: bytes, flags: int = _NLM_F_ACK | _NLM_F_CREATE) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), kind, _NLM_F_REQUEST | flags, 0, 0) + body


def _request(netlink: _socket.socket, kind: int, body: bytes) -> None:
    _exchange(netlink, [_encode_message(kind, body)], 1)


def _exchange(netlink: _socket.socket, messages: Sequence[bytes], response_count: int) -> None:
    """Send messages, and raise OSError unless the kernel acknowledges them."""
    netlink.send(b"".join(messages))
    for _ in range(response_count):
        (status,) = struct.unpack_from("i", netlink.recv(4096), _HEADER.size)
        if status:
            raise OSError(-status, os.strerror(-status))
